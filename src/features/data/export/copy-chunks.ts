import { createHash, hash } from 'node:crypto';
import type { ApiClient } from '#client/api-client.ts';
import type { ChunkId } from '#model/backups.ts';
import { encodeCbor } from '#model/cbor.ts';
import { chunkDigest, chunkIdOf } from '#model/chunk-id.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { nodeId } from '#model/ids.ts';
import { free, freeAnySize } from '#storage/chunks/free.ts';
import { Sealing } from '#storage/chunks/sealing.ts';
import { decodeIndex, idsOf } from '#storage/snapshots/snapshot-format.ts';
import { describeImage, wholeImage } from '#features/applications/images/client.ts';
import { type ChunkReader, openChunkReader, relayOf } from './chunk-reader.ts';
import { IdList } from './id-list.ts';
import { METHOD_LIVE, readLiveSnapshot, type Taken } from './live-stream.ts';
import type { ExportedImage } from './manifest.ts';
import type { RepositoryWriter } from './repository/types.ts';

// Copies snapshots and images from the cluster to a repository. What the cluster cannot supply is an expected outcome, and is
// returned. An error of the repository is thrown.

interface Unavailable {
  readonly reason: string;
}

export interface ChunkCopier {
  /** Whether the repository has this chunk list and all of its chunks. */
  has(list: ChunkId): Promise<boolean>;
  snapshot(root: ChunkId, holders: readonly string[]): Promise<Unavailable | undefined>;
  /** Has the machine that runs a slot take a snapshot, and copies it. `previous` is an earlier one, which spares it reading. */
  live(set: string, node: string, previous: ChunkId | undefined): Promise<Taken | Unavailable>;
  /** Copies an image from the first machine that can supply it. */
  image(name: string, nodes: readonly string[]): Promise<Omit<ExportedImage, 'name' | 'id'> | Unavailable>;
  close(): void;
}

export interface CopierOptions {
  /** Names the repository. */
  readonly receiver: string;
  readonly dataKeys: readonly Uint8Array[];
  readonly dataDir: string | undefined;
  readonly signal: AbortSignal | undefined;
  /** Called after each chunk, with an estimate of what remains of its snapshot or image. */
  onChunk(remainingBytes: number): void;
}

export function openCopier(client: ApiClient, writer: RepositoryWriter, options: CopierOptions): ChunkCopier {
  const ended = new AbortController();
  const signal = AbortSignal.any([ended.signal, ...(options.signal ? [options.signal] : [])]);
  const data = openChunkReader(client, 'data', { dataDir: options.dataDir, signal });
  const blocks = openChunkReader(client, 'images', { dataDir: options.dataDir, signal });
  const sealing = new Sealing(options.dataKeys);
  const complete = new Set<ChunkId>();

  /** Aborts the copier, so that the repository's error is not taken for a holder's. */
  const writing = (work: Promise<void>): Promise<void> =>
    work.catch((error: unknown) => {
      ended.abort(error);
      throw error;
    });

  async function has(list: ChunkId): Promise<boolean> {
    if (!complete.has(list) && (await writer.hasList(list))) complete.add(list);
    return complete.has(list);
  }

  /** Copies the index and returns the ids of all chunks. Depth first, so that it holds a few index chunks per level. */
  async function copyIndex(root: ChunkId, holders: readonly string[]): Promise<IdList> {
    const all = new IdList();
    const visited = new Set<ChunkId>();
    async function visit(ids: readonly ChunkId[], onPlain: (plain: Uint8Array, id: ChunkId) => Promise<void>) {
      const fresh = ids.filter((id) => !visited.has(id) && visited.add(id));
      for await (const chunk of data.read(fresh, holders)) {
        const plain = sealing.open(chunk.stored);
        all.add(chunkDigest(chunk.id));
        await writing(writer.add(chunk));
        await onPlain(plain, chunk.id);
        free(plain);
        freeAnySize(chunk.stored);
      }
    }
    const visitLevel = (below: readonly Uint8Array[], level: number): Promise<void> =>
      visit(idsOf(below), async (plain, id) => {
        if (level > 0) await visitLevel(decodeIndex('branch', plain, id).below, level - 1);
        else for (const content of decodeIndex('leaf', plain, id).chunks) all.add(content);
      });
    await visit([root], async (plain) => {
      for (const { below, level } of decodeIndex('root', plain, root).parts) await visitLevel(below, level);
    });
    return all;
  }

  async function copyList(list: ChunkId, ids: Iterable<ChunkId>, from: ChunkReader, holders: readonly string[]) {
    const missing = new IdList();
    for (const id of ids) if (!writer.has(id)) missing.add(chunkDigest(id));
    let [count, bytes] = [0, 0];
    for await (const chunk of from.read(missing, holders)) {
      count += 1;
      bytes += chunk.stored.length;
      await writing(writer.add(chunk));
      freeAnySize(chunk.stored);
      options.onChunk(Math.round(((missing.size - count) * bytes) / count));
    }
    await writing(writer.addList(list, ids));
    complete.add(list);
  }

  async function copyImage(name: string, node: string) {
    const described = await describeImage(relayOf(client), name, nodeId(node), signal);
    const { config, manifest, layers } = await wholeImage(described, signal);
    const ids = [...new Set(layers.flatMap((layer) => layer.blocks))];
    const digest = createHash('sha256');
    for (const id of ids) digest.update(chunkDigest(id));
    const whole = chunkIdOf(digest.digest());
    await copyList(whole, ids, blocks, [node]);
    return {
      whole,
      config,
      ...(manifest && { manifest }),
      layers: layers.map((layer) => ({ diffId: layer.diffId, sizeBytes: layer.sizeBytes, blocks: [...layer.blocks] })),
    };
  }

  async function snapshot(root: ChunkId, holders: readonly string[]): Promise<Unavailable | undefined> {
    if (await has(root)) return undefined;
    try {
      await copyList(root, await copyIndex(root, holders), data, holders);
      return undefined;
    } catch (error) {
      signal.throwIfAborted();
      if (!(error instanceof TaskOrgError) || error.code !== 'not_found') throw error;
      return { reason: error.message };
    }
  }

  async function live(set: string, node: string, previous: ChunkId | null): Promise<Taken | Unavailable> {
    let taken: Taken;
    try {
      const request = encodeCbor({ set, receiver: options.receiver, previous });
      const stream = await relayOf(client).openStream(nodeId(node), METHOD_LIVE, request, signal);
      taken = await readLiveSnapshot(stream, async (chunk) => {
        if (chunk && hash('sha256', chunk.stored, 'buffer').equals(chunkDigest(chunk.id)))
          await writing(writer.add(chunk));
        options.onChunk(0);
      });
    } catch (error) {
      signal.throwIfAborted();
      return {
        reason: error instanceof TaskOrgError ? error.message : `the stream from its machine broke off: ${error}`,
      };
    }
    // The machine only assumes what the repository has. The walk of the index proves that every chunk is there.
    const unavailable = await snapshot(taken.root, [node]);
    return unavailable === undefined ? taken : previous === null ? unavailable : await live(set, node, null);
  }

  return {
    has,
    snapshot,
    live: async (set, node, previous) => await live(set, node, previous && (await has(previous)) ? previous : null),
    image: async (name, nodes) => {
      let reason = `no machine in reach has the image ${name}`;
      // A machine drops its cached blocks after ten minutes, so a slow upload asks again for as long as it makes progress.
      for (const node of nodes)
        for (let before = -1; before < writer.addedBytes;)
          try {
            before = writer.addedBytes;
            return await copyImage(name, node);
          } catch (error) {
            signal.throwIfAborted();
            reason = toTaskOrgError(error).message;
          }
      return { reason };
    },
    close: () => {
      ended.abort();
      data.close();
      blocks.close();
    },
  };
}
