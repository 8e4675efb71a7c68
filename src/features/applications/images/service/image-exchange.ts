import { encode } from '@ipld/dag-cbor';
import { Type } from 'typebox';
import type { ChunkId } from '#model/backups.ts';
import { readMessage } from '#model/cbor.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { type Frame, frame, splitFrames } from '#model/framing.ts';
import { GrowingList } from '#model/growing-list.ts';
import { type NodeId, nodeId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { checker } from '#model/record-schemas.ts';
import { setNewest } from '#model/set-newest.ts';
import type { Clock } from '#ports/clock.ts';
import type { StoredBytes } from '#ports/chunk-store.ts';
import type { ArrivedChunk } from '#ports/direct-chunks.ts';
import { blocksIn, type ImageStore, type ImageOutline, type LayerOutline, type PackedImage } from '#ports/images.ts';
import type { Log } from '#ports/log.ts';
import type { ByteStream, StreamServer, Transport } from '#ports/transport.ts';
import type { FastConnections } from '#services/fast/fast-connections.ts';
import { slices } from '#storage/transfer/chunk-exchange.ts';
import { framesIn, writeStored } from '#storage/transfer/chunk-streams.ts';
import { decodeChunk } from '#driver/chunk-frames.ts';
import { idsIn } from '#storage/transfer/chunk-messages.ts';
import { createDirectChannel } from '#storage/transfer/direct-channel.ts';

// The peer protocol for images. One holder exports the image from its engine and describes it. The blocks are then
// fetched from any peer that has them.

export const METHOD_DESCRIBE = 'image.describe';
const METHOD_FIND = 'image.find';
export const METHOD_BLOCKS = 'image.blocks';
export const METHOD_DIRECT = 'image.direct';

/** How long blocks stay cached after their last use, so that other machines that need the same image find them. */
export const KEEP_BLOCKS_MS = 10 * 60_000;
/** Limits the peers remembered per image as extra sources, and the number of images they are remembered for. */
const MAX_SOURCES = 16;
const FIND_TIMEOUT_MS = 2_000;
/** After this time a stream of blocks is aborted, and the blocks are requested elsewhere. */
const BLOCKS_TIMEOUT_MS = 60_000;
/** A block is 1 MiB, so this allows an image of 1 TiB. */
const MAX_BLOCKS = 1024 * 1024;

const Digest = Type.String({ pattern: '^sha256:[0-9a-f]{64}$' });
const HeadMessage = Type.Object({
  config: Type.Unsafe<Uint8Array>(Type.Any()),
  layers: Type.Array(
    Type.Object({
      diffId: Digest,
      sizeBytes: Type.Integer({ minimum: 0 }),
      blocks: Type.Integer({ minimum: 0, maximum: MAX_BLOCKS }),
    }),
    { maxItems: 1024 },
  ),
  manifest: Type.Optional(Type.Unsafe<Uint8Array>(Type.Any())),
  others: Type.Array(Type.String({ maxLength: 128 }), { maxItems: MAX_SOURCES }),
});
const Head = checker(HeadMessage);
export const Wanted = checker(Type.Object({ image: Type.String({ minLength: 1, maxLength: 512 }) }));

/** An image whose block ids arrive incrementally, lowest layer first. */
export interface StreamingImage {
  readonly image: ImageOutline;
  readonly blocks: GrowingList<ChunkId>;
}

export interface CountedLayer extends LayerOutline {
  readonly blockCount: number;
}

interface CountedImage extends ImageOutline {
  readonly layers: readonly CountedLayer[];
}

export interface DescribedImage extends StreamingImage {
  readonly image: CountedImage;
  /** Peers that recently requested the image, and so may have some of its blocks. */
  readonly others: readonly NodeId[];
}

export interface ImageExchange {
  /** Asks whether the peer has the image; its gossiped facts lag by seconds. False on a timeout or any other error. */
  hasImage(reference: string, at: NodeId, signal: AbortSignal): Promise<boolean>;
  /** Resolves once the layers are known. Block ids continue to arrive until the list is complete or `signal` aborts. */
  describe(reference: string, by: NodeId, signal: AbortSignal): Promise<DescribedImage>;
  /** Fetches those `blocks` (at most LIMITS.chunkIdsPerCall) that the peer has. Calls `onBlock` for each. */
  take(blocks: readonly ChunkId[], from: NodeId, onBlock: (id: ChunkId) => void, signal: AbortSignal): Promise<void>;
  onRequest(method: string, payload: Uint8Array, signal: AbortSignal): Promise<Uint8Array> | undefined;
  readonly onStream: StreamServer;
}

export function createImageExchange(deps: {
  readonly transport: Transport;
  readonly fast: Pick<FastConnections, 'connect' | 'expect'>;
  readonly imageStore: ImageStore;
  readonly clock: Clock;
  readonly log?: Log;
  /** Exports a local image. Every block listed so far is in the store. Throws image_missing. */
  readonly packed: (reference: string, signal: AbortSignal) => Promise<StreamingImage>;
  /** Keeps the block cache from being cleared while `work` runs. */
  readonly using: <T>(work: () => Promise<T>) => Promise<T>;
}): ImageExchange {
  const { transport, imageStore, clock } = deps;
  const direct = createDirectChannel({ ...deps, chunks: imageStore, method: METHOD_DIRECT });
  /** For each image reference, the peers that requested it and when, newest last. */
  const requesters = new Map<string, Map<NodeId, number>>();

  function noteRequester(from: NodeId, reference: string): void {
    const known = requesters.get(reference) ?? new Map();
    setNewest(requesters, reference, known, MAX_SOURCES);
    setNewest(known, from, clock.mono(), MAX_SOURCES);
  }

  async function serveDescription(from: NodeId, payload: Uint8Array, stream: ByteStream, signal: AbortSignal) {
    const { image: reference } = readMessage(payload, Wanted, 'an image wanted');
    // Recorded before the export, so that peers that ask during the export all learn of each other.
    noteRequester(from, reference);
    const { image, blocks } = await deps.packed(reference, signal);
    const since = clock.mono() - KEEP_BLOCKS_MS;
    const others = [...(requesters.get(reference) ?? [])].flatMap(([id, at]) =>
      id !== from && at > since ? [id] : [],
    );
    const layers = image.layers.map(({ diffId, sizeBytes }) => ({ diffId, sizeBytes, blocks: blocksIn(sizeBytes) }));
    const { config, manifest } = image;
    const head = { config, layers, others, ...(manifest && { manifest }) };
    await stream.write(frame(encode(head)));
    for await (const known of blocks.from(0, signal))
      for (const ids of slices(known, LIMITS.chunkIdsPerCall)) await stream.write(frame(encode(ids)));
  }

  return {
    hasImage: async (reference, at, signal) => {
      const options = { timeoutMs: FIND_TIMEOUT_MS, signal };
      const answer = await transport
        .request(at, METHOD_FIND, encode({ image: reference }), options)
        .catch(() => undefined);
      return answer?.[0] === 1;
    },
    describe: (reference, by, signal) => describeImage(transport, reference, by, signal),
    take: async (blocks, from, onBlock, signal) => {
      const limited = AbortSignal.any([signal, AbortSignal.timeout(BLOCKS_TIMEOUT_MS)]);
      const wanted = new Set(blocks);
      const onArrived = (arrived: readonly ArrivedChunk[]): void => {
        for (const { id } of arrived) if (wanted.delete(id)) onBlock(id);
      };
      if (await direct.fetch(blocks, from, KEEP_BLOCKS_MS, onArrived, limited)) return;
      const stream = await transport.openStream(from, METHOD_BLOCKS, encode([...wanted]), limited);
      await stream.end();
      let batch: StoredBytes[] = [];
      const store = async (): Promise<void> => {
        await imageStore.accept(batch, limited);
        for (const { id } of batch) onBlock(id);
        batch = [];
      };
      for await (const { body } of framesIn(stream)) {
        const block = decodeChunk(body);
        if (!wanted.delete(block.id))
          throw new TaskOrgError('invalid_input', 'received a block that was not requested');
        batch.push(block);
        if (batch.length >= 4) await store();
      }
      if (batch.length > 0) await store();
    },
    onRequest: (method, payload, signal) => {
      if (method === METHOD_FIND) {
        const { image } = readMessage(payload, Wanted, 'an image looked for');
        return imageStore.find(image, signal).then((id) => Uint8Array.of(id === undefined ? 0 : 1));
      }
      return direct.onRequest(method, signal);
    },
    onStream: (from, method, payload, stream, signal) => {
      const serve = (work: () => Promise<void>): Promise<void> =>
        deps
          .using(work)
          .then(() => stream.end())
          .catch((error: unknown) => stream.abort(toTaskOrgError(error)));
      if (method === METHOD_DESCRIBE) return serve(() => serveDescription(from, payload, stream, signal));
      if (method !== METHOD_BLOCKS) return undefined;
      return serve(async () => writeStored(imageStore, idsIn(payload), stream, signal));
    },
  };
}

export async function describeImage(
  transport: Pick<Transport, 'openStream'>,
  reference: string,
  by: NodeId,
  signal: AbortSignal,
): Promise<DescribedImage> {
  const stream = await transport.openStream(by, METHOD_DESCRIBE, encode({ image: reference }), signal);
  await stream.end();
  const frames = splitFrames(stream.source, { prefixBytes: 0, maxBodyBytes: 8 * LIMITS.rpcFrameBytes });
  const broken = (): TaskOrgError =>
    new TaskOrgError('unreachable', `the peer did not describe ${reference}`, { retryable: true });
  const headIn = ({ done, value }: IteratorResult<Frame>) => {
    if (done) throw broken();
    const head = readMessage(value.body, Head, 'the description of an image');
    const total = head.layers.reduce((sum, { blocks }) => sum + blocks, 0);
    const { config, manifest = config } = head;
    if (!(config instanceof Uint8Array && manifest instanceof Uint8Array) || total > MAX_BLOCKS) throw broken();
    return { ...head, total };
  };
  const { config, manifest, layers, others, total } = await frames
    .next()
    .then(headIn)
    .catch((error: unknown) => {
      stream.abort(toTaskOrgError(error));
      throw error;
    });
  const blocks = new GrowingList<ChunkId>();
  const follow = async (): Promise<void> => {
    for await (const { body } of frames) {
      blocks.add(idsIn(body));
      if (blocks.items.length > total) break;
    }
    if (blocks.items.length !== total) throw broken();
  };
  follow().then(
    () => blocks.end(),
    (error: unknown) => blocks.end(error),
  );
  const counted = layers.map(({ blocks: blockCount, ...layer }) => ({ ...layer, blockCount }));
  return { image: { config, manifest, layers: counted }, blocks, others: others.map(nodeId) };
}

export async function wholeImage({ image, blocks }: DescribedImage, signal: AbortSignal): Promise<PackedImage> {
  for await (const _ of blocks.from(0, signal));
  let at = 0;
  const layers = image.layers.map(({ blockCount: count, ...layer }) => ({
    ...layer,
    blocks: blocks.items.slice(at, (at += count)),
  }));
  return { ...image, layers };
}
