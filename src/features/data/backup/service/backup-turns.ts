import type { DataSetId } from '#model/backups.ts';
import { monoMs } from '#model/ids.ts';
import type { BackupContext } from './context.ts';

/** Limit on concurrent backups on one machine, because each reads the disk at full speed. */
const MAX_CONCURRENT = 2;
/** A shorter wait keeps the turn, so that the commands of many tasks do not all begin at once. */
const LONG_WAIT_MS = 1_000;

/**
 * Counts the backups that use this machine's disk. One that waits for a hook or for the rest of its stack does not count. It continues
 * at once afterwards, even beyond the limit, because its `before` command may have locked the application.
 */
export class BackupTurns {
  readonly #ctx: Pick<BackupContext, 'clock' | 'gate'>;
  readonly #onFree: () => void;
  readonly #working = new Set<DataSetId>();
  readonly #waiting = new Set<DataSetId>();

  constructor(ctx: Pick<BackupContext, 'clock' | 'gate'>, onFree: () => void) {
    this.#ctx = ctx;
    this.#onFree = onFree;
  }

  get isInUse(): boolean {
    return this.#working.size > 0;
  }

  get areTaken(): boolean {
    return this.#working.size >= (this.#ctx.gate?.isSmallMachine ? 1 : MAX_CONCURRENT);
  }

  begin(set: DataSetId): void {
    this.#working.add(set);
  }

  end(set: DataSetId): void {
    this.#working.delete(set);
    this.#waiting.delete(set);
  }

  async whileWaiting<T>(set: DataSetId, wait: Promise<T>): Promise<T> {
    const { clock } = this.#ctx;
    const cancel = clock.at(monoMs(clock.mono() + LONG_WAIT_MS), () => {
      if (this.#working.delete(set)) this.#waiting.add(set);
      this.#onFree();
    });
    try {
      return await wait;
    } finally {
      cancel();
      if (this.#waiting.delete(set)) this.#working.add(set);
    }
  }
}
