import type { ChunkId } from '../../model/backups.ts';
import { GrowingList } from '../../model/growing-list.ts';
import type { StoredBytes } from '../../ports/chunk-store.ts';
import type { ArrivedChunk, DirectOffer, WantedChunks } from '../../ports/direct-chunks.ts';
import { DirectClient } from './direct-client.ts';
import { type DirectListen, DirectServer, type ReadStored } from './direct-server.ts';

/** Whoever fetches hears of what came so often: each word of it wakes another thread. */
const REPORT_INTERVAL_MS = 100;

/** One store's end of all its direct connections, on the thread that keeps the store: gives its chunks to others, and takes theirs. */
export class DirectEnd {
  readonly #client = new DirectClient();
  readonly #server: DirectServer;

  constructor(listen: DirectListen | undefined, read: ReadStored) {
    this.#server = new DirectServer(listen, read);
  }

  offer(): Promise<DirectOffer> {
    return this.#server.offer();
  }

  /** `store` is given each chunk as it comes; its bytes are good until it returns. */
  async *fetch(
    { host, offer, ids }: Omit<WantedChunks, 'leaseMs'>,
    store: (chunk: StoredBytes) => void,
    signal: AbortSignal,
  ): AsyncGenerator<readonly ArrivedChunk[], void, undefined> {
    const arrived = new GrowingList<ArrivedChunk>();
    const onChunk = ({ id, stored }: StoredBytes): void => {
      store({ id, stored });
      arrived.add([{ id: id as ChunkId, storedBytes: stored.length }]);
    };
    const over = this.#client.fetch(host, offer, ids, onChunk, signal).then(
      () => arrived.end(),
      (error: unknown) => arrived.end(error),
    );
    for await (const some of arrived.from(0, signal)) {
      yield some;
      await Promise.race([over, new Promise((resolve) => setTimeout(resolve, REPORT_INTERVAL_MS).unref())]);
    }
  }

  close(): void {
    this.#client.close();
    this.#server.close();
  }
}
