import type { ChunkId } from '../../model/backups.ts';
import { LIMITS } from '../../model/limits.ts';
import type {
  ChunkStore,
  ChunkUsage,
  Collected,
  Ids,
  Scrubbed,
  StoredBytes,
  StoredForms,
} from '../../ports/chunk-store.ts';
import type { ArrivedChunk, DirectKey, WantedChunks } from '../../ports/direct-chunks.ts';
import type { Handover } from '../../ports/fast-route.ts';
import { WorkerLink } from '../../adapters/worker/worker-link.ts';
import { toTransferable } from './transfer-buffers.ts';
import type { ChunkFilesOptions } from './chunk-files.ts';
import type { StoreWorkerMethods } from './store-worker.ts';

/** The worker starts with the first call, so that call reports any problem with the directory. */
export const openChunkStore = (options: ChunkFilesOptions): ChunkStore =>
  new StoreOnWorker(new WorkerLink({ role: 'chunks', options }));

export type StoreWorker = Pick<WorkerLink<StoreWorkerMethods>, 'call' | 'stream' | 'close'>;

export class StoreOnWorker implements ChunkStore {
  readonly #worker: StoreWorker;

  constructor(worker: StoreWorker) {
    this.#worker = worker;
  }

  has(ids: readonly ChunkId[], leaseMs: number, signal: AbortSignal): Promise<readonly boolean[]> {
    return this.#worker.call('has', { ids, leaseMs }, signal);
  }

  accept(chunks: readonly StoredBytes[], leaseMs: number, signal: AbortSignal, later = false): Promise<void> {
    const { own, buffers } = toTransferable(chunks);
    return this.#worker.call('accept', { chunks: own, leaseMs, later }, signal, buffers);
  }

  flush(signal: AbortSignal): Promise<void> {
    return this.#worker.call('flush', undefined, signal);
  }

  raw(ids: readonly ChunkId[], maxBytes: number, signal: AbortSignal): Promise<StoredForms> {
    return this.#worker.call('raw', { ids, maxBytes }, signal);
  }

  offerDirect(signal: AbortSignal): Promise<DirectKey> {
    return this.#worker.call('offerDirect', undefined, signal);
  }

  takeConnection(handover: Handover, signal: AbortSignal): Promise<boolean> {
    return this.#worker.call('takeConnection', handover, signal);
  }

  fetchDirect(wanted: WantedChunks, signal: AbortSignal): AsyncIterable<readonly ArrivedChunk[]> {
    return this.#worker.stream('fetchDirect', wanted, signal);
  }

  usage(signal: AbortSignal): Promise<ChunkUsage> {
    return this.#worker.call('usage', undefined, signal);
  }

  scrub(after: string | null, maxBytes: number, signal: AbortSignal): Promise<Scrubbed> {
    return this.#worker.call('scrub', { after, maxBytes }, signal);
  }

  async collect(live: Ids, graceMs: number, signal: AbortSignal): Promise<Collected> {
    await this.#worker.call('begin', undefined, signal);
    try {
      for await (const ids of live)
        for (let at = 0; at < ids.length; at += LIMITS.chunkIdsPerCall)
          await this.#worker.call('mark', ids.slice(at, at + LIMITS.chunkIdsPerCall), signal);
      return await this.#worker.call('sweep', { graceMs }, signal);
    } catch (cause) {
      // A sweep with incomplete marks would delete live chunks. If this call fails, the thread and its marks are gone.
      await this.#worker.call('giveUp', undefined, new AbortController().signal).catch(() => undefined);
      throw cause;
    }
  }

  close(): Promise<void> {
    return this.#worker.close();
  }
}
