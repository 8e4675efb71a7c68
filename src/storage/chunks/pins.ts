import { join } from 'node:path';
import { DIGEST_BYTES } from '#model/chunk-id.ts';
import { TaskOrgError } from '#model/errors.ts';
import { LIMITS } from '#model/limits.ts';
import { DigestSet } from './digest-set.ts';
import { makeDurable } from './durable.ts';
import type { StoreHost } from './host.ts';
import { storeError } from './layout.ts';

// A backup is committed on the answer "this chunk is stored here", so the chunk is pinned on disk before the answer is sent. Pins
// are stored as files of digests, each named by the time at which all its pins have expired.

/** Pins that expire within the same span share a file. */
const SPAN_MS = 10 * 60_000;
const LEASE_MAX_MS = 24 * 3_600_000;

export class Pins {
  readonly #host: StoreHost;
  readonly #dir: string;
  /** By expiry time. */
  readonly #sets = new Map<number, DigestSet>();

  /** Loads the pins that have not expired. */
  constructor(host: StoreHost, dir: string, nowMs: number) {
    this.#host = host;
    this.#dir = dir;
    try {
      host.mkdirSync(dir, { recursive: true, mode: 0o700 });
      for (const name of host.readdirSync(dir)) {
        const set = this.#setOf(Number(name));
        const bytes = host.readFileSync(join(dir, name));
        for (let at = 0; at + DIGEST_BYTES <= bytes.length; at += DIGEST_BYTES)
          set.add(bytes.subarray(at, at + DIGEST_BYTES));
      }
    } catch (cause) {
      throw storeError(cause, `reading ${dir}`);
    }
    this.expire(nowMs);
  }

  has(digest: Uint8Array): boolean {
    for (const set of this.#sets.values()) if (set.has(digest)) return true;
    return false;
  }

  /** Durable when it returns. Throws busy, invalid_input or disk_full. */
  pin(digests: readonly Uint8Array[], leaseMs: number, nowMs: number): void {
    if (!(leaseMs > 0 && leaseMs <= LEASE_MAX_MS))
      throw new TaskOrgError('invalid_input', `leaseMs is ${leaseMs}, it must be between 1 and ${LEASE_MAX_MS}`);
    this.expire(nowMs);
    const until = nowMs + leaseMs;
    const lasting = [...this.#sets].filter(([end]) => end >= until).map(([, set]) => set);
    const fresh = digests.filter((digest) => !lasting.some((set) => set.has(digest)));
    if (fresh.length === 0) return;
    let pinned = fresh.length;
    for (const set of this.#sets.values()) pinned += set.size;
    if (pinned > LIMITS.pinnedChunks)
      throw new TaskOrgError('busy', `${LIMITS.pinnedChunks} chunks are already pinned for running backups`, {
        retryable: true,
        hint: 'they are released when their leases end',
      });
    const end = Math.ceil(until / SPAN_MS) * SPAN_MS;
    this.#write(join(this.#dir, String(end)), Buffer.concat(fresh));
    const set = this.#setOf(end);
    for (const digest of fresh) set.add(digest);
  }

  expire(nowMs: number): void {
    for (const end of this.#sets.keys()) {
      if (end > nowMs) continue;
      this.#sets.delete(end);
      this.#host.rmSync(join(this.#dir, String(end)), { force: true });
    }
  }

  #setOf(end: number): DigestSet {
    const set = this.#sets.get(end) ?? new DigestSet();
    this.#sets.set(end, set);
    return set;
  }

  #write(path: string, bytes: Buffer): void {
    const host = this.#host;
    try {
      const isNew = !host.existsSync(path);
      const fd = host.openSync(path, 'a', 0o600);
      try {
        for (let at = 0; at < bytes.length;) at += host.writeSync(fd, bytes, at);
        host.fdatasyncSync(fd);
      } finally {
        host.closeSync(fd);
      }
      if (isNew) makeDurable(host, [this.#dir], this.#dir);
    } catch (cause) {
      throw storeError(cause, 'pinning chunks');
    }
  }
}
