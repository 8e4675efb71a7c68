/** A binary heap. `isBefore` is a strict order; the first item is one that no other is before. */
export class Heap<T> {
  readonly #items: T[] = [];
  readonly #isBefore: (a: T, b: T) => boolean;

  constructor(isBefore: (a: T, b: T) => boolean) {
    this.#isBefore = isBefore;
  }

  get size(): number {
    return this.#items.length;
  }
  first(): T | undefined {
    return this.#items[0];
  }
  push(item: T): void {
    for (let i = this.#items.push(item) - 1; i > 0;) {
      const parent = (i - 1) >> 1;
      if (!this.#precedes(i, parent)) return;
      this.#swap(i, parent);
      i = parent;
    }
  }
  removeFirst(): void {
    const last = this.#items.pop() as T;
    if (this.size === 0) return;
    this.#items[0] = last;
    for (let i = 0; ;) {
      const left = 2 * i + 1;
      const child = this.#precedes(left + 1, left) ? left + 1 : left;
      if (!this.#precedes(child, i)) return;
      this.#swap(i, child);
      i = child;
    }
  }

  /** False if there is no item at `i`. */
  #precedes(i: number, j: number): boolean {
    return i < this.size && this.#isBefore(this.#items[i] as T, this.#items[j] as T);
  }
  #swap(i: number, j: number): void {
    const item = this.#items[i] as T;
    this.#items[i] = this.#items[j] as T;
    this.#items[j] = item;
  }
}
