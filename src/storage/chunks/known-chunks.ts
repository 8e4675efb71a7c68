import { createHmac, createSecretKey, hash, type KeyObject } from 'node:crypto';
import { constants } from 'node:fs';
import { newestKey } from '#model/data-keys.ts';
import type { ChunkId } from '#model/backups.ts';
import { chunkDigest, chunkIdOf, DIGEST_BYTES } from '#model/chunk-id.ts';
import type { StoredChunk } from '#ports/chunks.ts';
import { gmac } from './gmac.ts';
import type { StoreHost } from './host.ts';
import { derivedFrom } from './key-ring.ts';
import { storeError } from './layout.ts';

// A cache from plain bytes to the id they were last stored under. An id is the hash of the sealed bytes, so without this cache a
// large file with a small change would be compressed and encrypted in full only to find that most chunks exist. All threads share
// one file of hash tables, keyed by a GMAC under a key derived from the data key; the last writer of a slot wins. An entry is
// only a hint: a checksum binds it to its bytes and the data key, and the caller checks that the chunk exists.
//
// The same tables map a range of a chunk to the GMAC of its bytes, so that a restored file can be checked without its chunks.

/**
 * Slots per table, 24 MiB in all. The file is sparse and each scattered entry allocates a disk block, so the large table (enough
 * for 150 GB of data) only gets entries whose slot in the small one is taken.
 */
const TABLES = [2 ** 13, 2 ** 19] as const;
const AT = { size: DIGEST_BYTES, check: DIGEST_BYTES + 4 } as const;
const ENTRY_BYTES = 48;

export class KnownChunks {
  /** Undefined if the disk was too full to create the file. Nothing is cached then. */
  #fd: number | undefined;
  readonly #host: StoreHost;
  readonly #keys: () => { readonly secret: Buffer; readonly fingerprintKey: KeyObject };
  readonly #entry = Buffer.alloc(ENTRY_BYTES);

  /** Only the newest data key counts, so a rotation empties the cache. */
  constructor(host: StoreHost, path: string, dataKeys: readonly Uint8Array[]) {
    this.#host = host;
    this.#keys = derivedFrom(dataKeys, (keys) => {
      const secret = createHmac('sha256', newestKey(keys)).update('task-org known chunks v1').digest();
      return { secret, fingerprintKey: createSecretKey(secret) };
    });
    try {
      this.#fd = host.openSync(path, constants.O_RDWR | constants.O_CREAT, 0o600);
    } catch (cause) {
      const error = storeError(cause, `opening ${path}`);
      if (error.code !== 'disk_full') throw error;
    }
  }

  fingerprintOf(plain: Uint8Array): Buffer {
    return gmac(this.#keys().fingerprintKey, plain);
  }

  find(fingerprint: Buffer): Omit<StoredChunk, 'isNew'> | undefined {
    const entry = this.#get(fingerprint);
    return entry && { id: chunkIdOf(entry.subarray(0, DIGEST_BYTES)), storedBytes: entry.readUInt32BE(AT.size) };
  }

  remember(fingerprint: Buffer, { id, storedBytes }: Omit<StoredChunk, 'isNew'>): void {
    this.#set(fingerprint, chunkDigest(id), storedBytes);
  }

  matchesPiece(id: ChunkId, from: number, bytes: Uint8Array): boolean | undefined {
    const entry = this.#get(pieceKey(id, from, bytes.length));
    if (entry === undefined) return undefined;
    const fingerprint = this.fingerprintOf(bytes);
    return fingerprint.equals(entry.subarray(0, fingerprint.length));
  }

  rememberPiece(id: ChunkId, from: number, bytes: Uint8Array): void {
    this.#set(pieceKey(id, from, bytes.length), this.fingerprintOf(bytes), 0);
  }

  /** The result is valid until the next call. */
  #get(key: Buffer): Buffer | undefined {
    const entry = this.#entry;
    for (const offset of offsetsOf(key))
      if (this.#read(offset) && this.#checkOf(key, entry).equals(entry.subarray(AT.check))) return entry;
    return undefined;
  }

  #set(key: Buffer, digest: Uint8Array, size: number): void {
    const entry = this.#entry;
    if (this.#fd === undefined) return;
    const [small, large] = offsetsOf(key);
    const isFree = !this.#read(small) || entry.every((byte) => byte === 0);
    entry.fill(0).set(digest);
    entry.writeUInt32BE(size, AT.size);
    this.#checkOf(key, entry).copy(entry, AT.check);
    try {
      this.#host.writeSync(this.#fd, entry, 0, ENTRY_BYTES, isFree ? small : large);
    } catch {
      // On a full disk the entry is simply not cached.
    }
  }

  close(): void {
    const fd = this.#fd;
    this.#fd = undefined;
    try {
      if (fd !== undefined) this.#host.closeSync(fd);
    } catch {
      // An exiting thread closes its own files, and may have done so already.
    }
  }

  /** Reads into `#entry`. False beyond the end of the file. */
  #read(offset: number): boolean {
    return this.#fd !== undefined && this.#host.readSync(this.#fd, this.#entry, 0, ENTRY_BYTES, offset) === ENTRY_BYTES;
  }

  #checkOf(key: Buffer, entry: Buffer): Buffer {
    const bound = Buffer.concat([this.#keys().secret, key, entry.subarray(0, AT.check)]);
    return hash('sha256', bound, 'buffer').subarray(0, ENTRY_BYTES - AT.check);
  }
}

/** Longer than a fingerprint, so that the two kinds of entry are never confused. */
const pieceKey = (id: ChunkId, from: number, length: number): Buffer =>
  hash('sha256', `${id} ${from} ${length}`, 'buffer');

function offsetsOf(key: Buffer): readonly [number, number] {
  const number = key.readUInt32BE(0);
  return [(number % TABLES[0]) * ENTRY_BYTES, (TABLES[0] + (number % TABLES[1])) * ENTRY_BYTES];
}
