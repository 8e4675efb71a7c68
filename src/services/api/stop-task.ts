import type { MemberStatus } from '#core/membership/types.ts';
import { peerName } from '#core/state/peer-name.ts';
import { longestGraceMs } from '#core/state/restarts.ts';
import { unlimitedLeasesInForce } from '#core/state/unlimited-leases.ts';
import { pollUntil } from '#driver/retry.ts';
import { dataSetOf } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import { isActive, type TaskRecord } from '#model/records.ts';
import { type ApiContext, proposeOrThrow } from './context.ts';
import { saveLastWrites } from './last-writes.ts';

const LOOK_MS = 50;
/** A replica counts as stopped only once its final backup is on other machines. The wait is repeated while that backup runs. */
const LAST_BACKUP_MS = 150_000;
const ASK_MS = 10_000;

/**
 * Stops a task before its removal, so that its last writes are backed up. With `isChecked`, it throws or returns a warning if they
 * may not be: the next task of its name could start without them. Otherwise the removal goes ahead even if the task does not stop.
 */
export async function stopInOrder(ctx: ApiContext, task: TaskRecord, isChecked: boolean): Promise<string[]> {
  const { name, backup, replication } = task.spec;
  // A replicated volume outlives its task as it is.
  const needsBackup = isChecked && backup !== undefined && replication === undefined;
  const force = `remove it all the same with task-org rm -f ${name}`;
  if (task.desired === 'running')
    await proposeOrThrow(ctx, 'stop', { type: 'task.desire', taskId: task.id, desired: 'stopped', restart: false });
  try {
    await untilGone(ctx, task, `try again once its final backup is done (task-org ps -a), or ${force}`);
  } catch (error) {
    if (needsBackup) throw error;
    ctx.log.warn({ task: name, error: String(error) }, 'a task is removed before its replicas have stopped');
  }
  const warnings: string[] = [];
  for (const { slot } of needsBackup ? task.slots : [])
    warnings.push(...(await saveLastWrites(ctx, dataSetOf(name, slot), { ifUnsaved: force, ifLost: force })));
  return warnings;
}

/** For tasks whose replicas are gone: repeats a final backup that failed, and returns a warning if that fails too. */
export async function checkFinalBackups(
  ctx: ApiContext,
  tasks: readonly TaskRecord[],
): Promise<{ warnings?: string[] }> {
  const checks = tasks.flatMap(({ id, slots, spec: { name, backup, replication } }) => {
    // A replicated volume needs no backup to keep its writes.
    if (backup === undefined || replication !== undefined || isActive(ctx.driver.peer.state().tasks.get(id))) return [];
    const outcome = `they are only on that machine; once it can back them up, run task-org stop ${name} again`;
    return slots.map(({ slot }) => saveLastWrites(ctx, dataSetOf(name, slot), { outcome }));
  });
  const warnings = (await Promise.all(checks)).flat();
  return warnings.length > 0 ? { warnings } : {};
}

// A busy machine is often suspected, and soon counts as alive or as dead.
const mayAnswer = (status: MemberStatus | undefined): boolean => status === 'alive' || status === 'suspect';

/** Says which of these tasks a machine that is out of reach may still run, because they have unlimited leases there. */
export function whyMayStillRun({ driver: { peer } }: ApiContext, tasks: readonly TaskRecord[]): string | undefined {
  const places = unlimitedLeasesInForce(peer.state())
    .map(([, lease]) => lease)
    .filter(({ taskId }) => tasks.some(({ id }) => id === taskId))
    .filter(({ node }) => node !== peer.self && !mayAnswer(peer.members().get(node)?.status))
    .map(({ name, node }) => `${name} on ${peerName(peer.state(), node)}`);
  if (places.length === 0) return undefined;
  return `the order is recorded, but takes effect only once its machine is in reach: ${[...new Set(places)].sort().join(', ')} may still run`;
}

/** Throws refused if `whyMayStillRun` names one of them. */
export function expectStopped(ctx: ApiContext, tasks: readonly TaskRecord[]): void {
  const reason = whyMayStillRun(ctx, tasks);
  if (reason !== undefined) throw new TaskOrgError('refused', reason, { hint: 'task-org status shows the machine' });
}

/** Waits until no reachable machine has a replica of the task. Their final backups are recorded by then. */
export async function untilGone(
  { driver, clock, data }: ApiContext,
  task: TaskRecord,
  hint = 'task-org ps -a; then the same again',
): Promise<void> {
  const { peer } = driver;
  const isAwaited = (node: NodeId): boolean => {
    const status = peer.members().get(node)?.status;
    // A busy agent can be silent for a moment, while its replicas still run.
    return status === 'agent-down' ? driver.clusterView().condition(node).kind !== 'lost' : mayAnswer(status);
  };
  const left = () =>
    [...peer.facts()]
      .filter(([node]) => node === peer.self || isAwaited(node))
      .flatMap(([node, { copies: replicas }]) =>
        replicas.flatMap(({ taskId, slot, state }) =>
          taskId === task.id && state !== 'finished' && state !== 'failed'
            ? { node, set: dataSetOf(task.spec.name, slot) }
            : [],
        ),
      );
  const timeoutMs = longestGraceMs(peer.state().tasks.get(task.id) ?? task) + LAST_BACKUP_MS;
  while (!(await pollUntil(() => left().length === 0, { everyMs: LOOK_MS, timeoutMs, clock }))) {
    const asked = left().map(({ node, set }) =>
      data.isSaving(set, node, AbortSignal.timeout(ASK_MS)).catch(() => false),
    );
    if (!(await Promise.all(asked)).includes(true) && left().length > 0)
      throw new TaskOrgError('timeout', `task ${task.spec.name} does not stop`, { hint });
  }
}
