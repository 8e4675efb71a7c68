import { OUTPUT_BLOCK_BYTES, type OutputReader } from '#ports/output-reader.ts';
import { type Entry, encodeBatches } from './batches.ts';
import { type Ending, LOG_LIMITS } from './model.ts';
import type { RunFile } from './run-file.ts';

export interface CaptureDependencies {
  readonly bootId: string;
  readonly clock: { mono(): number; wall(): number };
  /** The rate of one replica now, which is lower while many flood. */
  bytesPerSecond(): number;
  onChanged(run: RunFile): void;
}

/** Moves the output of one run from its runtime into its file, at a limited rate. */
export class Capture {
  readonly run: RunFile;
  readonly #reader: OutputReader;
  /** How much may be unread before any is skipped, whatever the rate. */
  readonly #backlogBytes: number;
  readonly #deps: CaptureDependencies;
  #allowedBytes: number = LOG_LIMITS.burstBytes;
  #allowedAt: number;
  #reading: Promise<void> | undefined;
  #finishing: Promise<void> | undefined;

  constructor(run: RunFile, reader: OutputReader, backlogBytes: number, deps: CaptureDependencies) {
    this.run = run;
    this.#reader = reader;
    this.#backlogBytes = backlogBytes;
    this.#deps = deps;
    this.#allowedAt = deps.clock.mono();
    run.isOpen = true;
    run.update({ source: { position: reader.position(), bootId: deps.bootId } });
  }

  get isFlooding(): boolean {
    return this.#allowedBytes < LOG_LIMITS.bytesPerSecond;
  }

  /** Reads what the rate allows. A failure leaves the output for the next call. */
  poll(): Promise<void> {
    if (this.#finishing) return this.#finishing;
    this.#reading ??= this.#read(false)
      .catch(() => {})
      .finally(() => {
        this.#reading = undefined;
      });
    return this.#reading;
  }

  /** Reads the last output, and closes the run. Only the first call counts. */
  finish(ending: Ending): Promise<void> {
    this.#finishing ??= (async () => {
      await this.#reading;
      await this.#read(true).catch((error: Error) =>
        this.#append([this.#mark(`output is incomplete: ${error.message}`)]),
      );
      this.#reader.close();
      const text = ending.text.slice(0, LOG_LIMITS.endingChars).toWellFormed();
      this.run.update({ info: { ...this.run.info, updatedAt: this.#deps.clock.wall(), ending: { ...ending, text } } });
      this.run.isOpen = false;
      this.#deps.onChanged(this.run);
    })();
    return this.#finishing;
  }

  /** The run goes on, and the next agent continues it. */
  async suspend(): Promise<void> {
    await this.poll();
    this.#finishing ??= Promise.resolve();
    this.#reader.close();
  }

  async #read(isLast: boolean): Promise<void> {
    const now = this.#deps.clock.mono();
    const rate = this.#deps.bytesPerSecond();
    this.#allowedBytes = Math.min(LOG_LIMITS.burstBytes, this.#allowedBytes + ((now - this.#allowedAt) / 1000) * rate);
    this.#allowedAt = now;
    const backlogBytes = Math.ceil(Math.max(this.#allowedBytes, this.#backlogBytes, OUTPUT_BLOCK_BYTES));
    // The end of the output says why a run failed, so it is read beyond the rate: of both streams, and of a poll that was behind.
    if (isLast) this.#allowedBytes = 3 * backlogBytes;
    for (let hasMore = true; hasMore && this.#allowedBytes > 0;) {
      const block = await this.#reader.read(backlogBytes);
      this.#allowedBytes -= block.sizeBytes;
      hasMore = block.hasMore;
      const cut = block.isCut
        ? [this.#mark(`output was cut here: it exceeded ${Math.round(rate / 1024)} KiB a second`)]
        : [];
      this.#append([...cut, ...block.chunks]);
      if (hasMore) await new Promise(setImmediate);
    }
  }

  #mark(text: string): Entry {
    return { stream: 'mark', at: this.#deps.clock.wall(), data: Buffer.from(text) };
  }

  #append(entries: readonly Entry[]): void {
    if (entries.length === 0) return;
    this.run.append(encodeBatches(entries));
    this.run.update({
      info: { ...this.run.info, updatedAt: this.#deps.clock.wall() },
      source: { position: this.#reader.position(), bootId: this.#deps.bootId },
    });
    this.#deps.onChanged(this.run);
  }
}
