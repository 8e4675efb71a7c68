/** A list that is read while it grows: by many, each from where it likes. */
export class GrowingList<T> {
  readonly #items: T[] = [];
  #over: { readonly error: unknown } | undefined;
  #news = Promise.withResolvers<void>();

  /** What is known so far. */
  get items(): readonly T[] {
    return this.#items;
  }

  add(items: readonly T[]): void {
    for (const item of items) this.#items.push(item);
    this.#tell();
  }

  /** Nothing more comes. Readers end, or fail with `error`, when they have had all there is. */
  end(error?: unknown): void {
    this.#over ??= { error };
    this.#tell();
  }

  /** In parts, as they come. Throws the signal's reason. */
  async *from(at: number, signal: AbortSignal): AsyncGenerator<readonly T[], void, undefined> {
    const onAbort = (): void => this.#tell();
    signal.addEventListener('abort', onAbort, { once: true });
    try {
      for (let next = at; ;) {
        signal.throwIfAborted();
        if (next < this.#items.length) {
          const some = this.#items.slice(next);
          next = this.#items.length;
          yield some;
        } else if (this.#over === undefined) await this.#news.promise;
        else if (this.#over.error === undefined) return;
        else throw this.#over.error;
      }
    } finally {
      signal.removeEventListener('abort', onAbort);
    }
  }

  #tell(): void {
    this.#news.resolve();
    this.#news = Promise.withResolvers<void>();
  }
}
