import {
  replicationProblems,
  summarizeReplication,
  taskLosesNothing,
  worstReplication,
} from '#features/data/replication/text.ts';
import { describeBackupProgress, describeCopies } from '#services/api/copies-text.ts';
import { restoreOfHeld } from '#services/api/hold-text.ts';
import { describeRecovery } from '#services/api/outage-text.ts';
import type { TaskView } from '#services/api/schemas.ts';
import { describeBackups } from '#model/history-loss.ts';
import { shortId } from '#model/terminal-text.ts';
import { replicaCauseOf } from '#model/released/causes.ts';
import type { DataRisk } from './data-risk.ts';
import { hostPathRisks } from './host-path-risks.ts';

// A task's state and the protection of its data, in brief: for `status`, the page, and `ps` on a terminal.

/** A later backup is shown while it has this much left, so that one of a busy database does not come and go. */
const LONG_BACKUP_BYTES = 1024 ** 3;

const NOT_REPLICATED = {
  'not-yet': {
    cause: 'its volumes are yet to be replicated, which happens by itself where there is room',
    next: (name: string) => `volume convert ${name} does it now`,
  },
  machine: { cause: 'that machine cannot replicate volumes', next: () => 'doctor there says what is missing' },
  settings: { cause: 'its settings rule out replication', next: (name: string) => `volume convert ${name} says which` },
} as const;

/** The API calls a frozen or recovering replica running, because its processes exist. */
export function briefState(task: TaskView): string {
  const { state, slots } = task;
  if (state === 'running' && slots.some((slot) => replicaCauseOf(slot)?.kind === 'frozen')) return 'frozen';
  if (state === 'moving' && slots.some(({ waitsFor }) => waitsFor)) return 'waiting';
  if (state === 'preparing' && slots.some(({ cause }) => cause?.kind === 'queued')) return 'queued';
  return describeRecovery(task) ? 'recovering' : state;
}

export const hasData = ({ data, unprotected = [], slots, shares, hostPathBackups, noDataYet }: TaskView): boolean =>
  shares !== undefined ||
  hostPathBackups?.some(({ isOff }) => !isOff) === true ||
  slots.some(({ containerData }) => containerData) ||
  (!noDataYet && (data !== null || unprotected.length > 0 || slots.some(({ replication }) => replication)));

/**
 * The most urgent risk, if there is any. Given the number of `machines` that can hold data, it skips what is no fault:
 * copies for which the cluster is too small, and a routine backup that takes long. Lost writes are no risk, and are reported apart.
 */
export function dataRiskOf(task: TaskView, machines = Number.POSITIVE_INFINITY): DataRisk | undefined {
  if (task.state === 'copying') return undefined;
  const risks = [volumeRiskOf(task, machines) ?? [], hostPathRisks(task, machines)].flat();
  return risks.find(({ isSafe }) => !isSafe) ?? risks[0];
}

function volumeRiskOf(task: TaskView, machines: number): DataRisk | undefined {
  const { data, unprotected = [] } = task;
  const name = task.group ?? task.name;
  const risk = (label: string, problem: string, next: string, isSafe = false): DataRisk => ({
    label,
    problem,
    next: `task-org ${next}`,
    isSafe,
  });
  if (task.shareProblems?.[0]) return risk('SHARE DOWN', task.shareProblems[0], `why ${task.name}`);
  if (task.noDataYet) return undefined;
  const unsaved = task.slots.find(({ unsavedData }) => unsavedData)?.unsavedData;
  if (unsaved !== undefined)
    return { label: 'DATA AWAY', problem: `it ${unsaved.problem}`, next: unsaved.next, isSafe: false };
  if (unprotected.length > 0) {
    const next = data === null ? `backup policy ${name} --every 10s` : `inspect ${task.name}`;
    return risk('UNPROTECTED', `no backup of ${unprotected.join(', ')}`, next);
  }
  // The sooner it is restored, the fewer later writes are set aside.
  const deleted = data?.held?.findLast(({ liveFolder }) => liveFolder !== undefined);
  if (deleted !== undefined) return risk('FILES DELETED', deleted.reason, undoOfDeletion(name, deleted.backup));
  const rewritten = data?.held?.findLast(({ cause, offsiteAt }) => cause === 'rewritten' || offsiteAt !== undefined);
  if (rewritten !== undefined) {
    const failing = data?.error ? `; new backups fail: ${data.error}` : '';
    const next = `${restoreOfHeld(name, rewritten)}; if you meant that: task-org backup release ${name}`;
    return risk(
      rewritten.cause === 'rewritten' ? 'FILES REWRITTEN' : 'FILES DELETED',
      `a backup is held: ${rewritten.reason}${failing}`,
      next,
    );
  }
  const own = [...new Set(task.slots.flatMap(({ containerData = [] }) => containerData))];
  if (own.length > 0) {
    const problem = `it has data outside its volumes, which a failover would leave behind: ${own.join(', ')}`;
    const copy = task.stack === undefined ? 'docker cp on its machine' : 'task-org compose cp';
    const next = `copy it out with ${copy}, mount a volume there, and copy it back`;
    return { label: 'DATA IN CONTAINER', problem, next, isSafe: false };
  }
  if (data?.excluded !== undefined && data.history !== 'offsite') {
    const problem = `no other machine may hold its data, because its constraints exclude ${data.excluded.join(', ')}`;
    const next = 'let a second machine match them, or pin the task with node.name==NAME instead';
    return { label: 'ONE MACHINE', problem, next, isSafe: false };
  }
  const worst = worstReplication(task);
  if (worst !== undefined) {
    const [problem] = task.slots.flatMap(({ replication }) => (replication ? replicationProblems(replication) : []));
    const isInSync = taskLosesNothing(task) && worst.state === 'in-sync';
    const summary = summarizeReplication(worst);
    const hasOtherProblem =
      worst.error || worst.writesWaiting || worst.hasLostData || worst.differingPieces || data?.overdue;
    const isOnlyShort = worst.inSync.length < worst.copies && !hasOtherProblem;
    const isOnEveryMachine = worst.inSync.length >= machines;
    if ((problem !== undefined || !isInSync) && !(isOnlyShort && (data?.outOfReach || isOnEveryMachine)))
      return {
        ...risk(isInSync ? 'REPLICATION ERROR' : summary, problem ?? `replication is ${summary}`, `why ${name}`),
        ...(isOnlyShort && {
          missingCopies: worst.copies - worst.inSync.length,
          catchingUp: [...worst.catchingUp, ...worst.connecting.filter(({ error }) => !error)].map(({ node }) => node),
        }),
      };
  }
  if (data === null) return undefined;
  if (data.outOfReach) {
    const nodes = data.outOfReach.nodes.join(', ');
    const problem = `history is out of reach: ${describeBackups(data.outOfReach, Date.now())} only on ${nodes}`;
    return {
      label: 'HISTORY AWAY',
      problem,
      next: `bring ${nodes} back; see task-org backup ls ${name}`,
      isSafe: false,
    };
  }
  if (data.history === 'offsite') {
    const { state = 'none', reason = 'there is no off-site target' } = task.offsite ?? {};
    const problem = `its backups are only off-site, and ${state === 'stale' ? 'the newest is stale' : 'it has no backup'}`;
    const next = task.offsite ? 'offsite now' : 'offsite add NAME URL --key-file FILE';
    if (state !== 'ok')
      return risk(state === 'stale' ? 'BACKUP STALE' : 'NO BACKUP', reason ? `${problem}: ${reason}` : problem, next);
    // What remains concerns backups in the cluster.
    return undefined;
  }
  // From here on, a replicated volume is in sync, and its failover does not depend on its backup.
  const isReplicated = worst !== undefined;
  const isSafe = isReplicated && data.recoveryPointAt !== null && !data.overdue;
  const ofBackup = (label: string, problem: string, next: string): DataRisk => risk(label, problem, next, isSafe);
  const failedCheck = data.verifiedError || data.comparedError;
  const copies = describeCopies(data.copies, data.copiesWanted, '/');
  if (failedCheck) return risk('CHECK FAILED', `its backup failed a check: ${failedCheck}`, `verify ${name}`);
  if (data.error && !data.progress) {
    const spared = data.spared
      ? `; thinning spares ${data.spared.map(shortId).join(', ')}, from before a loss of old data`
      : '';
    return ofBackup('BACKUP ERROR', `backup: ${data.error}${spared}`, `why ${name}`);
  }
  const { progress } = data;
  const done = progress && describeBackupProgress(progress);
  const percent = progress && Math.min(99, Math.floor((100 * progress.doneBytes) / Math.max(1, progress.totalBytes)));
  // Replication copies a mistake at once, so a volume without a backup is at risk even while it is in sync.
  if (data.recoveryPointAt === null)
    return done
      ? risk(`FIRST BACKUP ${percent}%`, `its first backup is running: ${done}`, `backup ls ${name}`)
      : risk(
          'NO BACKUP YET',
          isReplicated ? 'its first backup is not complete yet' : 'no other machine has a backup yet',
          `backup ls ${name}`,
        );
  const wantsFaults = Number.isFinite(machines);
  const skipsRoutine = wantsFaults && !data.overdue;
  if (progress && progress.totalBytes - progress.doneBytes >= LONG_BACKUP_BYTES && !skipsRoutine)
    return ofBackup(`BACKUP ${percent}%`, `a long backup is running: ${done}`, `backup ls ${name}`);
  if (data.overdue) {
    const problem = done ? `its backup is overdue and still running: ${done}` : 'its backup is overdue';
    return risk('BACKUP OVERDUE', problem, `backup ${done ? 'ls' : 'now'} ${name}`);
  }
  if (data.held?.[0]) return risk('BACKUP HELD', `a backup is held: ${data.held[0].reason}`, `backup ls ${name}`);
  if (data.drilledError)
    return ofBackup('CHECK FAILED', `it failed the check of its backup: ${data.drilledError}`, `try ${name} --check`);
  if (data.copies < Math.min(data.copiesWanted, machines - 1))
    return {
      ...ofBackup(`${copies} backup copies`, `its backup has ${copies} copies in reach`, `backup ls ${name}`),
      missingCopies: data.copiesWanted - data.copies,
    };
  if (task.notReplicated !== undefined && machines > 1) {
    const { cause, next } = NOT_REPLICATED[task.notReplicated];
    const problem = `it would wait for its machine instead of failing over: ${cause}`;
    const otherwise = `to fail over from backups instead: task-org volume convert ${name} --to none`;
    return risk('NOT REPLICATED', problem, `${next(name)}; ${otherwise}`, true);
  }
  if (data.thinned) {
    const problem = `its history lacks ${data.thinned.backups} of the backups that its policy keeps, because space ran short`;
    return risk(
      'HISTORY THINNED',
      problem,
      `df; free some space, or keep less: task-org backup policy ${name} --keep`,
      true,
    );
  }
  return undefined;
}

/** The command, without the program's name, that brings the deleted files of a live folder back. */
export const undoOfDeletion = (task: string, backup: string): string =>
  `restore ${task} --backup ${shortId(backup)}; if you meant that: task-org backup release ${task}`;
