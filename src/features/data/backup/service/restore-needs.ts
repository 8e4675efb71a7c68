import { statfs } from 'node:fs/promises';
import { replicatedVolumes } from '#core/state/replicated-volumes.ts';
import type { ChunkId, DataSetId } from '#model/backups.ts';
import { type Ledger, ledgerOf, roomFor } from '#core/space/ledger.ts';
import type { FreeSpace, RestoreNeeds, RestoreQuestion, Room } from '#model/restore-needs.ts';
import { type BackupContext, newestOf } from './context.ts';
import { fetchDifference, withIndexes } from './restore-in-place.ts';
import { inVolume } from './volume-context.ts';

// Answers the questions that `replaceData` asks while the task still runs.

/** The last snapshot of the slot's files. After a restore that no start has carried out yet, that is not the newest backup. */
async function presentRoot(ctx: BackupContext, set: DataSetId): Promise<ChunkId | undefined> {
  const volume = replicatedVolumes.get(ctx.peer.state(), set);
  const root = ctx.volumes?.rootOf(set);
  const found =
    volume !== undefined && root === undefined
      ? (volume.base ?? volume.saved?.root)
      : (await (root === undefined ? ctx : inVolume(ctx, root)).local.stamp(set))?.root;
  return found ?? newestOf(ctx, set)?.root;
}

export async function measureRestore(
  ctx: BackupContext,
  { mode, ...target }: RestoreQuestion,
  signal: AbortSignal,
): Promise<RestoreNeeds> {
  await ctx.catchUp();
  const from = mode === 'whole' ? undefined : await presentRoot(ctx, target.set);
  if (mode === 'fetch' && from !== undefined) await fetchDifference(ctx, { ...target, from }, signal);
  return await withIndexes(ctx, { ...target, from }, signal, () => ctx.trees.measureUpdate(from, target.root, signal));
}

const roomOf = (bytes: number, { inodes }: Partial<Ledger>): Room => ({
  bytes: Math.max(0, Math.floor(bytes)),
  ...(inodes && { inodes: inodes.free }),
});

/** With `wanted`, it first makes room for that many bytes on the disk. */
export async function freeSpace(
  ctx: BackupContext,
  dataDir: string,
  set: DataSetId,
  wanted?: { readonly bytes: number; readonly signal: AbortSignal },
): Promise<FreeSpace> {
  const { space } = ctx.blobs;
  const use = replicatedVolumes.get(ctx.peer.state(), set) === undefined ? 'files' : 'copy';
  const dir = (use === 'files' && (await ctx.local.stamp(set))?.parts.at(-1)?.path) || dataDir;
  if (wanted !== undefined) await space.makeRoom({ use, bytes: wanted.bytes, dir }, wanted.signal);
  const [ledger, { reclaimableBytes }] = await Promise.all([space.ledger(dir), space.planned(dir)]);
  // A copy is one file, whatever it holds.
  const disk = roomOf(roomFor(use, ledger), use === 'files' ? ledger : {});
  const onDisk = {
    disk,
    reclaimableBytes: Math.max(0, Math.floor(roomFor(use, ledger) + reclaimableBytes) - disk.bytes),
  };
  const [root, sizeBytes] = [ctx.volumes?.rootOf(set), ctx.volumes?.sizeBytesOf(set)];
  if (use === 'files' || !root || !sizeBytes) return onDisk;
  const volume = ledgerOf(await statfs(root));
  const totalInodes = volume.inodes?.total ?? 0;
  return { ...onDisk, volume: { ...roomOf(volume.freeBytes, volume), sizeBytes, totalInodes } };
}
