import { encode } from '@ipld/dag-cbor';
import { noteProgress } from '#adapters/worker/stall-timeout.ts';
import type { ChunkId } from '#model/backups.ts';
import { unreadableChunk } from '#model/chunk-id.ts';
import { hasCode, TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { frame, splitFrames } from '#model/framing.ts';
import type { NodeId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import type { ChunkStore, Ids, StoredForms } from '#ports/chunk-store.ts';
import type { Clock } from '#ports/clock.ts';
import type { DataTrees } from '#ports/data-trees.ts';
import type { ArrivedChunk } from '#ports/direct-chunks.ts';
import type { ByteStream, StreamServer, Transport } from '#ports/transport.ts';
import { decodeChunk, writeChunk } from '#driver/chunk-frames.ts';
import {
  type Fetched,
  idsIn,
  type Leased,
  type LeaseRequest,
  readFetched,
  readLeased,
  readLeaseRequest,
} from './chunk-messages.ts';
import {
  framesIn,
  IDS_PER_GET,
  PIN_MS,
  type RawChunks,
  readStored,
  storeChunks,
  takeChunks,
  writeStored,
} from './chunk-streams.ts';
import type { DirectChannel } from './direct-channel.ts';

// Transfers chunks between peers in their stored form, so a peer that relays them needs no key. A transfer first asks which chunks
// the receiver lacks, and the receiver sets its pace (the `BulkStream` protocol).

const METHOD_MISSING = 'chunks.missing';
/** Like `chunks.missing`, but pins nothing. */
const METHOD_MISSING_LEASED = 'chunks.missing-leased';
const METHOD_LEASE = 'chunks.lease';
export const METHOD_PUT = 'chunks.put';
export const METHOD_GET = 'chunks.get';
/** Asks the peer to fetch the listed chunks from the caller over a direct connection. */
export const METHOD_FETCH = 'chunks.fetch';
export const METHOD_DIRECT = 'chunks.direct';

/** A large snapshot is mostly not in the receiver's cache, and a hard disk must find these within `ASK_TIMEOUT_MS`. */
const IDS_PER_LEASED_CALL = 256;
/** Fewer chunks arrive sooner over a stream, which needs no new connection. */
const MIN_DIRECT_CHUNKS = 16;
/** More concurrent streams gain nothing, because one already fills a link. */
const STREAMS_PER_PEER = 2;
const ASK_TIMEOUT_MS = 10_000;
/** The peer may have to measure its store first. */
const LEASE_TIMEOUT_MS = 60_000;
/** The sender sees nothing of a direct transfer, so it asks this often whether more chunks have arrived. */
const PROGRESS_MS = 30_000;
const READ_TIMEOUT_MS = 60_000;

/** The root of a snapshot, which stands for every chunk below it, or an explicit list of chunks. */
export type Content = ChunkId | readonly ChunkId[];

type ServeLease = (request: LeaseRequest, signal: AbortSignal) => Promise<Leased>;

export interface TransferOptions {
  /** For a snapshot: omits the chunks that it shares with this one, which the receiver is known to have. */
  readonly than?: ChunkId | undefined;
  /** A lease or a record protects the content at the receiver, so the chunks that it has already are not pinned. */
  readonly isLeased?: boolean;
  readonly onBytes?: ((bytes: number) => void) | undefined;
}

interface PushOptions extends TransferOptions {
  /** Replaces the local store. */
  readonly source?: RawChunks;
  /** Machines from which the chunks that are not here are passed on. */
  readonly others?: readonly NodeId[];
}

export interface ChunkExchange {
  /**
   * Stores the content durably on a peer, which keeps it for `PIN_MS`. Returns the bytes sent. The peer is asked about every chunk,
   * whatever it held earlier, because it may have collected those that no record names.
   */
  push(content: Content, to: NodeId, signal: AbortSignal, options?: PushOptions): Promise<number>;
  /**
   * Fetches the chunks that are missing here from all of `from` in parallel. Returns the bytes fetched, and reports them to `onBytes`
   * as they arrive. Throws not_found with the number of chunks that no peer has.
   */
  fetch(content: Content, from: readonly NodeId[], signal: AbortSignal, options?: TransferOptions): Promise<number>;
  /** The stored forms of a few chunks, in order, from this store or else from `from` in turn. Stores nothing. Throws not_found. */
  read(ids: readonly ChunkId[], from: readonly NodeId[], signal: AbortSignal): Promise<Uint8Array[]>;
  /** Asks a peer to keep a snapshot (`blobs/large-snapshots.ts`). */
  lease(to: NodeId, request: LeaseRequest, signal: AbortSignal): Promise<Leased>;
  serveLeases(serve: ServeLease): void;
  /** Returns undefined for other methods. */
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
  const { transport, store, trees, clock, direct } = deps;
  let onLease: ServeLease | undefined;
  const levelsOf = (content: Content, signal: AbortSignal, than?: ChunkId): Ids =>
    typeof content === 'string' ? trees.chunksOf(content, signal, than) : [content];

  const push: ChunkExchange['push'] = async (content, to, signal, options = {}) => {
    const { than, isLeased = false, source, others, onBytes } = options;
    const batches = () =>
      rebatched(levelsOf(content, signal, than), isLeased ? IDS_PER_LEASED_CALL : LIMITS.chunkIdsPerCall);
    const method = isLeased ? METHOD_MISSING_LEASED : METHOD_MISSING;
    const missingOf = async (ids: readonly ChunkId[]) =>
      idsIn(await transport.request(to, method, encode(ids), { timeoutMs: ASK_TIMEOUT_MS, signal }));
    const passedOn = others && { raw: (ids: readonly ChunkId[]) => read(ids, others, signal) as Promise<StoredForms> };
    return await transferAll(batches, isLeased, async (ids) => {
      const missing = await missingOf(ids);
      const isDirect = source === undefined && missing.length >= MIN_DIRECT_CHUNKS;
      const { bytes, left } = isDirect
        ? await requestFetch(missing, to, missingOf, signal)
        : { bytes: 0, left: missing };
      const sent = bytes + (left.length > 0 ? await put(left, to, signal, source ?? passedOn) : 0);
      onBytes?.(sent);
      return sent;
    });
  };

  /**
   * Transfers the batches in order and returns the bytes. Before the pin of the first batch can expire, the finished batches are
   * passed to `transfer` again, which renews their pins. A transfer with a lease needs none of that.
   */
  async function transferAll(
    batches: () => AsyncIterable<readonly ChunkId[]>,
    isLeased: boolean,
    transfer: (ids: readonly ChunkId[]) => Promise<number>,
  ): Promise<number> {
    let bytes = 0;
    let count = 0;
    let pinnedAt = clock.mono();
    for await (const ids of batches()) {
      bytes += await transfer(ids);
      count += 1;
      while (!isLeased && clock.mono() - pinnedAt > PIN_MS / 2) {
        pinnedAt = clock.mono();
        let left = count;
        for await (const earlier of batches()) {
          bytes += await transfer(earlier);
          if (--left === 0) break;
        }
      }
    }
    return bytes;
  }

  /** Asks the peer to fetch the chunks over a direct connection. Throws disk_full. */
  async function requestFetch(
    ids: readonly ChunkId[],
    to: NodeId,
    missingOf: (ids: readonly ChunkId[]) => Promise<readonly ChunkId[]>,
    signal: AbortSignal,
  ): Promise<Fetched> {
    const nothing = { bytes: 0, left: ids };
    let leftCount = ids.length;
    const watch = setInterval(async () => {
      const { length } = await missingOf(ids).catch(() => ids);
      if (length < leftCount) noteProgress();
      leftCount = Math.min(leftCount, length);
    }, PROGRESS_MS).unref();
    try {
      const stream = await transport.openStream(to, METHOD_FETCH, encode([...ids]), signal);
      await stream.end();
      for await (const { body } of framesIn(stream)) return readFetched(body);
      return nothing;
    } catch (error) {
      signal.throwIfAborted();
      if (toTaskOrgError(error).code === 'disk_full') throw error;
      return nothing; // The peer may run a version without this method.
    } finally {
      clearInterval(watch);
    }
  }

  /** Sends the chunks over one stream. The peer answers with an empty frame once all are durable. */
  async function put(
    ids: readonly ChunkId[],
    to: NodeId,
    signal: AbortSignal,
    source: RawChunks = store,
  ): Promise<number> {
    const stream = await transport.openStream(to, METHOD_PUT, new Uint8Array(0), signal);
    let bytes = 0;
    try {
      for await (const { id, stored } of readStored(source, ids, signal)) {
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

  async function missingHere(
    ids: readonly ChunkId[],
    isLeased: boolean,
    signal: AbortSignal,
  ): Promise<readonly ChunkId[]> {
    const here = await store.has(ids, isLeased ? 0 : PIN_MS, signal);
    return ids.filter((_, i) => here[i] !== true);
  }

  const fetch: ChunkExchange['fetch'] = async (content, from, signal, options = {}) => {
    const { than, isLeased = false, onBytes = () => {} } = options;
    // A snapshot is fetched level by level, because an index chunk must be here before its children are known.
    async function* batches(): AsyncGenerator<readonly ChunkId[]> {
      for await (const level of levelsOf(content, signal, than)) yield* slices(level, LIMITS.chunkIdsPerCall);
    }
    const tryDirect = typeof content === 'string';
    const fetchMissing = async (ids: readonly ChunkId[]): Promise<number> => {
      const missing = await missingHere(ids, isLeased, signal);
      if (missing.length > 0)
        bytes += await get(missing, from, tryDirect, signal, onBytes).finally(() => store.flush(signal));
      return 0;
    };
    let bytes = 0;
    // Reading a damaged index chunk sets it aside, so the next pass fetches it.
    for (const damaged = new Set<string>(); ;)
      try {
        await transferAll(batches, isLeased, fetchMissing);
        return bytes;
      } catch (error) {
        const chunk = unreadableChunk(error);
        if (chunk === undefined || damaged.has(chunk)) throw error;
        damaged.add(chunk);
      }
  };

  const read: ChunkExchange['read'] = async (ids, from, signal) => {
    const found = new Map<ChunkId, Uint8Array | undefined>();
    for await (const { id, stored } of readStored(store, ids, signal)) found.set(id, stored);
    const missing = (): ChunkId[] => ids.filter((id) => found.get(id) === undefined);
    let lastError: unknown;
    for (const holder of from)
      try {
        if (missing().length === 0) break;
        const until = AbortSignal.any([signal, AbortSignal.timeout(READ_TIMEOUT_MS)]);
        const stream = await transport.openStream(holder, METHOD_GET, encode(missing()), until);
        await stream.end();
        for await (const { body } of framesIn(stream)) {
          const { id, stored } = decodeChunk(body);
          if (found.has(id)) found.set(id, stored);
        }
      } catch (error) {
        signal.throwIfAborted();
        lastError = error;
      }
    if (missing().length > 0) throw notFound(missing().length, from.length, lastError);
    return ids.map((id) => found.get(id) as Uint8Array);
  };

  /** All holders take batches from one queue. Chunks that a holder lacks or fails to send are queued again for the others. */
  async function get(
    ids: readonly ChunkId[],
    from: readonly NodeId[],
    tryDirect: boolean,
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
          const got = await getFrom(holder, missing, tryDirect, signal);
          bytes += got;
          onBytes(got);
        } catch (error) {
          // The local disk is full, so another holder would not help.
          if (toTaskOrgError(error).code === 'disk_full') throw error;
          lastError = error;
        }
        left -= batch.ids.length - missing.size;
        if (missing.size > 0) wanted.push({ ids: [...missing], tried: batch.tried.add(holder) });
      }
    };
    // Repeated, because a worker may have ended before another one queued a batch again.
    while (left > 0 && wanted.some((batch) => from.some((holder) => !batch.tried.has(holder)))) {
      await Promise.all(from.flatMap((holder) => Array.from({ length: STREAMS_PER_PEER }, () => work(holder))));
      signal.throwIfAborted();
    }
    if (left > 0) throw notFound(left, from.length, lastError);
    return bytes;
  }

  /** Removes the chunks that arrive from `missing`. They are durable after the next flush. */
  async function getFrom(
    holder: NodeId,
    missing: Set<ChunkId>,
    tryDirect: boolean,
    signal: AbortSignal,
  ): Promise<number> {
    const { bytes, isComplete } =
      tryDirect && missing.size >= MIN_DIRECT_CHUNKS
        ? await getDirectly(holder, missing, signal)
        : { bytes: 0, isComplete: false };
    if (isComplete) return bytes;
    const stream = await transport.openStream(holder, METHOD_GET, encode([...missing]), signal);
    await stream.end();
    return bytes + (await storeChunks(store, framesIn(stream), (id) => missing.delete(id), signal));
  }

  /** `isComplete` means that the holder lacks the chunks that are still missing. */
  async function getDirectly(holder: NodeId, missing: Set<ChunkId>, signal: AbortSignal) {
    let bytes = 0;
    const onArrived = (chunks: readonly ArrivedChunk[]): void => {
      for (const { id, storedBytes } of chunks) {
        missing.delete(id);
        bytes += storedBytes;
      }
    };
    const isComplete = (await direct?.fetch([...missing], holder, PIN_MS, onArrived, signal)) ?? false;
    return { bytes, isComplete };
  }

  /** A machine that receives data is the first choice for the replica if the sender dies, so a thread for the restore is started. */
  function prewarm(): void {
    trees.prewarm().catch(() => {}); // A restore that needs the threads reports the failure.
  }

  async function serveFetch(from: NodeId, payload: Uint8Array, stream: ByteStream, signal: AbortSignal): Promise<void> {
    const missing = new Set(idsIn(payload));
    const { bytes } = await getDirectly(from, missing, signal);
    await store.flush(signal);
    await stream.write(frame(encode({ bytes, left: [...missing] })));
    await stream.end();
    prewarm();
  }

  async function servePut(stream: ByteStream, signal: AbortSignal): Promise<void> {
    // Leaving the stream's own iterator early would abort it with a generic error, before the sender receives the real one.
    const chunks = stream.source[Symbol.asyncIterator]();
    const source = { [Symbol.asyncIterator]: () => ({ next: () => chunks.next() }) };
    await takeChunks(store, framesIn({ source }), signal);
    await stream.write(frame(new Uint8Array(0)));
    await stream.end();
    prewarm();
  }

  async function serveGet(payload: Uint8Array, stream: ByteStream, signal: AbortSignal): Promise<void> {
    await writeStored(store, idsIn(payload), stream, signal);
    await stream.end();
  }

  return {
    push,
    lease: async (to, request, signal) =>
      readLeased(await transport.request(to, METHOD_LEASE, encode(request), { timeoutMs: LEASE_TIMEOUT_MS, signal })),
    serveLeases: (serve) => {
      onLease = serve;
    },
    fetch,
    read,
    onRequest: (method, payload, signal) => {
      if (method === METHOD_LEASE) return onLease?.(readLeaseRequest(payload), signal).then(encode);
      return method === METHOD_MISSING || method === METHOD_MISSING_LEASED
        ? missingHere(idsIn(payload), method === METHOD_MISSING_LEASED, signal).then((ids) => encode([...ids]))
        : direct?.onRequest(method, signal);
    },
    onStream: (from, method, payload, stream, signal) => {
      const abort = (error: unknown): void => stream.abort(toTaskOrgError(error));
      if (method === METHOD_PUT) return servePut(stream, signal).catch(abort);
      if (method === METHOD_GET) return serveGet(payload, stream, signal).catch(abort);
      return method === METHOD_FETCH ? serveFetch(from, payload, stream, signal).catch(abort) : undefined;
    },
  };
}

function notFound(chunks: number, machines: number, lastError: unknown): TaskOrgError {
  const why = lastError === undefined ? '' : `: ${toTaskOrgError(lastError).message}`;
  const message =
    machines === 0
      ? 'no machine that holds this backup can be reached'
      : `${chunks} chunks could be had from none of the ${machines} machines asked${why}`;
  return new TaskOrgError('not_found', message, {
    retryable: true,
    cause: lastError,
    hint: hasCode(lastError, 'timeout', 'busy')
      ? 'try again'
      : 'start a machine that held this backup, or restore an older one: task-org backup ls',
  });
}

/** Regroups ids into as few batches of at most `size` as possible: each batch costs a request, and a disk write on the peer. */
async function* rebatched(parts: Ids, size: number): AsyncGenerator<readonly ChunkId[]> {
  let waiting: ChunkId[] = [];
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
