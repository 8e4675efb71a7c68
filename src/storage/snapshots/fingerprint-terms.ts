import type { FileStat } from './system-calls.ts';

// A fingerprint of directories is the sum of a hash of each entry's name and inode fields. These include the ctime, which every
// change through the file system advances and no program can set. Being a sum, it can be split between threads, and corrected
// for a few entries without looking at the others. It detects accidents; it is not a cryptographic hash.

/** The sum of two terms is still an exact number. */
const MODULUS = 2 ** 52;
export const addTerms = (a: number, b: number): number => (a + b) % MODULUS;
export const negated = (term: number): number => (MODULUS - term) % MODULUS;

function mix(state: number, value: number, multiplier: number): number {
  const product = Math.imul(state ^ value, multiplier);
  return product ^ (product >>> 15);
}

export function hashOf(text: string): number {
  let hash = 0x811c9dc5;
  for (let i = 0; i < text.length; i++) hash = mix(hash, text.charCodeAt(i), 0x9e3779b1);
  return hash >>> 0;
}

/** One entry's term of the sum. A part's own directory has the empty name. */
export function termOf(name: string, stat: FileStat): number {
  const { inode, mode, uid, gid, size, mtime, mtimeNs, ctime, ctimeNs } = stat;
  let low = hashOf(name);
  let high = ~low;
  for (const value of [ctimeNs, ctime, mtimeNs, mtime, inode, size, mode, uid, gid]) {
    low = mix(low, value, 0x85ebca6b);
    high = mix(high, value, 0xc2b2ae35);
  }
  return (high >>> 12) * 2 ** 32 + (low >>> 0);
}
