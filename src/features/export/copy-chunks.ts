import { createHash } from 'node:crypto';
import { chunksOf } from '../../storage/snapshots/reading.ts';
import { layoutOf } from '../../storage/chunks/layout.ts';
import { openChunkFiles } from '../../storage/chunks/chunk-files.ts';
import { DigestSet } from '../../storage/chunks/digest-set.ts';
import { sweep } from '../../storage/chunks/sweep.ts';
import type { ApiClient } from '../../client/api-client.ts';
import { createChunkExchange, framesIn, slices, takeChunks } from '../../storage/transfer/chunk-exchange.ts';
import { describeImage, METHOD_BLOCKS, wholeImage } from '../images/client.ts';
import { encodeCbor } from '../../model/cbor.ts';
import type { ChunkId } from '../../model/backups.ts';
import { chunkDigest, chunkIdOf } from '../../model/chunk-id.ts';
import { TaskOrgError, toTaskOrgError } from '../../model/errors.ts';
import { monoMs, nodeId } from '../../model/ids.ts';
import type { StoredBytes } from '../../ports/chunk-store.ts';
import type { PackedImage } from '../../ports/images.ts';
import type { Transport } from '../../ports/transport.ts';
import { chunksIn, listsIn, readList, removeList, writeList } from './export-dir.ts';

// Copies chunks into an export directory. To the cluster the client is one more machine that fetches a backup or an
// image: it sends the same requests, relayed by its peer, and verifies the chunks in the same way. No worker thread is
// used, because the client has nothing else to do.

const streamsOver = (client: ApiClient): Pick<Transport, 'openStream' | 'request'> => {
  const refuseToServe = (): Promise<never> =>
    Promise.reject(new TaskOrgError('internal', 'an export does not serve chunks'));
  return {
    openStream: async (to, method, payload) => {
      const body = JSON.stringify({ method, payload: Buffer.from(payload).toString('base64url') });
      const headers = { 'content-type': 'application/json' };
      const response = await client.stream('POST', `/v1/nodes/${encodeURIComponent(to)}/stream`, headers, body);
      return {
        source: response,
        write: refuseToServe,
        end: async () => {},
        abort: (error) => void response.destroy(error),
      };
    },
    request: refuseToServe,
  };
};

/** Blocks per request, 1 MiB each. */
const BLOCKS_AT_ONCE = 32;
/** The most that an interruption loses. Flushing many files at once costs little more than flushing a few. */
const FLUSH_BYTES = 256 * 1024 * 1024;

export interface ChunkCopier {
  /** Whether this chunk list exists, which means that all of its chunks do. */
  has(list: ChunkId): Promise<boolean>;
  /** Copies all chunks of a snapshot and flushes them. Throws not_found if no machine has one of them. */
  snapshot(root: ChunkId, holders: readonly string[]): Promise<void>;
  /** Copies an image from the first machine that can supply it. `whole` is the id of its chunk list. */
  image(name: string, nodes: readonly string[]): Promise<PackedImage & { readonly whole: ChunkId }>;
  /** Deletes all other lists, and the chunks that none of these lists contains. */
  keepOnly(lists: ReadonlySet<ChunkId>): Promise<void>;
  /** Bytes copied so far, in stored form. */
  readonly copiedBytes: number;
  close(): void;
}

export function openCopier(
  client: ApiClient,
  dir: string,
  dataKeys: readonly Uint8Array[],
  onBytes: (copied: number) => void,
): ChunkCopier {
  // No quota or reserve: the export may fill its disk.
  const files = openChunkFiles({
    dir: chunksIn(dir),
    dataKeys,
    quotaBytes: Number.MAX_SAFE_INTEGER,
    ballastBytes: 0,
  });
  let copiedBytes = 0;
  let flushedAt = 0;
  const flush = (): void => {
    files.flush();
    flushedAt = copiedBytes;
  };
  const broken = new AbortController();
  const store = {
    has: async (ids: readonly ChunkId[]) => ids.map((id) => files.has(id)),
    accept: async (chunks: readonly StoredBytes[]) => {
      try {
        for (const { id, stored } of chunks) files.accept(id, stored);
        copiedBytes += chunks.reduce((sum, { stored }) => sum + stored.length, 0);
        if (copiedBytes - flushedAt > FLUSH_BYTES) flush();
      } catch (error) {
        // A local disk error is not the sender's fault, so abort instead of trying another machine.
        if (toTaskOrgError(error).code !== 'invalid_input') broken.abort(error);
        throw error;
      }
      onBytes(copiedBytes);
    },
    flush: async () => {}, // `accept` and `snapshot` do the flushing.
    raw: async (ids: readonly ChunkId[]) => ids.map((id) => files.raw(id)),
  };
  const transport = streamsOver(client);
  const trees = {
    chunksOf: async function* (root: ChunkId) {
      yield* chunksOf(files, root);
    },
    prewarm: async () => {},
  };
  const exchange = createChunkExchange({ transport, store, trees, clock: { mono: () => monoMs(performance.now()) } });

  async function fetchBlocks(from: string, ids: readonly ChunkId[]): Promise<void> {
    for (const some of slices(
      ids.filter((id) => !files.has(id)),
      BLOCKS_AT_ONCE,
    )) {
      const { source } = await transport.openStream(nodeId(from), METHOD_BLOCKS, encodeCbor(some), broken.signal);
      await takeChunks(store, framesIn({ source }), broken.signal);
    }
    if (!ids.every((id) => files.has(id)))
      throw new TaskOrgError('unreachable', `${from} sent only part of the image`, { retryable: true });
  }

  return {
    has: async (list) => (await readList(dir, list)) !== undefined,
    snapshot: async (root, holders) => {
      if ((await readList(dir, root)) !== undefined) return;
      await exchange.fetch(root, holders.map(nodeId), broken.signal);
      flush();
      await writeList(dir, root, [...chunksOf(files, root)].flat());
    },
    image: async (name, nodes) => {
      let failure: unknown = new TaskOrgError('image_missing', `no machine in reach has the image ${name}`);
      for (const node of nodes) {
        try {
          const described = await describeImage(transport, name, nodeId(node), broken.signal);
          const image = await wholeImage(described, broken.signal);
          const blocks = [...new Set(image.layers.flatMap((layer) => layer.blocks))];
          await fetchBlocks(node, blocks);
          flush();
          const digest = createHash('sha256');
          for (const id of blocks) digest.update(chunkDigest(id));
          const whole = chunkIdOf(digest.digest());
          await writeList(dir, whole, blocks);
          return { ...image, whole };
        } catch (error) {
          broken.signal.throwIfAborted();
          failure = error;
        }
      }
      throw failure;
    },
    keepOnly: async (lists) => {
      const live = new DigestSet();
      for (const id of lists) {
        const chunks = await readList(dir, id);
        // The list is damaged or failed verification. Its chunks may be the only copies, so delete nothing at all.
        if (chunks === undefined) return;
        for (const chunk of chunks) live.add(chunkDigest(chunk));
      }
      for (const id of await listsIn(dir)) if (!lists.has(id)) await removeList(dir, id);
      const rules = { isKept: (digest: Uint8Array) => live.has(digest), beforeMs: Number.MAX_SAFE_INTEGER };
      for (const _ of sweep(layoutOf(chunksIn(dir)), rules));
    },
    get copiedBytes() {
      return copiedBytes;
    },
    close: () => files.close(),
  };
}
