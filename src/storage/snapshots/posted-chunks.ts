import { hash } from 'node:crypto';
import { MessageChannel, type MessagePort } from 'node:worker_threads';
import { noteProgress } from '#adapters/worker/stall-timeout.ts';
import { chunkDigest, chunkIdOf } from '#model/chunk-id.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { StoredBytes } from '#ports/chunk-store.ts';
import type { ChunkFiles, StoredChunk } from '#ports/chunks.ts';
import type { SendChunks } from '#ports/data-trees.ts';
import { free } from '../chunks/free.ts';
import { ParallelSealer, type Sealed } from '../chunks/parallel-sealer.ts';
import { Sealing } from '../chunks/sealing.ts';

// Carries the chunks of a capture from its worker thread to the main thread, in place of the local chunk store.

const BATCH_BYTES = 8 * 1024 * 1024;
/** Data that compresses well would otherwise show no progress for long. */
const MAX_BATCH_CHUNKS = 256;
/** The capture waits while more batches than this are not sent yet, which bounds its memory. */
const MAX_UNSENT = 3;
const POLL_MS = 100;

/** The worker's end. Its port must be transferred. */
export interface ChunkOutlet {
  /** Receives the batches, as `StoredBytes[]`. */
  readonly port: MessagePort;
  /** Counts the batches that were posted and not sent. The receiver lowers it. */
  readonly unsent: Int32Array<SharedArrayBuffer>;
}

/** Runs a capture on the main thread's side, and passes its batches to `send` one at a time. A failure of `send` ends it. */
export async function withOutlet<T>(
  send: SendChunks,
  outer: AbortSignal,
  capture: (outlet: ChunkOutlet, signal: AbortSignal) => Promise<T>,
): Promise<T> {
  const { port1, port2 } = new MessageChannel();
  const unsent = new Int32Array(new SharedArrayBuffer(4));
  const failed = new AbortController();
  let sending = Promise.resolve();
  port1.on('message', (batch: StoredBytes[]) => {
    sending = sending.then(async () => {
      await send(batch);
      noteProgress();
      Atomics.sub(unsent, 0, 1);
      Atomics.notify(unsent, 0);
    });
    sending.catch((error: unknown) => failed.abort(error));
  });
  try {
    return await capture({ port: port2, unsent }, AbortSignal.any([outer, failed.signal]));
  } catch (error) {
    throw failed.signal.aborted ? failed.signal.reason : error;
  } finally {
    port1.close();
  }
}

/**
 * Posts every chunk that a capture stores; `flush` returns once all are sent. With `local`, the index is also stored there, and
 * the chunks of the previous snapshot count as present, because the receiver is taken to have them.
 */
export function postedChunks(
  { port, unsent }: ChunkOutlet,
  dataKeys: readonly Uint8Array[],
  guard: () => void,
  local?: ChunkFiles,
): ChunkFiles {
  const sealing = new Sealing(dataKeys);
  const seal = (plain: Uint8Array): Sealed => {
    const stored = sealing.seal(plain);
    return { digest: hash('sha256', stored, 'buffer'), stored };
  };
  const sealer = new ParallelSealer(dataKeys, seal);
  let batch: StoredBytes[] = [];
  let batchBytes = 0;

  function post(maxUnsent: number): void {
    if (batch.length > 0) {
      Atomics.add(unsent, 0, 1);
      const buffers = batch.map(({ stored }) => stored.buffer as ArrayBuffer);
      port.postMessage(batch, buffers);
    }
    batch = [];
    batchBytes = 0;
    for (let count = Atomics.load(unsent, 0); count > maxUnsent; count = Atomics.load(unsent, 0)) {
      guard();
      Atomics.wait(unsent, 0, count, POLL_MS);
    }
  }

  function add({ digest, stored }: Sealed): StoredChunk {
    const chunk = { id: chunkIdOf(digest), storedBytes: stored.length, isNew: true };
    batch.push({ id: chunk.id, stored: new Uint8Array(stored) });
    batchBytes += stored.length;
    free(stored);
    if (batchBytes >= BATCH_BYTES || batch.length >= MAX_BATCH_CHUNKS) post(MAX_UNSENT);
    return chunk;
  }

  const unavailable = (): never => {
    throw new TaskOrgError('internal', 'a streamed capture keeps no chunks');
  };
  return {
    store: (plain, kept) => {
      if (local === undefined) return add(seal(plain));
      const here = local.store(plain, kept);
      if (here.id !== kept) add({ digest: chunkDigest(here.id), stored: local.raw(here.id) ?? unavailable() });
      return here;
    },
    storeLater: (plain, stored) => sealer.seal(plain, (sealed) => stored(add(sealed))),
    settle: () => sealer.finish(),
    abandon: () => sealer.close(),
    flush: () => {
      local?.flush();
      post(0);
    },
    has: () => local !== undefined,
    exists: () => local !== undefined,
    load: (id) => local?.load(id) ?? unavailable(),
    isSentAs: (id, plain) => {
      const { digest, stored } = seal(plain);
      free(stored);
      return chunkIdOf(digest) === id;
    },
    raw: unavailable,
    rememberPiece: unavailable,
    matchesPiece: unavailable,
    accept: unavailable,
    close: () => {},
  };
}
