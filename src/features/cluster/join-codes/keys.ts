import { createHmac, randomInt, scrypt } from 'node:crypto';
import { readFileSync, statSync } from 'node:fs';
import { TaskOrgError } from '#model/errors.ts';

/** Crockford's base 32. Twelve characters are 60 bits. */
const ALPHABET = '0123456789ABCDEFGHJKMNPQRSTVWXYZ';
const MIN_KEY_BYTES = 32;
const MAX_KEY_BYTES = 4096;

export function newCode(): string {
  const group = (): string => Array.from({ length: 4 }, () => ALPHABET[randomInt(ALPHABET.length)]).join('');
  return `${group()}-${group()}-${group()}`;
}

/** Ignores case and separators, and accepts look-alike letters for 0 and 1. */
export function normalizeCode(code: string): string {
  const plain = code.toUpperCase().replaceAll(/[\s-]/g, '').replaceAll('O', '0').replaceAll(/[IL]/g, '1');
  if (new RegExp(`^[${ALPHABET}]{12}$`).test(plain)) return plain;
  throw new TaskOrgError('invalid_input', 'code: expected 12 letters and digits, as in 7K2M-Q9XD-4TBW', {
    hint: 'task-org node code, on the new machine, prints it',
  });
}

const stretch = (secret: string, salt: string): Promise<Buffer> =>
  new Promise((resolve, reject) => scrypt(secret, salt, 32, (error, key) => (error ? reject(error) : resolve(key))));

export const keyFromCode = (code: string, nodeId: string): Promise<Buffer> =>
  stretch(normalizeCode(code), `task-org pairing code|${nodeId}`);

export interface ClusterKey {
  readonly key: Buffer;
  readonly id: string;
}

export async function readClusterKey(path: string): Promise<ClusterKey> {
  let secret: string;
  try {
    const stat = statSync(path);
    if (!stat.isFile() || stat.size > MAX_KEY_BYTES)
      throw new Error(`expected a file of at most ${MAX_KEY_BYTES} bytes`);
    // A key may be any bytes, so it is not decoded. An editor may still have added a byte order mark or changed the line endings.
    secret = readFileSync(path, 'latin1').replace(/^\xef\xbb\xbf/, '');
    const tooShort = secret.trim().length < MIN_KEY_BYTES;
    if (tooShort) throw new Error(`expected at least ${MIN_KEY_BYTES} characters`);
  } catch (cause) {
    throw new TaskOrgError('invalid_input', `cluster key file ${path}: ${(cause as Error).message}`, {
      cause,
      hint: 'create one with: (umask 077; head -c 32 /dev/urandom | base64 > cluster.key)',
    });
  }
  const key = await stretch(secret.trim().replaceAll('\r\n', '\n'), 'task-org cluster key');
  return { key, id: createHmac('sha256', key).update('fingerprint').digest('hex').slice(0, 12) };
}
