import { createHmac, createSecretKey, hash, type KeyObject } from 'node:crypto';
import { constants } from 'node:fs';
import { chunkDigest, chunkIdOf, DIGEST_BYTES } from '../../model/chunk-id.ts';
import type { StoredChunk } from '../../ports/chunks.ts';
import { gmac } from './gmac.ts';
import type { StoreHost } from './host.ts';
import { storeError } from './layout.ts';

// Which id plain bytes had when they were stored last. An id is a hash of the sealed bytes, so finding out whether bytes are here
// already would mean to compress and seal them: for a large file with a small change that is nearly all of the work, for nothing.
// A table in a file, shared by all threads: one place for each mark in each of its tables, the last writer has it. It is a hint only:
// an entry carries a check that binds it to its bytes and to the data key, and whoever uses it looks whether the chunk is there.
// Bytes are marked by a GMAC under a key that comes from the data key.

/**
 * Places of each table. Each entry in an empty table takes a block of the disk: so the large one, which is enough for 150 GB of data,
 * has only what finds its place in the small one taken. 24 MiB at the most.
 */
const TABLES = [2 ** 13, 2 ** 19] as const;
const AT = { size: DIGEST_BYTES, check: DIGEST_BYTES + 4 } as const;
const ENTRY_BYTES = 48;

export class KnownChunks {
  /** Undefined on a disk that has no room even for its name: then nothing is remembered. */
  #fd: number | undefined;
  readonly #host: StoreHost;
  readonly #secret: Buffer;
  readonly #fingerprintKey: KeyObject;
  readonly #entry = Buffer.alloc(ENTRY_BYTES);

  /** `key`: the data key that seals now. */
  constructor(host: StoreHost, path: string, key: Uint8Array) {
    this.#host = host;
    this.#secret = createHmac('sha256', key).update('task-org known chunks v1').digest();
    this.#fingerprintKey = createSecretKey(this.#secret);
    try {
      this.#fd = host.openSync(path, constants.O_RDWR | constants.O_CREAT, 0o600);
    } catch (cause) {
      const error = storeError(cause, `opening ${path}`);
      if (error.code !== 'disk_full') throw error;
    }
  }

  fingerprintOf(plain: Uint8Array): Buffer {
    return gmac(this.#fingerprintKey, plain);
  }

  find(fingerprint: Buffer): Omit<StoredChunk, 'isNew'> | undefined {
    const entry = this.#entry;
    for (const offset of offsetsOf(fingerprint))
      if (this.#read(offset) && this.#checkOf(fingerprint, entry).equals(entry.subarray(AT.check)))
        return { id: chunkIdOf(entry.subarray(0, DIGEST_BYTES)), storedBytes: entry.readUInt32BE(AT.size) };
    return undefined;
  }

  remember(fingerprint: Buffer, { id, storedBytes }: Omit<StoredChunk, 'isNew'>): void {
    const entry = this.#entry;
    if (this.#fd === undefined) return;
    const [small, large] = offsetsOf(fingerprint);
    const isFree = !this.#read(small) || entry.every((byte) => byte === 0);
    entry.set(chunkDigest(id));
    entry.writeUInt32BE(storedBytes, AT.size);
    this.#checkOf(fingerprint, entry).copy(entry, AT.check);
    try {
      this.#host.writeSync(this.#fd, entry, 0, ENTRY_BYTES, isFree ? small : large);
    } catch {
      // A full disk: then it is not remembered.
    }
  }

  close(): void {
    const fd = this.#fd;
    this.#fd = undefined;
    try {
      if (fd !== undefined) this.#host.closeSync(fd);
    } catch {
      // A thread that ends closes its files itself, and may be first.
    }
  }

  /** The entry at that place, if the file goes so far. */
  #read(offset: number): boolean {
    return this.#fd !== undefined && this.#host.readSync(this.#fd, this.#entry, 0, ENTRY_BYTES, offset) === ENTRY_BYTES;
  }

  #checkOf(fingerprint: Buffer, entry: Buffer): Buffer {
    const bound = Buffer.concat([this.#secret, fingerprint, entry.subarray(0, AT.check)]);
    return hash('sha256', bound, 'buffer').subarray(0, ENTRY_BYTES - AT.check);
  }
}

function offsetsOf(fingerprint: Buffer): readonly [number, number] {
  const number = fingerprint.readUInt32BE(0);
  return [(number % TABLES[0]) * ENTRY_BYTES, (TABLES[0] + (number % TABLES[1])) * ENTRY_BYTES];
}
