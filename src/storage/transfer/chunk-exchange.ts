import { encode } from '@ipld/dag-cbor';
import type { ChunkId } from '../../model/backups.ts';
import { unreadableChunk } from '../../model/chunk-id.ts';
import { TaskOrgError, toTaskOrgError } from '../../model/errors.ts';
import { type Frame, frame, splitFrames } from '../../model/framing.ts';
import type { MonoMs, NodeId } from '../../model/ids.ts';
import { LIMITS } from '../../model/limits.ts';
import type { ChunkStore, StoredBytes } from '../../ports/chunk-store.ts';
import type { Clock } from '../../ports/clock.ts';
import type { DataTrees } from '../../ports/data-trees.ts';
import type { ArrivedChunk } from '../../ports/direct-chunks.ts';
import type { ByteStream, StreamServer, Transport } from '../../ports/transport.ts';
import { decodeChunk, writeChunk } from '../../driver/chunk-frames.ts';
import { type Fetched, idsIn, readFetched } from './chunk-messages.ts';
import { type DirectChannel, NO_DIRECT_LINE } from './direct-channel.ts';

// Chunks between peers, in their stored form, so that whoever carries them needs no key. Every transfer is pulled or paced by
// its reader (protocol of `BulkStream`), and asks first what is there already.

export const METHOD_MISSING = 'chunks.missing';
export const METHOD_PUT = 'chunks.put';
export const METHOD_GET = 'chunks.get';
/** 'Fetch these from me.' */
export const METHOD_FETCH = 'chunks.fetch';
export const METHOD_DIRECT = 'chunks.direct';

/** Handed to the store together. */
const BATCH_BYTES = 8 * 1024 * 1024;
/** Chunks in one stream's request, so that all holders share what is missing. */
const IDS_PER_GET = 64;
/** Fewer come sooner over a stream, for which no connection has to be made. */
const MANY_CHUNKS = 16;
/** Read from the store at once, towards a peer. */
const READ_BYTES = 4 * 1024 * 1024;
/** Streams of one transfer at once, over all peers: more gain nothing, as one already fills a link. */
const STREAMS_PER_PEER = 2;
const ASK_TIMEOUT_MS = 10_000;
/** What a peer says it has stays there for so long, so that the snapshot that counts on it can be committed. */
export const PIN_MS = 10 * 60_000;

/**
 * Before a record names holders: where one of them took long (since `begun`), the others may let go again what they said they have.
 * So all are asked once more, until all have answered lately.
 */
export async function askedLately(clock: Clock, begun: MonoMs, askAgain: () => Promise<unknown>): Promise<void> {
  for (let at = begun; clock.mono() - at > PIN_MS / 2; ) {
    at = clock.mono();
    await askAgain();
  }
}

export interface ChunkExchange {
  /**
   * Brings every chunk below `root` to a peer, durably. All are asked for, whatever it held before: what no record names any more may
   * be gone there, and what it says it has it keeps for `PIN_MS`. Returns bytes sent.
   */
  push(root: ChunkId, to: NodeId, signal: AbortSignal): Promise<number>;
  /** Brings every chunk below `root` here, from all of `from` at once. Throws not_found naming how many nobody has. Returns bytes fetched, of which `onBytes` is told as they come. */
  fetch(
    root: ChunkId,
    from: readonly NodeId[],
    signal: AbortSignal,
    onBytes?: (bytes: number) => void,
  ): Promise<number>;
  /** Undefined: not one of its methods. */
  onRequest(method: string, payload: Uint8Array, signal: AbortSignal): Promise<Uint8Array> | undefined;
  readonly onStream: StreamServer;
}

export function createChunkExchange(deps: {
  readonly transport: Pick<Transport, 'request' | 'openStream'>;
  readonly store: Pick<ChunkStore, 'has' | 'accept' | 'flush' | 'raw'>;
  readonly trees: Pick<DataTrees, 'chunksOf' | 'prewarm'>;
  readonly clock: Pick<Clock, 'mono'>;
  readonly direct?: DirectChannel;
}): ChunkExchange {
  const { transport, store, trees, clock, direct = NO_DIRECT_LINE } = deps;

  async function push(root: ChunkId, to: NodeId, signal: AbortSignal): Promise<number> {
    const parts = () => joined(trees.chunksOf(root, signal), LIMITS.chunkIdsPerCall);
    return await bringAll(parts, async (ids) => {
      const answer = await transport.request(to, METHOD_MISSING, encode(ids), { timeoutMs: ASK_TIMEOUT_MS, signal });
      const missing = idsIn(answer);
      const { bytes, left } =
        missing.length >= MANY_CHUNKS ? await haveFetched(missing, to, signal) : { bytes: 0, left: missing };
      return bytes + (left.length > 0 ? await put(left, to, signal) : 0);
    });
  }

  /**
   * Parts in their order; and whenever the first of them may soon be let go again, all that were brought are asked for once more. So
   * a transfer may take days. Returns bytes.
   */
  async function bringAll(
    parts: () => AsyncIterable<readonly ChunkId[]>,
    bring: (ids: readonly ChunkId[]) => Promise<number>,
  ): Promise<number> {
    let bytes = 0;
    let count = 0;
    let askedAt = clock.mono();
    for await (const ids of parts()) {
      bytes += await bring(ids);
      count += 1;
      while (clock.mono() - askedAt > PIN_MS / 2) {
        askedAt = clock.mono();
        let left = count;
        for await (const earlier of parts()) {
          bytes += await bring(earlier);
          if (--left === 0) break;
        }
      }
    }
    return bytes;
  }

  /** The peer fetches them from here, where it can do so directly. `left`: what it has not got. Throws disk_full. */
  async function haveFetched(ids: readonly ChunkId[], to: NodeId, signal: AbortSignal): Promise<Fetched> {
    const nothing = { bytes: 0, left: ids };
    try {
      const stream = await transport.openStream(to, METHOD_FETCH, encode([...ids]), signal);
      await stream.end();
      for await (const { body } of framesIn(stream)) return readFetched(body);
      return nothing;
    } catch (error) {
      signal.throwIfAborted();
      if (toTaskOrgError(error).code === 'disk_full') throw error;
      return nothing; // an older version
    }
  }

  /** One stream; the other end answers with a frame once all of it is durable. */
  async function put(ids: readonly ChunkId[], to: NodeId, signal: AbortSignal): Promise<number> {
    const stream = await transport.openStream(to, METHOD_PUT, new Uint8Array(0), signal);
    let bytes = 0;
    try {
      for await (const { id, stored } of storedForms(ids, signal)) {
        if (stored === undefined) throw new TaskOrgError('not_found', `chunk ${id} of the snapshot is not here`);
        await writeChunk(stream, { id, stored });
        bytes += stored.length;
      }
      await stream.end();
      let confirmed = false;
      for await (const _ of splitFrames(stream.source, { prefixBytes: 0, maxBodyBytes: 0 })) confirmed = true;
      if (confirmed) return bytes;
      throw new TaskOrgError('unreachable', 'the peer did not confirm the chunks', { retryable: true });
    } catch (error) {
      stream.abort(toTaskOrgError(error));
      throw error;
    }
  }

  /** In order; undefined what is not here. */
  async function* storedForms(
    ids: readonly ChunkId[],
    signal: AbortSignal,
  ): AsyncGenerator<{ readonly id: ChunkId; readonly stored: Uint8Array | undefined }> {
    for (let at = 0; at < ids.length; ) {
      const some = ids.slice(at, at + IDS_PER_GET);
      const read = await store.raw(some, READ_BYTES, signal);
      if (read.length === 0) throw new TaskOrgError('internal', 'the chunk store answered with nothing');
      for (const [i, stored] of read.entries()) yield { id: some[i] as ChunkId, stored };
      at += read.length;
    }
  }

  async function missingHere(ids: readonly ChunkId[], signal: AbortSignal): Promise<readonly ChunkId[]> {
    const here = await store.has(ids, PIN_MS, signal);
    return ids.filter((_, i) => here[i] !== true);
  }

  async function fetch(
    root: ChunkId,
    from: readonly NodeId[],
    signal: AbortSignal,
    onBytes: (bytes: number) => void = () => {},
  ): Promise<number> {
    // An index can be read when it is here: level by level.
    async function* parts(): AsyncGenerator<readonly ChunkId[]> {
      for await (const level of trees.chunksOf(root, signal)) yield* slices(level, LIMITS.chunkIdsPerCall);
    }
    let bytes = 0;
    const bring = async (ids: readonly ChunkId[]): Promise<number> => {
      const missing = await missingHere(ids, signal);
      if (missing.length > 0) bytes += await get(missing, from, signal, onBytes).finally(() => store.flush(signal));
      return 0;
    };
    // Reading a damaged index chunk sets it aside, so the next pass fetches it.
    for (const damaged = new Set<string>(); ; )
      try {
        await bringAll(parts, bring);
        return bytes;
      } catch (error) {
        const chunk = unreadableChunk(error);
        if (chunk === undefined || damaged.has(chunk)) throw error;
        damaged.add(chunk);
      }
  }

  /** Every holder works through what is left; what one lacks or fails at is left to the others. */
  async function get(
    ids: readonly ChunkId[],
    from: readonly NodeId[],
    signal: AbortSignal,
    onBytes: (bytes: number) => void,
  ): Promise<number> {
    const wanted = slices(ids, IDS_PER_GET).map((batch) => ({ ids: batch, tried: new Set<NodeId>() }));
    let left = ids.length;
    let bytes = 0;
    let lastError: unknown;
    const work = async (holder: NodeId): Promise<void> => {
      for (;;) {
        const at = wanted.findIndex((batch) => !batch.tried.has(holder));
        if (at < 0 || signal.aborted) return;
        const [batch] = wanted.splice(at, 1) as [(typeof wanted)[number]];
        const missing = new Set(batch.ids);
        try {
          const got = await getFrom(holder, missing, signal);
          bytes += got;
          onBytes(got);
        } catch (error) {
          // Whoever has them: there is no room for them here.
          if (toTaskOrgError(error).code === 'disk_full') throw error;
          lastError = error;
        }
        left -= batch.ids.length - missing.size;
        if (missing.size > 0) wanted.push({ ids: [...missing], tried: batch.tried.add(holder) });
      }
    };
    // Again, since a worker may have ended before another put back what it could not get.
    while (left > 0 && wanted.some((batch) => from.some((holder) => !batch.tried.has(holder)))) {
      await Promise.all(from.flatMap((holder) => Array.from({ length: STREAMS_PER_PEER }, () => work(holder))));
      signal.throwIfAborted();
    }
    if (left > 0) throw notFound(left, from.length, lastError);
    return bytes;
  }

  /** Removes from `missing` what came. It is on disk after the next flush. */
  async function getFrom(holder: NodeId, missing: Set<ChunkId>, signal: AbortSignal): Promise<number> {
    const { bytes, isAll } =
      missing.size >= MANY_CHUNKS ? await getDirectly(holder, missing, signal) : { bytes: 0, isAll: false };
    if (isAll) return bytes;
    const stream = await transport.openStream(holder, METHOD_GET, encode([...missing]), signal);
    await stream.end();
    return bytes + (await storeChunks(store, framesIn(stream), (id) => missing.delete(id), signal));
  }

  /** `isAll`: what is still missing the holder lacks. */
  async function getDirectly(
    holder: NodeId,
    missing: Set<ChunkId>,
    signal: AbortSignal,
  ): Promise<{ readonly bytes: number; readonly isAll: boolean }> {
    let bytes = 0;
    const onArrived = (chunks: readonly ArrivedChunk[]): void => {
      for (const { id, storedBytes } of chunks) {
        missing.delete(id);
        bytes += storedBytes;
      }
    };
    const isAll = await direct.fetch([...missing], holder, PIN_MS, onArrived, signal);
    return { bytes, isAll };
  }

  async function serveFetch(from: NodeId, payload: Uint8Array, stream: ByteStream, signal: AbortSignal): Promise<void> {
    try {
      const missing = new Set(idsIn(payload));
      const { bytes } = await getDirectly(from, missing, signal);
      await store.flush(signal);
      await stream.write(frame(encode({ bytes, left: [...missing] })));
      await stream.end();
      trees.prewarm().catch(() => {}); // as below
    } catch (error) {
      stream.abort(toTaskOrgError(error));
    }
  }

  async function servePut(stream: ByteStream, signal: AbortSignal): Promise<void> {
    try {
      // Leaving the stream's own iterator early would abort it with a generic error, before the sender hears the real one.
      const chunks = stream.source[Symbol.asyncIterator]();
      const source = { [Symbol.asyncIterator]: () => ({ next: () => chunks.next() }) };
      await takeChunks(store, framesIn({ source }), signal);
      await stream.write(frame(new Uint8Array(0)));
      await stream.end();
      // Whoever has the data is the first choice for the copy, should its machine die.
      trees.prewarm().catch(() => {}); // whatever hinders them is said when they are needed
    } catch (error) {
      stream.abort(toTaskOrgError(error));
    }
  }

  async function serveGet(payload: Uint8Array, stream: ByteStream, signal: AbortSignal): Promise<void> {
    try {
      for await (const { id, stored } of storedForms(idsIn(payload), signal))
        if (stored !== undefined) await writeChunk(stream, { id, stored });
      await stream.end();
    } catch (error) {
      stream.abort(toTaskOrgError(error));
    }
  }

  return {
    push,
    fetch,
    onRequest: (method, payload, signal) =>
      method === METHOD_MISSING
        ? missingHere(idsIn(payload), signal).then((ids) => encode([...ids]))
        : direct.onRequest(method, signal),
    onStream: (from, method, payload, stream, signal) => {
      if (method === METHOD_PUT) return servePut(stream, signal);
      if (method === METHOD_GET) return serveGet(payload, stream, signal);
      return method === METHOD_FETCH ? serveFetch(from, payload, stream, signal) : undefined;
    },
  };
}

/** `lastError`: what hindered those that may have them. */
function notFound(chunks: number, machines: number, lastError: unknown): TaskOrgError {
  const why = lastError === undefined ? '' : `: ${toTaskOrgError(lastError).message}`;
  const message =
    machines === 0
      ? 'no machine that holds this backup can be reached'
      : `${chunks} chunks could be had from none of the ${machines} machines asked${why}`;
  return new TaskOrgError('not_found', message, {
    retryable: true,
    cause: lastError,
    hint: 'start a machine that held this backup, or restore an older one: task-org backup ls',
  });
}

const framesIn = ({ source }: Pick<ByteStream, 'source'>): AsyncIterable<Frame> =>
  splitFrames(source, { prefixBytes: 0, maxBodyBytes: LIMITS.rpcFrameBytes });

/** Stores chunks, a frame each (`encodeChunk`); they are on disk when it resolves. Returns their bytes. */
export async function takeChunks(
  store: Pick<ChunkStore, 'accept' | 'flush'>,
  frames: AsyncIterable<Frame>,
  signal: AbortSignal,
): Promise<number> {
  const bytes = await storeChunks(store, frames, () => {}, signal);
  await store.flush(signal);
  return bytes;
}

/** The same, and on disk only after the next flush. */
async function storeChunks(
  store: Pick<ChunkStore, 'accept'>,
  frames: AsyncIterable<Frame>,
  onStored: (id: ChunkId) => void,
  signal: AbortSignal,
): Promise<number> {
  let batch: StoredBytes[] = [];
  let size = 0;
  let bytes = 0;
  const handOver = async (): Promise<void> => {
    if (batch.length === 0) return;
    await store.accept(batch, PIN_MS, signal, true);
    for (const { id } of batch) onStored(id);
    batch = [];
    size = 0;
  };
  for await (const { body } of frames) {
    const chunk = decodeChunk(body);
    batch.push(chunk);
    size += chunk.stored.length;
    bytes += chunk.stored.length;
    if (size >= BATCH_BYTES) await handOver();
  }
  await handOver();
  return bytes;
}

/** The same items in as few parts of `size` at most as can be: each costs a question, and a write to the disk that answers. */
async function* joined<T>(
  parts: AsyncIterable<readonly T[]>,
  size: number,
): AsyncGenerator<readonly T[], void, undefined> {
  let waiting: T[] = [];
  for await (const part of parts) {
    waiting.push(...part);
    for (; waiting.length >= size; waiting = waiting.slice(size)) yield waiting.slice(0, size);
  }
  if (waiting.length > 0) yield waiting;
}

export function slices<T>(all: readonly T[], size: number): readonly (readonly T[])[] {
  const parts: T[][] = [];
  for (let i = 0; i < all.length; i += size) parts.push(all.slice(i, i + size));
  return parts;
}
