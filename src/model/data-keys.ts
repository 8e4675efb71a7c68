import { TaskOrgError } from './errors.ts';

/** The cluster's data keys, newest first. */
type Keys = readonly Uint8Array[];

/** Throws refused on a witness, whose ring is empty. Call it before anything that needs a key. */
export function newestKey([key]: Keys): Uint8Array {
  if (key !== undefined) return key;
  throw new TaskOrgError('refused', 'this needs the data key, which a witness does not have', {
    hint: 'use a machine that is not a witness',
  });
}

/**
 * Ends a key that replaced only the data key. The cluster's CA and the recovery keys stay those of the key before. The key itself says
 * so, because exports and helper processes get the keys without the records.
 */
const DATA_ONLY = Buffer.from('torg:d');

export const asDataOnlyKey = (random: Uint8Array): Uint8Array =>
  Buffer.concat([random.subarray(0, -DATA_ONLY.length), DATA_ONLY]);

/** The keys as they were after the last rotation of all keys. */
export function keysOfFullRotation(keys: Keys): Keys {
  const newest = keys.findIndex((key) => !DATA_ONLY.equals(key.subarray(-DATA_ONLY.length)));
  return keys.slice(Math.max(0, newest));
}

/** The number of that rotation, or 0. */
export const lastFullRotation = (keys: Keys): number => keysOfFullRotation(keys).length - 1;
