import { createCipheriv, createDecipheriv, createHmac, createSecretKey, hash, type KeyObject } from 'node:crypto';
import { constants, zstdCompressSync, zstdDecompressSync } from 'node:zlib';
import { newestKey } from '#model/data-keys.ts';
import { TaskOrgError } from '#model/errors.ts';
import { LIMITS } from '#model/limits.ts';
import { free } from './free.ts';
import { derivedFrom } from './key-ring.ts';

// Sealing compresses and encrypts a chunk into its stored form, which is the same on disk and on the wire:
//   u8 version | u8 codec | u32 plain length, big endian | 8 bytes key id | 32 bytes content tag | ciphertext | 16 bytes GCM tag
// It is deterministic under one data key, so equal data is stored once in the cluster. The content tag is an HMAC over exactly
// the bytes that are encrypted, and the AES-256-GCM key is derived from it. No key therefore encrypts two different messages,
// even if another zstd release compresses the same bytes differently. Only a holder of the data key can test whether known
// content is stored.

const VERSION = 1;
const CODEC = { plain: 0, zstd: 1 } as const;
const KEY_ID_BYTES = 8;
const AT = { codec: 1, length: 2, keyId: 6, content: 14, sealed: 46 } as const;
const GCM_TAG_BYTES = 16;
/** A fixed nonce is safe, because each key encrypts one message. */
const NONCE = new Uint8Array(12);
const SEALING_BYTES = AT.sealed + GCM_TAG_BYTES;
/** Largest stored form. */
export const STORED_BYTES = LIMITS.chunkBytes + SEALING_BYTES;

/** On chunks of this size, level 3 is as fast as level 1 and 2 % smaller (60 MB of programs and text). Higher levels gain nothing. */
const ZSTD = { params: { [constants.ZSTD_c_compressionLevel]: 3 } };
/** Half of a zstd block. */
const SMALL_BYTES = 64 * 1024;
const SAMPLES = 4096;
/** Two random bytes are equal once in 256. Data whose bytes match hardly more often than that does not compress. */
const ALIKE = 1.06 / 256;

/** Detects compressed or encrypted data in microseconds, where trying zstd would take a millisecond. */
function looksRandom(bytes: Uint8Array): boolean {
  if (bytes.length < 2 * SAMPLES) return false;
  const counts = new Uint32Array(256);
  // An even step could hit the same column of every record of 2, 4, 8... bytes.
  const step = Math.floor(bytes.length / SAMPLES) | 1;
  let samples = 0;
  for (let at = 0; at < bytes.length; at += step, samples++) (counts[bytes[at] as number] as number) += 1;
  let pairs = 0;
  for (const n of counts) pairs += n * (n - 1);
  return pairs < ALIKE * samples * (samples - 1);
}

interface DataKey {
  readonly id: Buffer;
  readonly contentKey: KeyObject;
  readonly sealKey: KeyObject;
}

const derive = (key: Uint8Array, text: string): Buffer => createHmac('sha256', key).update(text).digest();

/** Seals with the newest data key, and opens chunks sealed with any of them. */
export class Sealing {
  readonly #keys: () => readonly DataKey[];

  /** Newest first. */
  constructor(dataKeys: readonly Uint8Array[]) {
    this.#keys = derivedFrom(dataKeys, (keys) =>
      [newestKey(keys), ...keys.slice(1)].map((key) => ({
        id: derive(key, 'task-org chunk key id v1').subarray(0, KEY_ID_BYTES),
        contentKey: createSecretKey(derive(key, 'task-org chunk content v1')),
        sealKey: createSecretKey(derive(key, 'task-org chunk seal v1')),
      })),
    );
  }

  seal(plain: Uint8Array): Buffer {
    if (plain.length > LIMITS.chunkBytes)
      throw new TaskOrgError('too_large', `a chunk has at most ${LIMITS.chunkBytes} bytes, this one ${plain.length}`);
    const smaller = looksRandom(plain) ? plain : compress(plain);
    // A saving below 3 % is not worth the time to decompress.
    const shrinks = smaller !== plain && smaller.length < plain.length - (plain.length >> 5);
    const out = this.#encrypt(shrinks ? smaller : plain, shrinks ? CODEC.zstd : CODEC.plain, plain.length);
    if (smaller !== plain) free(smaller);
    return out;
  }

  /** Like `seal(foreign.open(stored))`, without decompressing and compressing again. */
  reseal(stored: Uint8Array, foreign: Sealing): Buffer {
    const { body, codec, length } = foreign.#decrypt(stored);
    const out = this.#encrypt(body, codec, length);
    free(body);
    return out;
  }

  #encrypt(body: Uint8Array, codec: number, plainLength: number): Buffer {
    const key = this.#keys()[0] as DataKey;
    const out = Buffer.allocUnsafe(SEALING_BYTES + body.length);
    out.writeUInt8(VERSION, 0);
    out.writeUInt8(codec, AT.codec);
    out.writeUInt32BE(plainLength, AT.length);
    key.id.copy(out, AT.keyId);
    createHmac('sha256', key.contentKey)
      .update(out.subarray(0, AT.content))
      .update(hash('sha256', body, 'buffer'))
      .digest()
      .copy(out, AT.content);
    const cipher = createCipheriv('aes-256-gcm', sealKeyOf(key, out), NONCE);
    cipher.setAAD(out.subarray(0, AT.sealed));
    const sealed = cipher.update(body);
    sealed.copy(out, AT.sealed);
    cipher.final();
    cipher.getAuthTag().copy(out, AT.sealed + body.length);
    free(sealed);
    return out;
  }

  /** Returns a new buffer. Throws refused for an unknown key, wrong_version for a newer format, and internal for a malformed chunk. */
  open(stored: Uint8Array): Buffer {
    const { body, codec, length } = this.#decrypt(stored);
    const plain = codec === CODEC.zstd ? unpack(body, length) : body;
    if (plain !== body) free(body);
    if (plain.length !== length) throw broken('its length');
    return plain;
  }

  #decrypt(stored: Uint8Array): { readonly body: Buffer; readonly codec: number; readonly length: number } {
    const bytes = Buffer.from(stored.buffer, stored.byteOffset, stored.byteLength);
    if (bytes.length < SEALING_BYTES || bytes.length > STORED_BYTES) throw broken(`${bytes.length} bytes`);
    if (bytes[0] !== VERSION)
      throw new TaskOrgError('wrong_version', `a chunk has form ${bytes[0]}, this release knows form ${VERSION}`, {
        hint: 'update task-org on this machine',
      });
    const key = this.#keys().find((k) => k.id.equals(bytes.subarray(AT.keyId, AT.content)));
    if (key === undefined)
      throw new TaskOrgError('refused', 'a chunk was sealed with a data key that this machine does not have', {
        hint: 'it may be of another cluster, or this machine has yet to learn of a rotation; task-org cluster status shows whether it is behind',
      });
    const codec = bytes[AT.codec];
    const length = bytes.readUInt32BE(AT.length);
    if ((codec !== CODEC.plain && codec !== CODEC.zstd) || length > LIMITS.chunkBytes) throw broken('its header');
    try {
      const decipher = createDecipheriv('aes-256-gcm', sealKeyOf(key, bytes), NONCE, { authTagLength: GCM_TAG_BYTES });
      decipher.setAAD(bytes.subarray(0, AT.sealed));
      decipher.setAuthTag(bytes.subarray(bytes.length - GCM_TAG_BYTES));
      const body = decipher.update(bytes.subarray(AT.sealed, bytes.length - GCM_TAG_BYTES));
      decipher.final();
      return { body, codec, length };
    } catch (cause) {
      throw broken('it was changed, or another key has the same id', cause);
    }
  }
}

const broken = (what: string, cause?: unknown): TaskOrgError =>
  new TaskOrgError('internal', `a chunk cannot be opened: ${what}`, { cause });

/**
 * zlib's stream object keeps its last buffer until a full garbage collection, so small chunks get one that `free` can release.
 * Larger ones must keep the default: beyond one zstd block, the buffer size changes the output, and with it the chunk's id.
 */
const compress = (plain: Uint8Array): Buffer =>
  zstdCompressSync(plain, plain.length <= SMALL_BYTES ? { ...ZSTD, chunkSize: plain.length + Buffer.poolSize } : ZSTD);

/**
 * The output is limited to the header's length, which is itself bounded, so a decompression bomb fails. One buffer of that size
 * halves the time.
 */
function unpack(body: Buffer, length: number): Buffer {
  try {
    // zlib needs a limit of at least 1 and a buffer of at least 64. One spare byte saves it a second buffer.
    return zstdDecompressSync(body, { maxOutputLength: Math.max(1, length), chunkSize: Math.max(64, length + 1) });
  } catch (cause) {
    throw broken('its compressed data', cause);
  }
}

const sealKeyOf = (key: DataKey, header: Buffer): KeyObject =>
  createSecretKey(createHmac('sha256', key.sealKey).update(header.subarray(AT.content, AT.sealed)).digest());
