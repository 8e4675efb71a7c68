import type { ChunkId } from '../../model/backups.ts';
import type { ChunkFiles, ChunkLoader } from '../../ports/chunks.ts';
import { awaitMore, type Coming } from './flag.ts';

/** Between two looks: chunks come all the time, and many become visible together. */
const LOOK_AGAIN_MS = 10;

type Chunks = Pick<ChunkFiles, 'load' | 'isThere'>;

/** Loads chunks; while some are on their way here, it waits for one that is not here yet. That blocks the thread. */
export class BlockingLoader implements ChunkLoader {
  readonly #chunks: Chunks;
  #waits: { readonly coming: Coming; readonly guard: () => void } | undefined;

  constructor(chunks: Chunks) {
    this.#chunks = chunks;
  }

  /** `guard` throws when the work is to end. Without `coming` nothing is waited for. */
  during<T>(coming: Coming | undefined, guard: () => void, work: () => T): T {
    this.#waits = coming && { coming, guard };
    try {
      return work();
    } finally {
      this.#waits = undefined;
    }
  }

  load(id: ChunkId): Uint8Array {
    while (this.#waits !== undefined && !this.#chunks.isThere(id)) {
      this.#waits.guard();
      // When nothing comes any more, it is here or missing.
      if (!awaitMore(this.#waits.coming, LOOK_AGAIN_MS)) break;
    }
    return this.#chunks.load(id);
  }
}
