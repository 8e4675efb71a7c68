/** Paces a command that waits: `for (const poll = new Poll(100, timeoutMs); ; await poll.pause())`. */
export class Poll {
  readonly #intervalMs: number;
  readonly #timeoutMs: number;
  readonly #shown = new Map<string, string>();
  #since = performance.now();

  constructor(intervalMs: number, timeoutMs = Number.POSITIVE_INFINITY) {
    this.#intervalMs = intervalMs;
    this.#timeoutMs = timeoutMs;
  }

  get elapsedMs(): number {
    return performance.now() - this.#since;
  }

  get isOverdue(): boolean {
    return this.elapsedMs > this.#timeoutMs;
  }

  pause(): Promise<void> {
    return new Promise((resolve) => setTimeout(resolve, this.#intervalMs));
  }

  /** For a timeout that counts from the last progress. */
  restart(): void {
    this.#since = performance.now();
  }

  /** Whether `text` differs from the last one given for `key`, so that each state is printed once. */
  isNew(text: string, key = ''): boolean {
    const isNew = text !== (this.#shown.get(key) ?? '');
    this.#shown.set(key, text);
    return isNew;
  }
}
