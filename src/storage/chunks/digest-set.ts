/** Maximum load factor. */
const LOAD = 0.6;

/**
 * A compact set of SHA-256 digests: an open-addressing table of their first 8 bytes. It has no false negatives. A false positive
 * (probability size / 2^64) only keeps a chunk that could have been deleted.
 */
export class DigestSet {
  /** Two words per slot; a free slot holds zeros. */
  #slots = new Uint32Array(2 * 1024);
  #size = 0;

  get size(): number {
    return this.#size;
  }

  has(digest: Uint8Array): boolean {
    const at = this.#find(word(digest, 0), word(digest, 4) || 1);
    return this.#slots[at + 1] !== 0;
  }

  add(digest: Uint8Array): void {
    this.#put(word(digest, 0), word(digest, 4) || 1);
    if (this.#size > LOAD * (this.#slots.length / 2)) this.#grow();
  }

  #put(high: number, low: number): void {
    const at = this.#find(high, low);
    if (this.#slots[at + 1] !== 0) return;
    this.#slots[at] = high;
    this.#slots[at + 1] = low;
    this.#size += 1;
  }

  /** The digest's slot, or the free slot where it belongs. */
  #find(high: number, low: number): number {
    const mask = this.#slots.length - 2;
    // Digests are already uniformly distributed.
    let at = (high << 1) & mask;
    while (this.#slots[at + 1] !== 0 && (this.#slots[at] !== high || this.#slots[at + 1] !== low)) at = (at + 2) & mask;
    return at;
  }

  #grow(): void {
    const old = this.#slots;
    this.#slots = new Uint32Array(2 * old.length);
    this.#size = 0;
    for (let at = 0; at < old.length; at += 2)
      if (old[at + 1] !== 0) this.#put(old[at] as number, old[at + 1] as number);
  }
}

const word = (digest: Uint8Array, at: number): number =>
  (((digest[at] as number) << 24) |
    ((digest[at + 1] as number) << 16) |
    ((digest[at + 2] as number) << 8) |
    (digest[at + 3] as number)) >>>
  0;
