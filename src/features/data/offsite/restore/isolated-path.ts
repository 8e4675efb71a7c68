import { hash } from 'node:crypto';
import type { ApiClient } from '#client/api-client.ts';
import type { ChunkId } from '#model/backups.ts';
import { chunkIdOf } from '#model/chunk-id.ts';
import type { StoredBytes } from '#ports/chunk-store.ts';
import { Sealing } from '#storage/chunks/sealing.ts';
import { type Extraction, extractIndex, type Store } from '#storage/paths/graft.ts';
import { showProgress } from '#terminal/progress.ts';
import {
  type ExportedData,
  missingOnPeer,
  readOrExplain,
  type Source,
  sendChunks,
} from '#features/data/export/client.ts';
import { treeOf } from './definitions.ts';

/** Sends the peer a snapshot of only one path, and returns its root there. Chunks that the peer has are not downloaded. */
export async function sendPath(
  client: ApiClient,
  source: Source,
  data: ExportedData,
  extraction: Extraction,
): Promise<string> {
  const { dataKeys } = source.manifest;
  const [tree, sealing] = [treeOf(source, data), new Sealing(dataKeys)];
  const [index, content] = [new Map<ChunkId, Uint8Array>(), new Set<ChunkId>()];
  const memory: Store = {
    store: (plain) => {
      const stored = sealing.seal(plain);
      const id = chunkIdOf(hash('sha256', stored, 'buffer'));
      index.set(id, stored);
      return { id };
    },
    load: (id) => sealing.open(index.get(id) as Uint8Array),
    flush: () => {},
  };
  const root = await extractIndex(memory, tree, extraction, async (ids) => {
    for (const id of ids) content.add(id);
    return ids;
  });
  async function* chunks(): AsyncGenerator<StoredBytes> {
    const missing = await missingOnPeer(client, [...content]);
    yield* readOrExplain(source, data.root, missing);
    for (const [id, stored] of index) yield { id, stored };
  }
  const progress = showProgress(process.stderr.isTTY !== true || content.size === 0);
  progress.step('downloading');
  let bytes = 0;
  const moved = (more: number): void => progress.moved((bytes += more));
  const sent = sendChunks<{ root: string }>(client, '/v1/import/snapshots', { dataKeys, root }, chunks(), moved);
  return (await sent.finally(progress.end)).root;
}
