import type { ChunkId } from '../../model/backups.ts';
import type { ChunkFiles, ChunkLoader } from '../../ports/chunks.ts';
import { awaitDownload, type DownloadFlag } from './flag.ts';

/** Between two looks: chunks come all the time, and many become visible together. */
const POLL_MS = 10;

type Chunks = Pick<ChunkFiles, 'load' | 'exists'>;

/** Loads chunks; while some are on their way here, it waits for one that is not here yet. That blocks the thread. */
export class BlockingLoader implements ChunkLoader {
  readonly #chunks: Chunks;
  #waits: { readonly downloadFlag: DownloadFlag; readonly guard: () => void } | undefined;

  constructor(chunks: Chunks) {
    this.#chunks = chunks;
  }

  /** `guard` throws when the work is to end. Without `coming` nothing is waited for. */
  during<T>(downloadFlag: DownloadFlag | undefined, guard: () => void, work: () => T): T {
    this.#waits = downloadFlag && { downloadFlag, guard };
    try {
      return work();
    } finally {
      this.#waits = undefined;
    }
  }

  load(id: ChunkId): Uint8Array {
    while (this.#waits !== undefined && !this.#chunks.exists(id)) {
      this.#waits.guard();
      // When nothing comes any more, it is here or missing.
      if (!awaitDownload(this.#waits.downloadFlag, POLL_MS)) break;
    }
    return this.#chunks.load(id);
  }
}
