import type { ChunkId } from '../../../model/backups.ts';
import { TaskOrgError } from '../../../model/errors.ts';
import { isBelow } from '../../../model/data-paths.ts';
import { setNewest } from '../../../model/set-newest.ts';
import type { StoredBytes } from '../../../ports/chunk-store.ts';
import type { ChunkLoader } from '../../../ports/chunks.ts';
import type { TreeEntry } from '../../../ports/data-trees.ts';
import { Sealing } from '../../../storage/chunks/sealing.ts';
import { LoadedChunks, readRoot } from '../../../storage/snapshots/index-reader.ts';
import { bytesOf, partsOf, walkIndex } from '../../../storage/snapshots/reading.ts';
import { decodeIndex, idsOf } from '../../../storage/snapshots/snapshot-format.ts';

// Reads files of one data set straight from a target. It downloads the index of their volume, which stays in memory, and their
// own chunks.

/** Content chunks that are kept for later files, of 1 MiB at most each. Small files share chunks. */
const RECENT_CHUNKS = 64;

export interface StoredTree {
  readonly parts: readonly string[];
  /** Paths are printable and start with their part, as in `volume/data/file`. */
  has(path: string): Promise<boolean>;
  /** The directories above `path`, then `path` and all below it. Each file is followed by its content, valid until the next item. */
  read(path: string): AsyncIterable<TreeEntry | Uint8Array>;
}

export async function openStoredTree(
  download: (ids: Iterable<ChunkId>) => AsyncIterable<StoredBytes>,
  dataKeys: readonly Uint8Array[],
  root: ChunkId,
): Promise<StoredTree> {
  const sealing = new Sealing(dataKeys);
  const loaderOf = (chunks: ReadonlyMap<ChunkId, Uint8Array>): ChunkLoader => ({
    load: (id) => {
      const stored = chunks.get(id);
      if (stored === undefined) throw new TaskOrgError('internal', `chunk ${id} was not downloaded`);
      return sealing.open(stored);
    },
  });
  const indexChunks = new Map<ChunkId, Uint8Array>();
  const index = loaderOf(indexChunks);
  async function fetchIndex(ids: readonly ChunkId[]): Promise<void> {
    const lacking = new Set(ids.filter((id) => !indexChunks.has(id)));
    // A copy, because the bytes may be a view of a much larger download.
    for await (const { id, stored } of download(lacking)) indexChunks.set(id, Uint8Array.from(stored));
  }
  async function fetchPart(path: string): Promise<boolean> {
    const part = readRoot(index, root).parts.find(({ name }) => isBelow(path, name));
    if (part === undefined) return false;
    let ids = idsOf(part.below);
    await fetchIndex(ids);
    for (let level = part.level; level > 0; level--) {
      ids = ids.flatMap((id) => idsOf(decodeIndex('branch', index.load(id), id).below));
      await fetchIndex(ids);
    }
    return true;
  }

  /** Runs ahead of `read`, and keeps the same recent ids, so it yields exactly the chunks that `read` will lack. */
  function* chunksToDownload(path: string): Generator<ChunkId> {
    const recent = new Map<ChunkId, true>();
    for (const item of walkIndex(index, root, path)) {
      if ('path' in item || item.chunk === undefined) continue;
      if (!recent.has(item.chunk)) yield item.chunk;
      setNewest(recent, item.chunk, true, RECENT_CHUNKS);
    }
  }

  await fetchIndex([root]);
  return {
    parts: partsOf(index, root),
    has: async (path) => (await fetchPart(path)) && walkIndex(index, root, path).next().done !== true,
    read: async function* (path) {
      if (!(await fetchPart(path))) return;
      const recent = new Map<ChunkId, Uint8Array>();
      const loaded = new LoadedChunks(loaderOf(recent));
      const arriving = download(chunksToDownload(path))[Symbol.asyncIterator]();
      try {
        for (const item of walkIndex(index, root, path, true)) {
          if ('path' in item) {
            yield item;
            continue;
          }
          if (item.chunk !== undefined)
            setNewest(
              recent,
              item.chunk,
              recent.get(item.chunk) ?? (await arriving.next()).value.stored,
              RECENT_CHUNKS,
            );
          yield* bytesOf(item, loaded);
        }
      } finally {
        await arriving.return?.();
      }
    },
  };
}
