import { createCipheriv, type KeyObject } from 'node:crypto';

/** One for all: its results are compared on this machine only, and never shown. */
const NONCE = new Uint8Array(12);

/**
 * 16 bytes that tell two stretches apart: GMAC, six times as fast as a cryptographic hash. For whoever does not know the key (32 bytes)
 * two different ones look equal with a chance below 2^-100. (For a key that is no KeyObject, node:crypto takes longer than for the bytes.)
 */
export function gmac(key: KeyObject, bytes: Uint8Array): Buffer {
  const mac = createCipheriv('aes-256-gcm', key, NONCE);
  mac.setAAD(bytes);
  mac.final();
  return mac.getAuthTag();
}
