import type { Static } from 'typebox';
import { Bytes, Closed, Whole } from '#model/record-schemas.ts';
import { defineRecord } from './descriptors.ts';
import type { ClusterState } from './types.ts';

// The data keys after the first, which is in each data directory. Whatever a key encrypts is recorded later in the log than that key,
// so a peer that knows of a backup or a secret can also open it. A removed peer no longer receives the log.

export const ROTATE_KEYS = 'keys.rotate';
export const ROTATE_DATA_KEY = 'keys.rotate-data';

export const KeyRotation = Closed({
  /** From 1. */
  number: Whole(1),
  at: Whole(),
  /** The new data key, encrypted with the one before. */
  sealedKey: Bytes,
});
export type KeyRotation = Static<typeof KeyRotation>;

export const keyRotations = defineRecord({ prefix: 'key-rotation', schema: KeyRotation });

/** Oldest first. */
export const rotationsOf = (state: ClusterState): KeyRotation[] =>
  [...keyRotations.all(state).values()].sort((a, b) => a.number - b.number);

/** What a rotation's key is encrypted under. */
export const keyContext = (number: number): string => `data key ${number}`;

/** Recovery keys carry this from the first rotation on, which tells them from the keys that a removed machine may have. */
export const rotationMark = (clusterId: string, rotations: number): string | undefined =>
  rotations === 0 ? undefined : `${clusterId}/${rotations}`;
