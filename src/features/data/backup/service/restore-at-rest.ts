import { mkdir } from 'node:fs/promises';
import { partDirectory } from '#adapters/data-dir/data-root.ts';
import type { LocalStamp } from '#core/backup/start.ts';
import { baseOf, type ChunkId, type DataBase, type DataPart, type DataSetId } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import { MEMBER_VOLUMES } from '#model/image-volumes.ts';
import { type BackupContext, epochIdFor, newestOf } from './context.ts';
import { restoreInPlace } from './restore-in-place.ts';

/** Restores the backup that an operator chose into the replicated volume at `dataRoot`, without a replica or its spec. */
export async function restoreAtRest(
  ctx: BackupContext,
  set: DataSetId,
  dataRoot: string,
  signal: AbortSignal,
): Promise<DataBase> {
  const needsStart = new TaskOrgError('refused', `the backup of ${set} can only be restored by a start of its task`);
  const newest = newestOf(ctx, set);
  const before = await ctx.local.stamp(set);
  if (!newest?.chosen || before === undefined) throw needsStart;
  await ctx.blobs.getIndex(newest, signal);
  // The start fills that part from the members' volumes in the engine.
  const members = `volume/${MEMBER_VOLUMES}`;
  const hasMembers = before.parts.some(({ name }) => name === members);
  if (hasMembers && !(await ctx.trees.parts(newest.root, signal)).includes(members)) throw needsStart;

  async function partsFor(stamp: LocalStamp, root: ChunkId): Promise<DataPart[]> {
    const names = [...new Set([...stamp.parts.map(({ name }) => name), ...(await ctx.trees.parts(root, signal))])];
    if (names.some((name) => name !== 'work' && !name.startsWith('volume/'))) throw needsStart;
    const parts = names.map((name) => ({ name, path: partDirectory(dataRoot, set, name) }));
    for (const { path } of parts) await mkdir(path, { recursive: true });
    return parts;
  }

  const base = baseOf(newest);
  const { generation, sequence, root } = newest;
  const next = { ...generation, g: generation.g + 1 };
  await restoreInPlace(ctx, { set, taskId: before.taskId, generation: next, base, partsFor }, signal, () => {});
  const restored = await ctx.local.stamp(set);
  if (!restored?.settled || restored.root !== root || restored.differing !== undefined) throw needsStart;
  const { taskId, parts } = restored;
  const epochId = epochIdFor(ctx, generation);
  // With the backup's generation, so that the backups of later edits rank above it.
  const origin = { set, taskId, generation, epochId, sequence, parts };
  await ctx.local.write({ ...origin, root, parent: root, settled: true, recorded: true });
  return base;
}
