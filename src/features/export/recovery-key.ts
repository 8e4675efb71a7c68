import { createCipheriv, createDecipheriv, createHmac, randomBytes } from 'node:crypto';
import { crc32 } from 'node:zlib';
import { TaskOrgError } from '../../model/errors.ts';

// The recovery key opens an export on any machine. Its text form is `torgkey1_` + base64url(32 random bytes + their
// CRC-32); the checksum tells a truncated key from a wrong one. Sealed data: 12-byte nonce | AES-256-GCM | 16-byte tag.

const PREFIX = 'torgkey1_';
const KEY_BYTES = 32;
const NONCE_BYTES = 12;
const TAG_BYTES = 16;

export const newRecoveryKey = (): Uint8Array => randomBytes(KEY_BYTES);

export function formatRecoveryKey(key: Uint8Array): string {
  const bytes = Buffer.alloc(KEY_BYTES + 4);
  bytes.set(key);
  bytes.writeUInt32BE(crc32(key), KEY_BYTES);
  return PREFIX + bytes.toString('base64url');
}

/** Ignores whitespace. Throws invalid_input. */
export function parseRecoveryKey(text: string): Uint8Array {
  const compact = text.replaceAll(/\s+/g, '');
  const bytes = compact.startsWith(PREFIX) ? Buffer.from(compact.slice(PREFIX.length), 'base64url') : Buffer.alloc(0);
  const key = bytes.subarray(0, KEY_BYTES);
  if (bytes.length !== KEY_BYTES + 4 || crc32(key) !== bytes.readUInt32BE(KEY_BYTES))
    throw new TaskOrgError(
      'invalid_input',
      `this is no recovery key: ${compact === '' ? 'it is empty' : 'it is cut short or mistyped'}`,
      {
        hint: `it begins with ${PREFIX} and was shown when the export was made first; give all of it`,
      },
    );
  return new Uint8Array(key);
}

/** Identifies a key without revealing it. */
export const recoveryKeyId = (key: Uint8Array): string =>
  createHmac('sha256', key).update('task-org recovery key id v1').digest('hex').slice(0, 16);

/** `about` is authenticated but not encrypted. */
export function seal(key: Uint8Array, plain: Uint8Array, about: Uint8Array): Uint8Array {
  const nonce = randomBytes(NONCE_BYTES);
  const cipher = createCipheriv('aes-256-gcm', key, nonce).setAAD(about);
  return Buffer.concat([nonce, cipher.update(plain), cipher.final(), cipher.getAuthTag()]);
}

/** Undefined if the key is wrong or the data was modified. */
export function unseal(key: Uint8Array, sealed: Uint8Array, about: Uint8Array): Uint8Array | undefined {
  if (sealed.length < NONCE_BYTES + TAG_BYTES) return undefined;
  const end = sealed.length - TAG_BYTES;
  const options = { authTagLength: TAG_BYTES };
  const decipher = createDecipheriv('aes-256-gcm', key, sealed.subarray(0, NONCE_BYTES), options).setAAD(about);
  decipher.setAuthTag(sealed.subarray(end));
  const plain = decipher.update(sealed.subarray(NONCE_BYTES, end));
  try {
    return Buffer.concat([plain, decipher.final()]);
  } catch {
    return undefined;
  }
}
