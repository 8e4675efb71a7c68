import { setTimeout as pause } from 'node:timers/promises';
import { type BackupRecord, newestBackup } from '../../../model/backups.ts';
import { TaskOrgError } from '../../../model/errors.ts';
import type { TaskRecord } from '../../../model/records.ts';
import { type ApiContext, proposeOrThrow } from '../../../services/api/context.ts';
import type { RestoreView } from '../../../services/api/schemas-data.ts';
import type { SlotData } from '../../../services/api/views-data.ts';

// A task goes on from a backup or branch that an operator chose: stopped in good order, so that its present state is kept whole.

const LOOK_MS = 50;
/** What a copy wrote last is brought elsewhere before it counts as stopped (driver/data). */
const LAST_BACKUP_MS = 150_000;

export async function restoreSlot(
  ctx: ApiContext,
  { id, task }: SlotData,
  backup: BackupRecord,
  mayStop: boolean,
): Promise<RestoreView> {
  const { peer } = ctx.driver;
  const runs = task?.desired === 'running';
  if (task !== undefined && runs && !mayStop)
    throw new TaskOrgError('refused', `task ${task.spec.name} is to be running, and has to be stopped for it`, {
      hint: `say yes to that (--yes), or task-org stop ${task.spec.name} first`,
    });
  if (task !== undefined) {
    if (runs)
      await proposeOrThrow(ctx, 'stop', { type: 'task.desire', taskId: task.id, desired: 'stopped', restart: false });
    await untilGone(ctx, task);
  }
  try {
    const former = newestBackup(peer.state().dataSets.get(id))?.root ?? null;
    await proposeOrThrow(ctx, `restore ${id}`, { type: 'backup.choose', set: id, root: backup.root });
    return { backup: backup.root, former: former === backup.root ? null : former, restarted: runs };
  } finally {
    if (task !== undefined && runs)
      await proposeOrThrow(ctx, 'start', { type: 'task.desire', taskId: task.id, desired: 'running', restart: false });
  }
}

/** So that what a task that is to go has written last is kept whole; one that does not stop is not waited for any longer. */
export async function stopInOrder(ctx: ApiContext, task: TaskRecord): Promise<void> {
  if (task.desired === 'running')
    await proposeOrThrow(ctx, 'stop', { type: 'task.desire', taskId: task.id, desired: 'stopped', restart: false });
  await untilGone(ctx, task).catch((error: unknown) =>
    ctx.log.warn({ task: task.spec.name, error: String(error) }, 'a task is removed before its copies have stopped'),
  );
}

/** No machine in reach has a copy any more: what they wrote last is recorded then. */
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
