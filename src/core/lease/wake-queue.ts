// Named wake-up times: a binary heap with lazy deletion, so that setting, moving and finding the next one costs O(log n)
// however many replicas, slots or leases there are. Used by the cores that must say when they want to be called next.

export interface WakeQueue {
  set(key: string, at: number): void;
  /** As `set`, but never later than what is already set. */
  setEarlier(key: string, at: number): void;
  delete(key: string): void;
  get(key: string): number | undefined;
  next(): number | undefined;
  /** Takes out all keys whose time has come, earliest first. */
  due(now: number): string[];
  clear(): void;
  readonly size: number;
}

interface Item {
  readonly at: number;
  readonly key: string;
}

class HeapQueue implements WakeQueue {
  readonly #times = new Map<string, number>();
  #heap: Item[] = [];

  set(key: string, at: number): void {
    if (this.#times.get(key) !== at) this.#push(key, at);
  }
  setEarlier(key: string, at: number): void {
    const old = this.#times.get(key);
    if (old === undefined || at < old) this.#push(key, at);
  }
  delete(key: string): void {
    this.#times.delete(key);
  }
  get(key: string): number | undefined {
    return this.#times.get(key);
  }
  next(): number | undefined {
    return this.#settle()?.at;
  }
  due(now: number): string[] {
    const out: string[] = [];
    for (let top = this.#settle(); top !== undefined && top.at <= now; top = this.#settle()) {
      this.#times.delete(top.key);
      this.#pop();
      out.push(top.key);
    }
    return out;
  }
  clear(): void {
    this.#times.clear();
    this.#heap = [];
  }
  get size(): number {
    return this.#times.size;
  }

  /** Drops stale tops; rebuilds when moved and deleted items outweigh live ones, so the heap stays bounded by 4x live. */
  #settle(): Item | undefined {
    for (;;) {
      const top = this.#heap[0];
      if (top === undefined || this.#times.get(top.key) === top.at) return top;
      this.#pop();
    }
  }
  #push(key: string, at: number): void {
    this.#times.set(key, at);
    this.#heap.push({ at, key });
    up(this.#heap, this.#heap.length - 1);
    if (this.#heap.length > 64 && this.#heap.length > 4 * this.#times.size)
      this.#heap = [...this.#times].map(([k, t]) => ({ at: t, key: k })).sort((a, b) => a.at - b.at);
  }
  #pop(): void {
    const last = this.#heap.pop() as Item;
    if (this.#heap.length === 0) return;
    this.#heap[0] = last;
    down(this.#heap);
  }
}

function up(heap: Item[], start: number): void {
  let i = start;
  while (i > 0) {
    const parent = (i - 1) >> 1;
    const a = heap[i] as Item;
    const b = heap[parent] as Item;
    if (b.at <= a.at) return;
    heap[i] = b;
    heap[parent] = a;
    i = parent;
  }
}

function down(heap: Item[]): void {
  let i = 0;
  for (;;) {
    const left = 2 * i + 1;
    if (left >= heap.length) return;
    const right = left + 1;
    const child = right < heap.length && (heap[right] as Item).at < (heap[left] as Item).at ? right : left;
    const a = heap[i] as Item;
    const b = heap[child] as Item;
    if (a.at <= b.at) return;
    heap[i] = b;
    heap[child] = a;
    i = child;
  }
}

export const createWakeQueue = (): WakeQueue => new HeapQueue();
