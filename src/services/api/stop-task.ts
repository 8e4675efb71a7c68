import type { MemberStatus } from '../../core/membership/types.ts';
import { longestGraceMs } from '../../core/state/restarts.ts';
import { pollUntil } from '../../driver/retry.ts';
import { TaskOrgError } from '../../model/errors.ts';
import type { TaskRecord } from '../../model/records.ts';
import { type ApiContext, proposeOrThrow } from './context.ts';

const LOOK_MS = 50;
/** A replica counts as stopped only once its final backup is on other machines. */
const LAST_BACKUP_MS = 150_000;

/** Stops a task before its removal, so that its last writes are backed up. If it does not stop in time, the removal goes ahead. */
export async function stopInOrder(ctx: ApiContext, task: TaskRecord): Promise<void> {
  if (task.desired === 'running')
    await proposeOrThrow(ctx, 'stop', { type: 'task.desire', taskId: task.id, desired: 'stopped', restart: false });
  await untilGone(ctx, task).catch((error: unknown) =>
    ctx.log.warn({ task: task.spec.name, error: String(error) }, 'a task is removed before its replicas have stopped'),
  );
}

/** Waits until no reachable machine has a replica of the task. Their final backups are recorded by then. */
export async function untilGone({ driver, clock }: ApiContext, task: TaskRecord): Promise<void> {
  const { peer } = driver;
  // A busy machine is often suspected, and soon counts as alive or as dead.
  const mayAnswer = (status: MemberStatus | undefined): boolean => status === 'alive' || status === 'suspect';
  const isLeft = (): boolean =>
    [...peer.facts()].some(
      ([node, { copies }]) =>
        (node === peer.self || mayAnswer(peer.members().get(node)?.status)) &&
        copies.some((c) => c.taskId === task.id && c.state !== 'finished' && c.state !== 'failed'),
    );
  const timeoutMs = longestGraceMs(peer.state().tasks.get(task.id) ?? task) + LAST_BACKUP_MS;
  if (!(await pollUntil(() => !isLeft(), { everyMs: LOOK_MS, timeoutMs, clock })))
    throw new TaskOrgError('timeout', `task ${task.spec.name} does not stop`, {
      hint: `task-org ps -a; then the same again`,
    });
}
