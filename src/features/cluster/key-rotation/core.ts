import { Type } from 'typebox';
import type { FeatureCore } from '#core/peer/feature.ts';
import { deleteInvitation } from '#core/state/apply-cluster.ts';
import { addEvent } from '#core/state/change.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { KEY_ROTATION_VERSION, KeyRotation, keyRotations, ROTATE_KEYS } from '#core/state/key-rotations.ts';
import { OK, refused } from '#core/state/results.ts';
import { digestOf } from '#core/state/stable.ts';
import { LIMITS } from '#model/limits.ts';
import { CLOSED, Closed, Str } from '#model/record-schemas.ts';
import { replaceCertificates } from '#features/network/https-domains/core.ts';
import { accessDigest, ReplacedAccess, replaceAccess } from '#features/data/offsite/core.ts';

export const rotateKeys = defineCommand({
  name: ROTATE_KEYS,
  since: KEY_ROTATION_VERSION,
  schema: Closed({
    rotation: Type.Omit(KeyRotation, ['at'], CLOSED),
    targets: ReplacedAccess,
    /** The `accessDigest` that `targets` was made from. */
    basis: Str(128),
  }),
  begins: () => ({ kind: 'key-rotation' }),
  apply: (change, { rotation, targets, basis }) => {
    const { state } = change;
    const { number, sealedKey } = rotation;
    // A repeated command has no effect.
    if (digestOf(keyRotations.get(state, `${number}`)?.sealedKey) === digestOf(sealedKey)) return OK;
    if (number !== keyRotations.all(state).size + 1 || basis !== accessDigest(state))
      return refused('stale', 'another rotation or a change of an off-site target came first; run it again');
    if (number >= LIMITS.dataKeys)
      return refused('limit', `the limit of ${LIMITS.dataKeys} keys is reached; restore an export into a new cluster`);
    keyRotations.put(change, `${number}`, { ...rotation, at: change.at });
    for (const id of [...state.invitations.keys()].sort()) deleteInvitation(change, id);
    replaceAccess(change, targets);
    replaceCertificates(change);
    addEvent(change, 'keys.rotated', 'cluster', "the cluster's keys were replaced");
    return OK;
  },
});

export const keyRotationCore: FeatureCore = { records: [keyRotations], commands: [rotateKeys] };
