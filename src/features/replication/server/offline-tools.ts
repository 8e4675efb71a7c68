import { BLOCK_BYTES } from '../core/messages.ts';
import * as ext4 from './file-system.ts';
import type { PrimaryRunner } from './primary-runner.ts';

/**
 * Runs e2fsck and resize2fs on an unmounted volume so that they never see an I/O error. They would take a block that cannot be read for
 * garbage, and change the file system on every copy to match.
 */
export class OfflineTools {
  readonly #runner: PrimaryRunner;
  readonly #device: string;
  readonly #undoDir: string;
  readonly #onUndo: (file: string) => void;

  constructor(runner: PrimaryRunner, device: string, undoDir: string, onUndo: (file: string) => void) {
    this.#runner = runner;
    this.#device = device;
    this.#undoDir = undoDir;
    this.#onUndo = onUndo;
  }

  async check(): Promise<void> {
    const first = Buffer.alloc(BLOCK_BYTES);
    await this.#holdingReads(() => this.#runner.read(first, 0));
    await this.#check(ext4.hasRecordedErrors(first));
  }

  async grow(bytes: number): Promise<void> {
    await this.#check(true);
    await this.#withExactReads(() => ext4.grow(this.#device, bytes));
  }

  /** The first attempt has readahead, which may reach a lost block that e2fsck does not need. It is killed before that read fails. */
  async #check(isFull: boolean): Promise<void> {
    const attempt = async (kill?: AbortSignal): Promise<void> => {
      const undo = await ext4.check(this.#device, this.#undoDir, isFull, kill);
      if (undo !== undefined) this.#onUndo(undo);
    };
    const lost = new AbortController();
    this.#runner.onLostRead = () => lost.abort();
    try {
      await attempt(lost.signal);
    } catch (error) {
      if (!lost.signal.aborted) throw error;
      await this.#withExactReads(attempt);
    } finally {
      this.#runner.onLostRead = undefined;
    }
  }

  #withExactReads(work: () => Promise<unknown>): Promise<void> {
    return ext4.withoutReadahead(this.#device, () => this.#holdingReads(work));
  }

  async #holdingReads(work: () => Promise<unknown>): Promise<void> {
    this.#runner.holdsReads = true;
    try {
      await work();
    } finally {
      this.#runner.holdsReads = false;
    }
  }
}
