import { existsSync } from 'node:fs';
import { mkdir } from 'node:fs/promises';
import { join } from 'node:path';
import { backupOf } from '#model/backups.ts';
import { hasCode, TaskOrgError } from '#model/errors.ts';
import type { AgentBlobs } from '#storage/blobs/open-blobs.ts';
import type { PartSurvey } from '#storage/paths/survey.ts';
import type { SnapshotSource } from '#storage/paths/snapshot-paths.ts';
import type { FeatureContext } from '#features/context.ts';
import type { OffsiteReader } from '#features/data/offsite/service.ts';
import type { TestStackSnapshot } from '../model.ts';
import { mountOverlay, mountSnapshot, type SnapshotMount } from '../mount/snapshot-mount.ts';

// Puts one part of a snapshot into a directory, by a restore or by a mount.

export type MachineContext = Pick<FeatureContext, 'dataDir' | 'driver' | 'runtime' | 'clock' | 'log'> & {
  readonly blobs: AgentBlobs;
  readonly offsite: OffsiteReader;
};

/** Restoring this much takes about as long as starting a container. */
const SMALL_BYTES = 64 * 2 ** 20;

export const canMount = (): boolean => process.getuid?.() === 0 && existsSync('/dev/fuse');

/** A database is restored whatever its size, because overlayfs copies a file whole when it is opened for writing. */
export const isWorthMounting = ({ sizeBytes, isDatabase }: PartSurvey): boolean =>
  sizeBytes > SMALL_BYTES && !isDatabase;

/** `onDamage` is called when a chunk is missing or wrong although everybody who should have it has answered. */
export async function sourceOf(
  { driver, blobs, offsite }: MachineContext,
  { set, root, target, holders }: TestStackSnapshot,
  signal: AbortSignal,
  onDamage: (reason: string) => void = () => {},
): Promise<SnapshotSource> {
  const { peer } = driver;
  if (target !== undefined) {
    const find = async (until: AbortSignal) => {
      const found = (await offsite.snapshots(target, set, until)).find((one) => one.root === root);
      if (found === undefined) throw new TaskOrgError('not_found', `${target} no longer has this snapshot of ${set}`);
      return found;
    };
    const fetch: SnapshotSource['fetch'] = async (ids, until) => {
      const chunks = await offsite.chunks(target, ids, until);
      // A snapshot that was pruned meanwhile is not damaged.
      if (chunks.some(({ length }) => length === 0) && (await find(until)))
        onDamage(`the snapshot of ${set} at ${target} has damaged or missing chunks`);
      return chunks;
    };
    return { root, dataKeys: (await find(signal)).dataKeys, fetch };
  }
  const fetch: SnapshotSource['fetch'] = async (ids, until) => {
    // The backup may have got other holders since the test stack began.
    const all = [...holders, ...(backupOf(peer.state().dataSets.get(set), root)?.holders ?? [])];
    const areAlive = all.every((id) => id === peer.self || peer.members().get(id)?.status === 'alive');
    return await blobs.read(ids, all, until).catch((error: unknown) => {
      // The error has a cause if a holder did not answer.
      if (areAlive && hasCode(error, 'not_found') && (error as Error).cause === undefined)
        onDamage(`the backup of ${set} has chunks that are damaged or missing on every holder`);
      throw error;
    });
  };
  return { root, fetch };
}

/** `target` must be empty. Only this part's chunks are fetched, and an ordinary collection deletes them later. */
export async function restorePart(
  { blobs }: MachineContext,
  source: SnapshotSource,
  part: string,
  target: string,
  signal: AbortSignal,
): Promise<void> {
  await blobs.paths.writing(async () => {
    const root = await blobs.paths.call('extract', [source], { path: part }, signal);
    await blobs.trees.restore(root, [{ name: part, path: target }], signal, { background: true });
  });
}

/** Mounts the part read-only below `layer`, and a writable overlay of it at `target`. */
export async function mountPart(
  ctx: MachineContext,
  source: SnapshotSource,
  part: string,
  { layer, target }: { readonly layer: string; readonly target: string },
  signal: AbortSignal,
): Promise<SnapshotMount> {
  const lower = join(layer, 'backup');
  await mkdir(lower, { recursive: true });
  const mount = await mountSnapshot(ctx, source, part, lower, signal);
  try {
    await mountOverlay(lower, layer, target);
    return mount;
  } catch (error) {
    await mount.unmount();
    throw error;
  }
}
