import { createCipheriv, createDecipheriv, createHmac, hkdfSync } from 'node:crypto';
import { newestKey } from '#model/data-keys.ts';
import { TaskOrgError } from '#model/errors.ts';

// Deterministic authenticated encryption: nonce | AES-256-GCM | tag, with an HMAC of context and value as the nonce. See README.md.

/** The cluster's data keys, newest first. */
type Keys = readonly Uint8Array[];
type Env = Readonly<Record<string, string>>;

const NONCE_BYTES = 12;
const TAG_BYTES = 16;
const SEALED_PREFIX = 'task-org-sealed:1:';

const subkey = (key: Uint8Array, purpose: string): Buffer =>
  Buffer.from(hkdfSync('sha256', key, '', `task-org secrets v1 ${purpose}`, 32));

/** Keyed, so that it cannot be used to test guesses of the value. */
export const fingerprint = (keys: Keys, context: string, value: Uint8Array): Buffer =>
  createHmac('sha256', subkey(newestKey(keys), 'nonce'))
    .update(`${context}\0`)
    .update(value)
    .digest();

/** `context` names the value; it decrypts under no other name. */
export function encrypt(keys: Keys, context: string, value: Uint8Array): Uint8Array {
  const nonce = fingerprint(keys, context, value).subarray(0, NONCE_BYTES);
  const cipher = createCipheriv('aes-256-gcm', subkey(newestKey(keys), 'cipher'), nonce).setAAD(Buffer.from(context));
  return new Uint8Array(Buffer.concat([nonce, cipher.update(value), cipher.final(), cipher.getAuthTag()]));
}

export function decrypt(keys: Keys, context: string, sealed: Uint8Array): Buffer {
  for (const key of [newestKey(keys), ...keys.slice(1)])
    try {
      const decipher = createDecipheriv('aes-256-gcm', subkey(key, 'cipher'), sealed.subarray(0, NONCE_BYTES), {
        authTagLength: TAG_BYTES,
      });
      decipher.setAAD(Buffer.from(context)).setAuthTag(sealed.subarray(-TAG_BYTES));
      return Buffer.concat([decipher.update(sealed.subarray(NONCE_BYTES, -TAG_BYTES)), decipher.final()]);
    } catch {
      // Try the next key.
    }
  throw new TaskOrgError('invalid_input', `${context} is damaged, or was encrypted for another cluster or name`, {
    hint: 'give its plain value again',
  });
}

export const isSealed = (value: string): boolean => value.startsWith(SEALED_PREFIX);

const mapEnv = (stack: string, env: Env, map: (context: string, value: string) => string): Record<string, string> =>
  Object.fromEntries(Object.entries(env).map(([name, value]) => [name, map(`env.${name} of stack ${stack}`, value)]));

export const openEnv = (keys: Keys, stack: string, env: Env): Record<string, string> =>
  mapEnv(stack, env, (context, value) =>
    isSealed(value)
      ? decrypt(keys, context, Buffer.from(value.slice(SEALED_PREFIX.length), 'base64url')).toString()
      : value,
  );

/** The keys as they were after each rotation, the present ones first. */
export const keyHistory = (keys: Keys): Keys[] => [keys, ...keys.slice(1).map((_, i) => keys.slice(i + 1))];

/**
 * Idempotent, so a stored spec can be submitted again. A value that `stored` has already keeps its ciphertext, so that a rotation
 * changes no spec.
 */
export function sealEnv(keys: Keys, stack: string, env: Env, stored: Env = {}): Record<string, string> {
  const known = new Set(Object.values(stored));
  return mapEnv(stack, openEnv(keys, stack, env), (context, value) => {
    const sealed = keyHistory(keys).map(
      (then) => SEALED_PREFIX + Buffer.from(encrypt(then, context, Buffer.from(value))).toString('base64url'),
    );
    return sealed.find((one) => known.has(one)) ?? (sealed[0] as string);
  });
}
