import { createCipheriv, type KeyObject } from 'node:crypto';

/** A fixed nonce is safe here, because tags are only compared on this machine and never revealed. */
const NONCE = new Uint8Array(12);

/**
 * A 16-byte fingerprint, six times as fast as a cryptographic hash. Without the 32-byte key, two inputs collide with probability
 * below 2^-100. Takes a KeyObject, because importing a raw key costs node:crypto more than the GMAC itself.
 */
export function gmac(key: KeyObject, bytes: Uint8Array): Buffer {
  const mac = createCipheriv('aes-256-gcm', key, NONCE);
  mac.setAAD(bytes);
  mac.final();
  return mac.getAuthTag();
}
