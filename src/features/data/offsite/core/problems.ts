import { withNames } from '#core/state/peer-name.ts';
import type { ClusterState } from '#core/state/types.ts';
import { formatDuration } from '#model/human-units.ts';
import type { OffsiteProblemView } from '#model/offsite-views.ts';
import { formerTargets, type Target, targets } from '../model.ts';
import { staleAfterMs } from './schedule.ts';
import { isStale } from './status.ts';

const MINUTE_MS = 60_000;
/** This is long enough for a new master to send the alert. */
const REPAIRED_MS = 30_000;
const roughly = (ms: number): string => formatDuration(ms - (ms % (ms < 2 * MINUTE_MS ? 1000 : MINUTE_MS)));

/** Fresh snapshots do not help a task whose data in them stays old. */
function staleness(target: Target, wall: number): string | undefined {
  const { snapshot, addedAt, backup } = target;
  if (!isStale(target, wall)) {
    const gap = snapshot?.gaps.find(({ dataAt }) => wall - (dataAt ?? wall) > staleAfterMs(target));
    return gap && `its data of ${gap.task} is ${roughly(wall - (gap.dataAt ?? wall))} old: ${gap.reason}`;
  }
  const error = backup.error ? `: ${backup.error.message}` : '';
  if (snapshot === undefined)
    return `no backup has succeeded in the ${roughly(wall - addedAt)} since it was added${error}`;
  if (snapshot.dataAt > wall) return `its newest snapshot is dated in the future; check the clocks${error}`;
  return `its newest data is ${roughly(wall - snapshot.dataAt)} old${error}`;
}

function problemsOfTarget(target: Target, wall: number): OffsiteProblemView[] {
  const { name, snapshot, check, backup, verify } = target;
  const runNow = `run task-org offsite now ${name}`;
  const runCheck = `run task-org verify --offsite ${name}`;
  const backupRemedy = backup.error?.hint ?? runNow;
  const backupFailure = isStale(target, wall) ? undefined : backup.error?.message;
  const step = backup.hasCommitted ? 'prune' : 'backup';
  const repair = check?.isNewestIntact
    ? `the newest snapshot is intact; remove the damaged ones with task-org offsite forget ${name} ID`
    : `${runNow}, which sends the damaged data again`;
  const found = [
    ['damaged', check?.problems[0], repair],
    ['stale', staleness(target, wall), backupRemedy],
    ['failing', backupFailure && `its last ${step} failed: ${backupFailure}`, backupRemedy],
    ['failing', verify.error && `its last check failed: ${verify.error.message}`, verify.error?.hint ?? runCheck],
    ['incomplete', snapshot?.problems[0], 'see task-org what-if --site'],
  ] as const;
  return found.flatMap(([kind, detail, remedy]) =>
    detail === undefined ? [] : { target: name, kind, cause: `off-site target ${name} is ${kind}: ${detail}`, remedy },
  );
}

const problemsOfFormerTargets = (state: ClusterState): OffsiteProblemView[] =>
  [...formerTargets.all(state)].map(([name, { url }]) => ({
    target: name,
    kind: 'stale',
    cause: `off-site target ${name} gets no backups since this cluster was restored`,
    remedy: `once the original cluster is gone, run task-org offsite add ${name} ${url} --adopt with its key and credentials; to do without it, run task-org offsite rm ${name}`,
  }));

/** From the records and the clock alone, so a target also turns stale while no run can start. */
export const offsiteProblems = (state: ClusterState, wall: number): OffsiteProblemView[] =>
  [...targets.all(state).values()]
    .sort((a, b) => (a.name < b.name ? -1 : 1))
    .flatMap((target) => problemsOfTarget(target, wall))
    .concat(problemsOfFormerTargets(state))
    .map((problem) => ({ ...problem, cause: withNames(state, problem.cause) }));

/** Damage that a check has just found and that is gone. A backup can repair it before anybody has been alerted. */
export const repairedDamage = (state: ClusterState, wall: number): OffsiteProblemView[] =>
  [...targets.all(state).values()].flatMap(({ name, check, results }) => {
    const [problem] = results.flatMap((run) => (Math.abs(wall - run.at) < REPAIRED_MS && run.check?.problems) || []);
    if (problem === undefined || check?.problems.length !== 0) return [];
    const cause = `off-site target ${name} was damaged, and is intact again: ${problem}`;
    return { target: name, kind: 'damaged', cause, remedy: 'check its disk, and what else writes there' };
  });
