import { checkFailure } from '#model/backup-checks.ts';
import { type DataSetRecord, dataSetOf, overdueAfterMs, partsOfDataSet } from '#model/backups.ts';
import { listOnlyCopies } from '#model/history-loss.ts';
import type { OffsiteProblemView } from '#model/offsite-views.ts';
import type { CertificateProblem } from '#model/task-domains.ts';
import type { ClusterState } from '#core/state/types.ts';
import type { Shortfall } from '#features/cluster/capacity/model.ts';
import { newerImages } from '#features/applications/images/core.ts';
import { describeDifference } from '#features/data/replication/text.ts';
import { viewHolds } from '#services/api/backup-marks.ts';
import { describeHold } from '#services/api/hold-text.ts';
import { describeProgress } from '#services/api/copies-text.ts';
import type { NodeView, SlotView, TaskView } from '#services/api/schemas.ts';
import { type Alert, WEBHOOK_LIMITS } from './model.ts';
import { ORIGINAL_FAULTS } from '#model/machine-faults.ts';
import type { TaskRecord } from '#model/records.ts';
import type { TieBreakerView } from '#model/tie-breaker.ts';
import type { StackCheckView } from '#model/test-stack-views.ts';
import { digestOf } from '#core/state/stable.ts';

// An alert leaves the cluster, so it never repeats an error of a task or a reason that can quote one. Those can hold a stack's variables.

export const alert = (type: Alert['type'], subject: string, message: string, id = subject): Alert => ({
  key: `${type}/${id}`,
  type,
  subject,
  message: message.slice(0, WEBHOOK_LIMITS.messageLength).toWellFormed(),
});

export function machineAlerts({ name, status, onlyCopies }: Pick<NodeView, 'name' | 'status' | 'onlyCopies'>): Alert[] {
  const risk = onlyCopies ? `, and no other machine has ${listOnlyCopies(onlyCopies, Date.now())}` : '';
  return status === 'dead' ? [alert('machine.lost', name, `machine ${name} is lost${risk}`)] : [];
}

/** One alert for each fault, or for each stack of one, until it is cleared. */
export const faultAlerts = ({ name, faults = [] }: Pick<NodeView, 'name' | 'faults'>): Alert[] =>
  faults.flatMap(({ kind, cause, remedy, stacks }) => {
    const raise = (text: string, id: string): Alert =>
      alert('machine.fault', name, `machine ${name}: ${text}`, `${name}/${id}`);
    const about = (stack: string): string => `${stack} runs under Docker again, beside the cluster; ${remedy}`;
    return kind === ORIGINAL_FAULTS.containers && stacks !== undefined
      ? stacks.map((stack) => raise(about(stack), `${kind}/${stack}`))
      : raise(`${cause}; ${remedy}`, kind);
  });

function describeFailure({ cause, health, exitCode }: SlotView): string {
  if (health === 'unhealthy' || cause?.kind === 'unhealthy') return 'unhealthy';
  if (cause?.kind === 'port-in-use') return `port ${cause.ports.join(', ')} is in use`;
  if (cause?.kind === 'image-missing') return 'its image is missing';
  return exitCode === null ? 'it does not run' : `exit code ${exitCode}`;
}

export function taskAlerts(task: TaskView, backupEveryMs: number, now: number): Alert[] {
  const { name, data, slots, startedAt } = task;
  if (task.desired !== 'running') return [];
  const alerts: Alert[] = [];
  const failing = slots.find(
    ({ state, health }) => state === 'failed' || state === 'backoff' || health === 'unhealthy',
  );
  if (failing) {
    const message = `task ${name} is failing on ${failing.node}: ${describeFailure(failing)}`;
    alerts.push(alert('task.failing', name, `${message}; see task-org why ${name}`));
  }
  const ageMs = now - Math.max(data?.recoveryPointAt ?? 0, startedAt ?? now);
  const isDue = data && data.history !== 'offsite' && slots.some(({ state }) => state === 'running');
  if (isDue && ageMs > overdueAfterMs(backupEveryMs)) {
    const message = `task ${name} has had no backup for ${Math.round(ageMs / 60_000)} minutes`;
    alerts.push(alert('backup.stale', name, data.error ? `${message}; see task-org why ${name}` : message));
  }
  return alerts;
}

/** Takes the record, because a view does not tell a replica that lost its machine from one that never had one. */
export function waitingAlerts({ spec: { name }, desired, slots }: TaskRecord): Alert[] {
  if (desired !== 'running' || !slots.some(({ state }) => state.kind === 'closed')) return [];
  return [alert('task.waiting', name, `task ${name} waits for a machine; see task-org why ${name}`)];
}

/** A volume counts as degraded until it is in sync again, so that a resync that has only begun does not resolve the alert. */
export function replicationAlerts({ name, group, desired, slots }: TaskView): Alert[] {
  if (group !== undefined || desired !== 'running') return [];
  return slots.flatMap(({ slot, state: slotState, replication: view }) => {
    if (view === undefined || slotState === 'finished') return [];
    const { state, inSync, copies, reason, writesWaiting, primary, error } = view;
    const id = dataSetOf(name, slot);
    const cause = reason || `catching up: ${describeProgress(view)}`;
    const isShort = (state === 'degraded' || state === 'catching-up') && !(view.isAlone && inSync.length > 0);
    const problems = [
      ['replication.degraded', isShort && `${inSync.length} of ${copies} copies are in sync; ${cause}`],
      ['replication.stalled', writesWaiting],
      ['replication.error', error && `${primary}: ${error}`],
      ['replication.mismatch', describeDifference(view)],
    ] as const;
    return [
      ...problems.flatMap(([type, problem]) => (problem ? alert(type, id, `volume ${id}: ${problem}`) : [])),
      ...(view.hasLostData ? [alert('replication.mismatch', id, `volume ${id}: ${reason}`, `${id}/lost`)] : []),
    ];
  });
}

/** One alert per held backup, until it is released, and one while the last verification has failed. */
export function backupAlerts(set: DataSetRecord): Alert[] {
  const { id, backups, compared, verified } = set;
  const alerts = viewHolds(set).flatMap((held) => {
    if (held.cause === 'mismatch') return [];
    const type = held.cause === 'shrunk' ? 'backup.shrunk' : 'backup.rewritten';
    return alert(type, id, describeHold(partsOfDataSet(id).taskName, held), `${id}/${held.backup}`);
  });
  const mismatch = backups.find(({ held }) => held?.cause === 'mismatch')?.held?.reason;
  const failure = verified?.error || checkFailure(compared) || mismatch;
  if (failure) alerts.push(alert('backup.mismatch', id, `a backup of ${id} failed verification: ${failure}`));
  return alerts;
}

/** Failures do not alert by themselves: retries cure most, and the rest make the target stale. */
export const offsiteAlerts = ({ target, kind, cause, remedy }: OffsiteProblemView): Alert[] =>
  kind === 'stale' || kind === 'damaged' ? [alert(`offsite.${kind}`, target, `${cause}; ${remedy}`)] : [];

/** A name can be longer than an alert's subject. */
export const certificateAlert = ({ name, kind, message }: CertificateProblem): Alert =>
  alert(`certificate.${kind}`, name.slice(0, WEBHOOK_LIMITS.subjectLength), `domain ${name}: ${message}`);

export const branchAlerts = ({ id, branches }: DataSetRecord, sinceIndex: number): Alert[] =>
  branches
    .filter(({ index, isUndoPoint }) => index > sinceIndex && !isUndoPoint)
    .map(({ index }) =>
      alert(
        'branch.created',
        id,
        `volume ${id} has a new branch with data that its task does not have`,
        `${id}/${index}`,
      ),
    );

export const capacityAlert = ({ node, problem, remedy }: Shortfall): Alert =>
  alert('capacity.short', node, `${problem}; ${remedy}`);

/** A lost machine has no shortfall any more, but its open alert must not read as resolved. */
export const shortfallsOfLost = (open: readonly Alert[], conditions: readonly Alert[]): Alert[] =>
  open.filter(
    ({ type, subject }) =>
      type === 'capacity.short' && conditions.some((one) => one.type === 'machine.lost' && one.subject === subject),
  );

export const tieBreakerAlerts = (view: TieBreakerView | undefined): Alert[] =>
  view?.state === 'failing'
    ? [alert('tie-breaker.failing', 'cluster', `${view.message}; ${view.next}`, digestOf(view.location))]
    : [];

/** An open alert of a failure stays while checks cannot be tried, even after the failure has left the stack's history. */
export const checkAlerts = ({ stack, problems, last }: StackCheckView, open: readonly Alert[]): Alert[] => {
  const alerts = problems.map(({ kind, next }) => {
    const problem =
      kind === 'failed' ? 'it failed the check of its backups' : 'its scheduled checks could not be tried';
    return alert(`check.${kind}`, stack, `stack ${stack}: ${problem}. Next: ${next}`);
  });
  if (last?.outcome !== 'not-tried' || problems.some(({ kind }) => kind === 'failed')) return alerts;
  return [...alerts, ...open.filter(({ type, subject }) => type === 'check.failed' && subject === stack)];
};

export const rebootAlerts = (problem: string | undefined): Alert[] =>
  problem === undefined ? [] : [alert('reboot.stopped', 'cluster', problem)];

/** Returns one alert for each newer image and digest. */
export const newerImageAlerts = (state: ClusterState, sinceIndex: number): Alert[] =>
  newerImages(state, sinceIndex).map(({ image, digest, tasks }) => {
    const subject = image.slice(-WEBHOOK_LIMITS.subjectLength);
    const message = `a newer ${image} is available${tasks.length > 0 ? ` for ${tasks.join(', ')}` : ''}`;
    return alert('update.available', subject, message, `${subject}@${digest}`);
  });
