import { hash } from 'node:crypto';
import type { MessagePort } from 'node:worker_threads';
import { serve } from '../../adapters/worker/serve.ts';
import type { DataPart } from '../../model/backups.ts';
import { chunkIdOf } from '../../model/chunk-id.ts';
import { TaskOrgError } from '../../model/errors.ts';
import { LIMITS } from '../../model/limits.ts';
import type { StoredBytes } from '../../ports/chunk-store.ts';
import type { ChunkFiles, StoredChunk } from '../../ports/chunks.ts';
import type { Capture } from '../../ports/data-trees.ts';
import { chunkerFor } from '../chunks/chunker.ts';
import { Sealing } from '../chunks/sealing.ts';
import { captureTrees } from './capture.ts';
import { type Flag, guardOf } from './flag.ts';

// Captures data that nothing writes, on a worker thread, without touching the local chunk store or any cache. Every chunk of the
// snapshot is posted to the main thread, so it works on a full or read-only disk.

const BATCH_BYTES = 8 * 1024 * 1024;
/** Data that compresses well would otherwise show no progress for long. */
const MAX_BATCH_CHUNKS = 256;
/** The capture waits while this many batches are not sent yet, which bounds its memory. */
const MAX_UNSENT = 3;
const POLL_MS = 100;

export interface StreamedJob {
  readonly parts: readonly DataPart[];
  /** Receives the batches, as `StoredBytes[]`. */
  readonly port: MessagePort;
  /** Counts the batches that were posted and not sent. The receiver lowers it. */
  readonly unsent: Int32Array<SharedArrayBuffer>;
  readonly flag: Flag;
}

export class StreamedCapture {
  readonly #dataKeys: readonly Uint8Array[];

  constructor(dataKeys: readonly Uint8Array[]) {
    this.#dataKeys = dataKeys;
  }

  /** Returns once every batch is sent. */
  capture(job: StreamedJob): Omit<Capture, 'pauseMs'> {
    const guard = guardOf(job.flag);
    const chunks = postedChunks(job, new Sealing(this.#dataKeys), guard);
    const { parts } = job;
    const what = { parts, previous: null, cachePath: '', stagingDir: '', layerBytes: LIMITS.layerBytes };
    const chunker = chunkerFor(this.#dataKeys)();
    for (const stage of captureTrees({ ...what, canPause: false, isStreamed: true }, chunks, chunker, guard))
      if (stage.ask === 'nothing') return stage.captured;
    throw new TaskOrgError('internal', 'a capture ended without a snapshot');
  }
}

export function serveStreamedCapture(port: MessagePort, dataKeys: unknown): void {
  serve(port, new StreamedCapture(dataKeys as readonly Uint8Array[]), () => {});
}

function postedChunks({ port, unsent }: StreamedJob, sealing: Sealing, guard: () => void): ChunkFiles {
  let batch: StoredBytes[] = [];
  let batchBytes = 0;

  function post(maxUnsent: number): void {
    Atomics.add(unsent, 0, 1);
    port.postMessage(batch);
    batch = [];
    batchBytes = 0;
    for (let count = Atomics.load(unsent, 0); count > maxUnsent; count = Atomics.load(unsent, 0)) {
      guard();
      Atomics.wait(unsent, 0, count, POLL_MS);
    }
  }

  function store(plain: Uint8Array): StoredChunk {
    const stored = sealing.seal(plain);
    const id = chunkIdOf(hash('sha256', stored, 'buffer'));
    batch.push({ id, stored });
    batchBytes += stored.length;
    if (batchBytes >= BATCH_BYTES || batch.length >= MAX_BATCH_CHUNKS) post(MAX_UNSENT);
    return { id, storedBytes: stored.length, isNew: true };
  }

  const unavailable = (): never => {
    throw new TaskOrgError('internal', 'a streamed capture keeps no chunks');
  };
  return {
    store,
    storeLater: (plain, stored) => stored(store(plain)),
    flush: () => post(0),
    has: () => false,
    exists: () => false,
    load: unavailable,
    raw: unavailable,
    rememberPiece: unavailable,
    matchesPiece: unavailable,
    accept: unavailable,
    settle: () => {},
    abandon: () => {},
    close: () => {},
  };
}
