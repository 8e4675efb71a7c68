import { WorkerLink } from '#adapters/worker/worker-link.ts';
import { decodeChunk } from '#driver/chunk-frames.ts';
import type { BackupRecord, ChunkId } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { Frame } from '#model/framing.ts';
import { LIMITS } from '#model/limits.ts';
import type { StoredBytes } from '#ports/chunk-store.ts';
import type { ChunkFilesOptions } from '../chunks/chunk-files.ts';
import { toTransferable } from '../chunks/transfer-buffers.ts';
import type { Reencryption } from '../snapshots/reencryption.ts';
import { checkPartNames } from './scratch.ts';
import type { BlobUser } from './types.ts';

/** After this long without a call, snapshots that no record names yet are released, and an import starts over. */
const IDLE_MS = 60 * 60_000;
const BATCH_BYTES = 4 * 1024 * 1024;

export type ImportedSnapshot = Pick<BackupRecord, 'root' | 'files' | 'sizeBytes' | 'newBytes'>;

/** Takes snapshots that are encrypted with another cluster's keys into the local store, and keeps them until a record names them. */
export interface SnapshotImports extends BlobUser {
  /** Those of the foreign chunks that `receive` still needs. */
  missing(ids: readonly ChunkId[], signal: AbortSignal): Promise<readonly ChunkId[]>;
  /** Each frame is a chunk. Throws not_found unless this call and earlier ones have brought all chunks of the snapshot. */
  receive(
    foreign: { readonly dataKeys: readonly Uint8Array[]; readonly root: ChunkId },
    frames: AsyncIterable<Frame>,
    signal: AbortSignal,
  ): Promise<ImportedSnapshot>;
  /** A result of `receive`, by its new root. Throws not_found once it has been released. */
  get(root: ChunkId): ImportedSnapshot;
  close(): Promise<void>;
}

export function createSnapshotImports(options: ChunkFilesOptions): SnapshotImports {
  const imported = new Map<ChunkId, ImportedSnapshot>();
  let link: WorkerLink<Reencryption> | undefined;
  let idle: NodeJS.Timeout | undefined;
  let receiving = 0;

  async function close(): Promise<void> {
    clearTimeout(idle);
    imported.clear();
    const closing = link;
    link = undefined;
    await closing?.close();
  }

  function worker(): WorkerLink<Reencryption> {
    clearTimeout(idle);
    idle = setTimeout(() => void (receiving > 0 ? worker() : close()), IDLE_MS).unref();
    link ??= new WorkerLink({ role: 'reencryption', options });
    return link;
  }

  async function acceptAll(dataKeys: readonly Uint8Array[], frames: AsyncIterable<Frame>, signal: AbortSignal) {
    let newBytes = 0;
    let previous = Promise.resolve(0);
    for await (const batch of batchesOf(frames)) {
      const { own, buffers } = toTransferable(batch);
      // The next batch arrives while the worker has this one.
      const current = worker().call('accept', { dataKeys, chunks: own }, signal, buffers);
      current.catch(() => {});
      newBytes += await previous;
      previous = current;
    }
    return newBytes + (await previous);
  }

  return {
    missing: (ids, signal) => worker().call('missing', ids, signal),
    receive: async ({ dataKeys, root }, frames, signal) => {
      if (imported.size >= LIMITS.dataSets)
        throw new TaskOrgError('busy', `this machine holds ${imported.size} imported snapshots; try again in an hour`);
      receiving++;
      try {
        const newBytes = await acceptAll(dataKeys, frames, signal);
        const { parts, ...converted } = await worker().call('finish', root, signal);
        checkPartNames(parts);
        const snapshot = { ...converted, newBytes };
        imported.set(snapshot.root, snapshot);
        return snapshot;
      } finally {
        receiving--;
      }
    },
    get: (root) => {
      const snapshot = imported.get(root);
      if (snapshot === undefined)
        throw new TaskOrgError('not_found', 'the peer no longer has the data that was sent to it', {
          hint: 'it may have restarted; the same command again sends the data anew',
        });
      worker();
      return snapshot;
    },
    // Also after the release, so that the chunks of an abandoned import are collected.
    inUse: () => idle !== undefined,
    isWriting: () => receiving > 0,
    snapshots: async () => ({ roots: [...imported.keys()], storedHere: new Set() }),
    close,
  };
}

async function* batchesOf(frames: AsyncIterable<Frame>): AsyncGenerator<StoredBytes[]> {
  let batch: StoredBytes[] = [];
  let bytes = 0;
  for await (const { body } of frames) {
    batch.push(decodeChunk(body));
    bytes += body.length;
    if (bytes < BATCH_BYTES && batch.length < LIMITS.chunkIdsPerCall) continue;
    yield batch;
    batch = [];
    bytes = 0;
  }
  if (batch.length > 0) yield batch;
}
