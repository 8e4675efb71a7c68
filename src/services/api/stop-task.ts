import { setTimeout as pause } from 'node:timers/promises';
import { TaskOrgError } from '../../model/errors.ts';
import type { TaskRecord } from '../../model/records.ts';
import { type ApiContext, proposeOrThrow } from './context.ts';

const LOOK_MS = 50;
/** What a replica wrote last is brought elsewhere before it counts as stopped. */
const LAST_BACKUP_MS = 150_000;

/** So that what a task that is to go has written last is kept whole; one that does not stop is not waited for any longer. */
export async function stopInOrder(ctx: ApiContext, task: TaskRecord): Promise<void> {
  if (task.desired === 'running')
    await proposeOrThrow(ctx, 'stop', { type: 'task.desire', taskId: task.id, desired: 'stopped', restart: false });
  await untilGone(ctx, task).catch((error: unknown) =>
    ctx.log.warn({ task: task.spec.name, error: String(error) }, 'a task is removed before its replicas have stopped'),
  );
}

/** No machine in reach has a replica any more: what they wrote last is recorded then. */
export async function untilGone({ driver, clock }: ApiContext, task: TaskRecord): Promise<void> {
  const { peer } = driver;
  const until = clock.mono() + task.spec.stopGraceMs + LAST_BACKUP_MS;
  const isLeft = (): boolean =>
    [...peer.facts()].some(
      ([node, { copies }]) =>
        (node === peer.self || peer.members().get(node)?.status === 'alive') &&
        copies.some((c) => c.taskId === task.id && c.state !== 'finished' && c.state !== 'failed'),
    );
  while (isLeft()) {
    if (clock.mono() > until)
      throw new TaskOrgError('timeout', `task ${task.spec.name} does not stop`, {
        hint: `task-org ps -a; then the same again`,
      });
    await pause(LOOK_MS);
  }
}
