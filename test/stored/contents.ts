import { createHash, hash } from 'node:crypto';

// What record-data.ts gives to a release. The archives hold it, so add to this file but change no value.

export const SECRET = 'swordfish';

/** Incompressible bytes, which depend only on `seed`. */
const noise = (seed: string, length: number): Buffer =>
  createHash('shake256', { outputLength: length }).update(seed).digest();

/** The volume `data` of the task `db` in its first backup. */
export const FIRST_FILES: Readonly<Record<string, Buffer>> = {
  rows: Buffer.from('first\n'),
  empty: Buffer.alloc(0),
  'photos/été 1.bin': noise('photo', 6000),
  // Several chunks.
  'photos/large.txt': Buffer.from(Array.from({ length: 30 }, (_, i) => `line ${i}\n`.repeat(20_000)).join('')),
};

/** In its newest backup, and in the export. */
export const EXPORTED_FILES: Readonly<Record<string, Buffer>> = { ...FIRST_FILES, rows: Buffer.from('second\n') };

/** On the disk when the power was cut. */
export const LAST_FILES: Readonly<Record<string, Buffer>> = {
  ...EXPORTED_FILES,
  unsaved: Buffer.from('in no backup\n'),
};

/** For comparisons, since a failed one of large buffers takes minutes to print. */
export const digestsOf = (files: Readonly<Record<string, Buffer>>): Record<string, string> =>
  Object.fromEntries(Object.entries(files).map(([name, bytes]) => [name, hash('sha256', bytes)]));
