import { LIMITS } from '#model/limits.ts';

// An agent's data keys are views of one shared buffer: u32 count | keys, oldest first. A worker thread gets a copy
// of the list when it starts, and finds later keys through that buffer.

/** Newest first. */
type Keys = readonly Uint8Array[];

const COUNT_BYTES = 4;
const KEY_BYTES = 32;

const countIn = (memory: SharedArrayBuffer): Int32Array => new Int32Array(memory, 0, 1);
const keyAt = (memory: SharedArrayBuffer, index: number): Uint8Array =>
  new Uint8Array(memory, COUNT_BYTES + index * KEY_BYTES, KEY_BYTES);

export class KeyRing {
  readonly #memory = new SharedArrayBuffer(COUNT_BYTES + LIMITS.dataKeys * KEY_BYTES);
  readonly #keys: Uint8Array[] = [];

  constructor(first: Keys) {
    for (const key of first.toReversed()) this.add(key);
  }

  /** Always the same array. It gains each new key at its start, so do not keep a copy of it. */
  get keys(): Keys {
    return this.#keys;
  }

  add(key: Uint8Array): void {
    const shared = keyAt(this.#memory, this.#keys.length);
    shared.set(key);
    Atomics.store(countIn(this.#memory), 0, this.#keys.unshift(shared));
  }

  /** For good: no key may be added afterwards. */
  clear(): void {
    Atomics.store(countIn(this.#memory), 0, 0);
    for (const key of this.#keys.splice(0)) key.fill(0);
  }
}

/** Returns a function that gives what `derive` makes of the keys. If they are a ring's, it is made again whenever the ring has changed. */
export function derivedFrom<T>(keys: Keys, derive: (keys: Keys) => T): () => T {
  const memory = keys[0]?.buffer;
  let latest: { readonly count: number; readonly value: T } | undefined;
  if (!(memory instanceof SharedArrayBuffer)) return () => (latest ??= { count: 0, value: derive(keys) }).value;
  const counter = countIn(memory);
  return () => {
    const count = Atomics.load(counter, 0);
    if (latest?.count !== count) {
      const present = Array.from({ length: count }, (_, i) => keyAt(memory, count - 1 - i));
      latest = { count, value: derive(present) };
    }
    return latest.value;
  };
}
