import { Type } from 'typebox';
import { afterRelease, withHold, withoutHold } from '#core/state/backup-holds.ts';
import { addEvent, putDataSet } from '#core/state/change.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { OK, refused } from '#core/state/results.ts';
import { asBackup } from '#core/state/undo-points.ts';
import { checkFailure, LiveCheckSchema, mayBeDamaged } from '#model/backup-checks.ts';
import { ChunkIdSchema, Closed, DataSetIdSchema, Str } from '#model/record-schemas.ts';
import { CAUSES_VERSION } from '#model/cause.ts';
import { logHasReached } from '#model/cluster-version.ts';
import { damageOf, isHeldFor, mismatchText } from '#model/released/causes.ts';

/** Records a comparison with the live volume. If the volume may be the damaged side, the compared backup is held. */
export const recordLiveCheck = defineCommand({
  name: 'backup.compared',
  schema: Closed({ set: DataSetIdSchema, check: LiveCheckSchema }),
  apply: (change, { set, check }) => {
    const known = change.state.dataSets.get(set);
    if (known === undefined) return refused('not_found', `nothing is kept of ${set}`);
    const failure = checkFailure(check);
    // Every later check would report the same damage, and hold one more backup for it.
    const isKnown = check.different === 0 && known.backups.some(({ held }) => isHeldFor(held, check));
    // If the compared backup has expired meanwhile, the newest has the same content for files that did not change.
    const backup = known.backups.find(({ root }) => root === check.root) ?? known.backups.at(-1);
    const isHeld = backup !== undefined && mayBeDamaged(check) && !isKnown;
    const damage = damageOf(check);
    const hold = { reason: mismatchText(damage), ...(logHasReached(change.state, CAUSES_VERSION) && { damage }) };
    const held = isHeld ? withHold(known, backup.root, { cause: 'mismatch', ...hold }) : known;
    putDataSet(change, { ...held, compared: check });
    if (failure !== '') addEvent(change, 'backup.mismatch', set, `${set}: backup and volume differ: ${failure}`);
    return OK;
  },
});

/** First records version that has `isEmptied`: most of the folder was deleted, and not with its project. */
export const EMPTIED_VERSION = 15;

/** Holds the backup from before the files of a live folder were deleted. Unlike a drop in size, that is known only to the peer that saw it. */
export const holdBackup = defineCommand({
  name: 'backup.hold',
  schema: Closed({
    set: DataSetIdSchema,
    root: ChunkIdSchema,
    liveFolder: Str(1024),
    isEmptied: Type.Optional(Type.Literal(true)),
  }),
  apply: (change, { set, root, liveFolder, isEmptied }) => {
    const known = change.state.dataSets.get(set);
    const backup = known?.backups.find((one) => one.root === root);
    if (known === undefined || backup === undefined) return refused('not_found', `${set} has no such backup`);
    const files = `files of the live folder ${liveFolder.slice(-900).toWellFormed()} were deleted`;
    const reason = isEmptied ? `most ${files}` : `${files} with the project's folder`;
    // This reason says more than that of a drop in size.
    const backups = known.backups.map((one) =>
      one === backup && one.held?.cause === 'shrunk' ? withoutHold(one) : one,
    );
    putDataSet(change, withHold({ ...known, backups }, root, { cause: 'shrunk', reason, liveFolder }));
    addEvent(change, 'backup.shrunk', set, `${set}: backup ${root} is held: ${reason}`);
    return OK;
  },
});

/** Releases a data set's holds, so that those backups expire like any other. */
export const releaseHolds = defineCommand({
  name: 'backup.release',
  schema: Closed({ set: DataSetIdSchema }),
  apply: (change, { set }) => {
    const known = change.state.dataSets.get(set);
    if (known === undefined) return refused('not_found', `nothing is kept of ${set}`);
    if (!known.backups.some(({ held }) => held) && known.heldOffsite === undefined) return OK;
    putDataSet(change, afterRelease(known));
    addEvent(change, 'backup.released', set, `held backups of ${set} released`);
    return OK;
  },
});

/** Discards a branch, and keeps its data as the backup that it also is: one of the history, or a manual one. */
export const unbranchBackup = defineCommand({
  name: 'backup.unbranch',
  schema: Closed({ set: DataSetIdSchema, root: ChunkIdSchema }),
  apply: (change, { set, root }) => {
    const known = change.state.dataSets.get(set);
    const isBackup = known?.backups.some((one) => one.root === root);
    const branch = known?.branches.find((one) => one.root === root && (one.pinned || isBackup));
    if (!known?.backups.length || branch === undefined) return refused('not_found', `${set} has no such branch`);
    const backup = asBackup(branch);
    // The last one is the newest, whatever its time.
    const place = known.backups.findIndex((one, i) => one.at > backup.at || i === known.backups.length - 1);
    const branches = known.branches.filter((one) => one !== branch);
    const backups = isBackup ? known.backups : known.backups.toSpliced(place, 0, backup);
    putDataSet(change, { ...known, backups, branches });
    const kept = isBackup ? 'a backup' : 'a manual backup';
    addEvent(change, 'backup.dropped', set, `branch ${root} of ${set} discarded; it stays as ${kept}`);
    return OK;
  },
});
