import type { SharedChunks } from '#core/space/thinning-plan.ts';
import type { BackupRecord, ChunkId } from '#model/backups.ts';
import type { BlobService } from '#storage/blobs/types.ts';

// Finds out which chunks the removal of backups would free. It compares the indexes of neighbours, so its cost follows their changes.

/** The ids that each of the two tables may have, at about 100 bytes each. Further chunks are left out. */
const MAX_CHUNKS = 200_000;

export type ChunkSource = Pick<BlobService, 'storedBytes'> & { readonly trees: Pick<BlobService['trees'], 'chunksOf'> };

/** The chunks that only runs of `removable` backups have. `history` is oldest first, and all of it is stored here. */
export async function sharedChunks(
  blobs: ChunkSource,
  history: readonly BackupRecord[],
  removable: readonly BackupRecord[],
  signal: AbortSignal,
): Promise<SharedChunks[]> {
  const runs = new Map<string, { readonly backups: BackupRecord[]; readonly ids: ChunkId[] }>();
  /** Chunks of the present backup that no backup after that position has. */
  const lastIn = new Map<ChunkId, number>();
  /** Chunks that a later backup has added. An earlier one may have had them too. */
  const addedLater = new Set<ChunkId>();
  function closeRun(id: ChunkId, first: number, last: number): void {
    const key = `${first} ${last}`;
    const run = runs.get(key) ?? { backups: history.slice(first, last + 1), ids: [] };
    run.ids.push(id);
    runs.set(key, run);
    lastIn.delete(id);
  }

  for (const [at, backup] of [...history.entries()].reverse()) {
    const next = history[at + 1];
    const previous = history[at - 1];
    if (next === undefined || !removable.includes(backup)) lastIn.clear();
    else
      for await (const ids of blobs.trees.chunksOf(backup.root, signal, next.root))
        for (const id of ids) if (lastIn.size < MAX_CHUNKS && !addedLater.has(id)) lastIn.set(id, at);
    if (previous === undefined) break;
    for await (const ids of blobs.trees.chunksOf(backup.root, signal, previous.root))
      for (const id of ids) {
        const last = lastIn.get(id);
        if (last !== undefined) closeRun(id, at, last);
        if (addedLater.size < MAX_CHUNKS) addedLater.add(id);
      }
  }
  for (const [id, last] of lastIn) closeRun(id, 0, last);

  const shared: SharedChunks[] = [];
  for (const { backups, ids } of runs.values()) shared.push({ backups, bytes: await blobs.storedBytes(ids, signal) });
  return shared;
}
