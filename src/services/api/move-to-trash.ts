import { activeVolume } from '#core/state/replicated-volumes.ts';
import { TRASHED_PARTS_VERSION, trashEntries } from '#core/state/trash.ts';
import { dataSetOf } from '#model/backups.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import type { TaskRecord } from '#model/records.ts';
import { isOffsiteOnly } from '#model/task-spec.ts';
import { type ApiContext, proposeOrThrow, untilApplied } from './context.ts';
import { saveLastWrites } from './last-writes.ts';
import type { RemovalView, TrashRef } from './schemas-trash.ts';
import { stopInOrder } from './stop-task.ts';

// The steps that the removals which delete data have in common.

export const canTrashParts = ({ driver }: ApiContext): boolean =>
  clusterSupports(driver.peer.state(), TRASHED_PARTS_VERSION);

/**
 * Stops a task, so that the trash gets its last writes. The removal goes ahead in any case, so a failure is only a warning.
 * A replicated volume goes to the trash as it is, and needs no backup.
 */
export async function stopForTrash(ctx: ApiContext, task: TaskRecord): Promise<string[]> {
  const warnings = await stopInOrder(ctx, task, false);
  if (task.spec.backup === undefined || isOffsiteOnly(task.spec)) return warnings;
  const outcome = 'they stay on that machine until it can back them up';
  for (const set of task.slots.map(({ slot }) => dataSetOf(task.spec.name, slot))) {
    const unsaved = await saveLastWrites(ctx, set, { outcome });
    if (activeVolume(ctx.driver.peer.state(), set) === undefined) warnings.push(...unsaved);
  }
  return warnings;
}

/** The entry that the command with this log index has added, if any. This peer must have applied it. */
export function trashRefAt({ driver }: ApiContext, index: number): TrashRef | undefined {
  const entry = trashEntries.get(driver.peer.state(), String(index));
  return entry && { id: String(index), name: entry.name };
}

/** Waits until this peer has applied a removal, and adds its entry of the trash. */
export async function withTrashRef(ctx: ApiContext, change: RemovalView): Promise<RemovalView> {
  await untilApplied(ctx, change.index);
  const trash = trashRefAt(ctx, change.index);
  return { ...change, ...(trash && { trash }) };
}

/** Removes a task with its data, which goes to the trash. */
export async function removeWithData(ctx: ApiContext, task: TaskRecord): Promise<RemovalView> {
  const warnings = task.spec.backup !== undefined ? await stopForTrash(ctx, task) : [];
  const trash = { isUnsaved: warnings.length > 0 };
  const command = { type: 'task.remove', taskId: task.id, data: true, trash } as const;
  const change = await proposeOrThrow(ctx, `rm ${task.spec.name}`, command);
  return await withTrashRef(ctx, { ...change, ...(warnings.length > 0 && { warnings }) });
}
