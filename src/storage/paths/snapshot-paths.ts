import { MessageChannel } from 'node:worker_threads';
import { packError } from '#adapters/worker/messages.ts';
import { WorkerLink } from '#adapters/worker/worker-link.ts';
import type { ChunkId } from '#model/backups.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import type { BlobService, StoredSnapshot } from '../blobs/types.ts';
import type { ChunkFilesOptions } from '../chunks/chunk-files.ts';
import { IDLE_MS } from '../snapshots/threads.ts';
import type { Call, ChunkReply, ChunkRequest, FileMethods, Query, SnapshotRef } from './worker.ts';

const WORKER = new URL(import.meta.url.endsWith('.ts') ? './worker.ts' : './files-worker.js', import.meta.url);
const MAX_CALLS = 16;
const HEAP_MIB = 256;

export interface SnapshotSource extends SnapshotRef {
  fetch(ids: readonly ChunkId[], signal: AbortSignal): Promise<readonly Uint8Array[]>;
}

/** Has the worker thread read and write paths in snapshots, and supplies it with their chunks. */
export class SnapshotPaths {
  readonly #blobs: BlobService;
  readonly #options: ChunkFilesOptions;
  #worker: WorkerLink<FileMethods> | undefined;
  #calls = 0;
  /** Undefined until the first write. */
  #writers: number | undefined;

  constructor(blobs: BlobService, options: ChunkFilesOptions) {
    this.#blobs = blobs;
    this.#options = options;
    blobs.register({ inUse: () => this.#writers !== undefined, isWriting: () => Boolean(this.#writers) });
  }

  /** Without a snapshot, an empty one. */
  of(snapshot: StoredSnapshot | undefined): SnapshotSource {
    return { root: snapshot?.root, fetch: (ids, signal) => this.#blobs.read(ids, snapshot?.holders ?? [], signal) };
  }

  /** Nothing is collected during `work`, whose chunks no record names until it commits. Those of a failed one are collected later. */
  async writing<T>(work: () => Promise<T>): Promise<T> {
    this.#writers = (this.#writers ?? 0) + 1;
    return await work().finally(() => (this.#writers = (this.#writers ?? 1) - 1));
  }

  /** `onFetched` gets the stored size of each batch of chunks that the thread has asked for. */
  async call<K extends Exclude<keyof FileMethods, 'contents'>>(
    method: K,
    snapshots: readonly SnapshotSource[],
    query: Query,
    signal: AbortSignal,
    onFetched?: (bytes: number) => void,
  ) {
    const { worker, call, end } = this.#begin(snapshots, query, signal, onFetched);
    return await worker.call(method, call as never, signal, [call.port]).finally(end);
  }

  /** The caller aborts `signal` when it is done. */
  contents(snapshot: SnapshotSource, path: string, signal: AbortSignal, isExact = false, maxBytes?: number) {
    const { worker, call, end } = this.#begin([snapshot], { path, isExact, maxBytes }, signal);
    const items = worker.stream('contents', call, signal, [call.port]);
    signal.addEventListener('abort', () => void items.return().finally(end));
    return items;
  }

  async close(): Promise<void> {
    await this.#worker?.close();
  }

  #begin(snapshots: readonly SnapshotSource[], query: Query, signal: AbortSignal, onFetched?: (bytes: number) => void) {
    signal.throwIfAborted();
    if (this.#calls >= MAX_CALLS)
      throw new TaskOrgError('busy', `this peer reads ${MAX_CALLS} backups already; try again`, { retryable: true });
    this.#calls++;
    this.#worker ??= new WorkerLink({ role: 'files', options: this.#options, heapMib: HEAP_MIB }, WORKER, IDLE_MS);
    const { port1, port2 } = new MessageChannel();
    port1.on('message', async ({ id, index, ids }: ChunkRequest) => {
      try {
        const chunks = await (snapshots[index] as SnapshotSource).fetch(ids, signal);
        onFetched?.(chunks.reduce((sum, { length }) => sum + length, 0));
        port1.postMessage({ id, chunks } satisfies ChunkReply);
      } catch (error) {
        port1.postMessage({ id, error: packError(toTaskOrgError(error)) } satisfies ChunkReply);
      }
    });
    const call: Call = { ...query, snapshots: snapshots.map(({ fetch: _, ...one }) => one), port: port2 };
    const end = (): void => {
      this.#calls--;
      port1.close();
    };
    return { worker: this.#worker, call, end };
  }
}
