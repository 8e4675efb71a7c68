import { type Static, Type } from 'typebox';
import type { FeatureCore } from '#core/peer/feature.ts';
import { deleteInvitation } from '#core/state/apply-cluster.ts';
import { addEvent } from '#core/state/change.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { KeyRotation, keyRotations, ROTATE_DATA_KEY, ROTATE_KEYS } from '#core/state/key-rotations.ts';
import { OK, refused } from '#core/state/results.ts';
import { digestOf } from '#core/state/stable.ts';
import type { Change, ClusterState } from '#core/state/types.ts';
import { LIMITS } from '#model/limits.ts';
import { CLOSED, Closed, Str } from '#model/record-schemas.ts';
import { replaceCertificates } from '#features/network/https-domains/core.ts';
import { accessDigest, ReplacedAccess, replaceAccess } from '#features/data/offsite/core.ts';

const NewKey = Type.Omit(KeyRotation, ['at'], CLOSED);

/** A repeated command has no effect. */
const isRecorded = (state: ClusterState, { number, sealedKey }: Static<typeof NewKey>): boolean =>
  digestOf(keyRotations.get(state, `${number}`)?.sealedKey) === digestOf(sealedKey);

/** The records hold their keys, so a removed machine could join with one. */
function revokeInvitations(change: Change): void {
  for (const id of [...change.state.invitations.keys()].sort()) deleteInvitation(change, id);
}

export const rotateKeys = defineCommand({
  name: ROTATE_KEYS,
  schema: Closed({
    rotation: NewKey,
    targets: ReplacedAccess,
    /** The `accessDigest` that `targets` was made from. */
    basis: Str(128),
  }),
  begins: () => ({ kind: 'key-rotation' }),
  apply: (change, { rotation, targets, basis }) => {
    const { state } = change;
    const { number } = rotation;
    if (isRecorded(state, rotation)) return OK;
    if (number !== keyRotations.all(state).size + 1 || basis !== accessDigest(state))
      return refused('stale', 'another rotation or a change of an off-site target came first; run it again');
    if (number >= LIMITS.dataKeys)
      return refused('limit', `the limit of ${LIMITS.dataKeys} keys is reached; restore an export into a new cluster`);
    keyRotations.put(change, `${number}`, { ...rotation, at: change.at });
    revokeInvitations(change);
    replaceAccess(change, targets);
    replaceCertificates(change);
    addEvent(change, 'keys.rotated', 'cluster', "the cluster's keys were replaced");
    return OK;
  },
});

export const DATA_ROTATION_VERSION = 15;
/** The other rotations are left for `rotate-keys`. */
export const MAX_DATA_ROTATION = 48;

/** What needs no step of the owner's after a removal. Without `rotation`, it only revokes the join tokens. */
export const rotateDataKey = defineCommand({
  name: ROTATE_DATA_KEY,
  schema: Closed({ rotation: Type.Optional(NewKey) }),
  apply: (change, { rotation }) => {
    const { state } = change;
    if (rotation !== undefined) {
      const { number } = rotation;
      if (isRecorded(state, rotation)) return OK;
      if (number !== keyRotations.all(state).size + 1) return refused('stale', 'another rotation came first');
      if (number > MAX_DATA_ROTATION) return refused('limit', 'the remaining rotations are left for rotate-keys');
      keyRotations.put(change, `${number}`, { ...rotation, at: change.at });
      addEvent(change, 'keys.rotated', 'cluster', "the cluster's data key was replaced");
    }
    revokeInvitations(change);
    return OK;
  },
});

export const keyRotationCore: FeatureCore = { records: [keyRotations], commands: [rotateKeys, rotateDataKey] };
