import { isLargeData } from '#core/backup/holders.ts';
import { ownerOf } from '#core/state/apply-data.ts';
import { lastHolder } from '#core/state/apply-slots.ts';
import { activeVolume, reusableVolume, type VolumeRecord } from '#core/state/replicated-volumes.ts';
import type { TaskSlot } from '#core/state/types.ts';
import { type DataSetId, newestBackup } from '#model/backups.ts';
import { inTask } from '#model/data-paths.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { describeDiffering } from '#model/restore-cost-text.ts';
import { type Comparison, type ComparisonQuestion, NO_DIFFERENCE } from '#model/restore-needs.ts';
import type { ApiContext } from './context.ts';
import { mountPointsOf } from './mount-points.ts';
import { isThere } from './task-data.ts';
import { named } from './views.ts';

// Finds a slot's present data, and has it read before a restore, which must not assume that the data equals its last backup.

/** A whole restore first reads present data of up to this size, which takes a few seconds. */
const COMPARED_BYTES = 1024 ** 3;
/** Opening a file takes about as long as reading this much. */
const FILE_BYTES = 16 * 1024;

export const isRunning = ({ task, slot }: TaskSlot): boolean =>
  task.desired === 'running' && slot.state.kind === 'assigned';

/** `machines` are the live ones that have the data. The first is expected to start the task. */
export function presentData(
  { driver: { peer } }: ApiContext,
  set: DataSetId,
  { task, slot }: TaskSlot,
): { readonly volume: VolumeRecord | undefined; readonly machines: NodeId[] } {
  const volume = activeVolume(peer.state(), set) ?? reusableVolume(peer.state(), set);
  const last = slot.state.kind === 'assigned' ? slot.state.node : lastHolder(task, slot);
  const holders = volume?.inSync.toSorted((a, b) => Number(b === volume.primary) - Number(a === volume.primary));
  return { volume, machines: (holders ?? (last && !task.spec.replication ? [last] : [])).filter(isThere(peer)) };
}

/** Throws refused if the data cannot be read in the state that the cluster or the task is in. */
export async function comparePresent(
  ctx: ApiContext,
  question: ComparisonQuestion,
  signal: AbortSignal,
): Promise<Comparison> {
  const { peer } = ctx.driver;
  const { set, paths } = question;
  const unread = `the present files of ${set} were not read`;
  const owner = ownerOf(peer.state(), set);
  if (owner === undefined) return NO_DIFFERENCE;
  const { volume, machines } = presentData(ctx, set, owner);
  const [machine] = machines;
  // In these cases a restore keeps none of the present files.
  if (machine === undefined || (paths === undefined && volume?.damage && !volume.damage.nodes)) return NO_DIFFERENCE;
  if (volume !== undefined && !isRunning(owner))
    throw new TaskOrgError('refused', `${unread}: its replicated volume is mounted only while the task runs`, {
      hint: `task-org start ${owner.task.spec.name}`,
    });
  const found = await ctx.data.comparePresent(question, machine, signal).catch((cause: unknown) => {
    const { code, message } = toTaskOrgError(cause);
    throw new TaskOrgError(code, `${unread}: ${named(peer, message)}`, { cause, hint: 'repeat the command' });
  });
  const points = mountPointsOf(peer.state(), owner.task);
  return found.count === 0 ? found : { ...found, seenAs: found.paths.map((path) => inTask(path, points)) };
}

/** Whether a whole restore reads the present data without being asked to. */
function isComparedByDefault({ driver: { peer } }: ApiContext, set: DataSetId, owner: TaskSlot): boolean {
  const known = peer.state().dataSets.get(set);
  const { files = 0, sizeBytes = 0 } = newestBackup(known) ?? {};
  const isReadable = isRunning(owner) || !owner.task.spec.replication;
  // After a background check has met an unreadable file, the backups keep its former content and show no difference.
  return isReadable && (sizeBytes + files * FILE_BYTES <= COMPARED_BYTES || Boolean(known?.compared?.unreadable));
}

/** Of the present data, or 0 if it is so small that the task's start reads all of it anyway. */
function sizeIfLarge({ driver: { peer } }: ApiContext, set: DataSetId): number {
  const { sizeBytes = 0 } = newestBackup(peer.state().dataSets.get(set)) ?? {};
  return isLargeData(sizeBytes) ? sizeBytes : 0;
}

/** How much present data a whole restore takes on trust. */
export const unreadBytesOf = (ctx: ApiContext, set: DataSetId, owner: TaskSlot): number =>
  isComparedByDefault(ctx, set, owner) ? 0 : sizeIfLarge(ctx, set);

/** Returns the warnings of a whole restore. A failure is one too, because the restore may be the only way to get the task back. */
export async function compareIfCheap(ctx: ApiContext, set: DataSetId): Promise<string[]> {
  const owner = ownerOf(ctx.driver.peer.state(), set);
  if (owner?.task.spec.backup === undefined || !isComparedByDefault(ctx, set, owner)) return [];
  return await comparePresent(ctx, { set }, AbortSignal.timeout(LIMITS.dataWorkMs)).then(
    (found) => (found.count > 0 ? [`the restore also repairs ${set}: ${describeDiffering(found)}`] : []),
    (error: unknown) => (sizeIfLarge(ctx, set) > 0 ? [toTaskOrgError(error).message] : []),
  );
}
