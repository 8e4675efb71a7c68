import { isHeldForLoss, withoutHold } from '#core/state/backup-holds.ts';
import { MIN_LOSS, watchOf } from '#core/state/backup-watch.ts';
import { addEvent, putDataSet } from '#core/state/change.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { OK, refused } from '#core/state/results.ts';
import { type DataSetRecord, type FilesRequest, newestBackup } from '#model/backups.ts';
import { ChunkIdSchema, Closed, DataSetIdSchema } from '#model/record-schemas.ts';

// Ends a loss whose files have been put back.

/** As many as the default policy keeps in a row. */
const MAX_BETWEEN = 5;

/** For each loss of the set, reported or not, the comparison that tells whether the newest backup has its files again. */
export function awaitedReturns(set: DataSetRecord): FilesRequest[] {
  const root = newestBackup(set)?.root;
  if (root === undefined) return [];
  const episodes = [set.watch?.rewrite ?? [], set.watch?.slow ?? []].flat();
  return set.backups.slice(0, -1).flatMap((backup) => {
    const episode = episodes.find((one) => one.root === backup.root && one.lostFiles >= MIN_LOSS.files);
    // A hold of an earlier version, or for a live folder, does not say which files were in use.
    const settledBefore = isHeldForLoss(backup) ? (backup.held?.settledBefore ?? backup.at) : episode?.settledBefore;
    if (settledBefore === undefined) return [];
    const later = [...set.backups, ...set.branches].filter((one) => one.at > backup.at && one.root !== root);
    const between = [...new Set(later.toSorted((a, b) => a.at - b.at).map((one) => one.root))].slice(-MAX_BETWEEN);
    return between.length === 0 ? [] : { from: backup.root, between, root, settledBefore };
  });
}

/** The backup `root` has the files of the backup `from`. */
export const recordReturned = defineCommand({
  name: 'backup.returned',
  schema: Closed({ set: DataSetIdSchema, from: ChunkIdSchema, root: ChunkIdSchema }),
  apply: (change, { set, from, root }) => {
    const known = change.state.dataSets.get(set);
    const newest = newestBackup(known);
    if (known === undefined || newest?.root !== root)
      return refused('stale', `${root} is not the newest backup of ${set} any more`);
    const backup = known.backups.find((one) => one.root === from && isHeldForLoss(one));
    // The backups since then lack the files, so no further loss may start from one of them.
    const position = known.backups.findIndex((one) => one.root === from);
    const earlier = known.backups.slice(0, position < 0 ? undefined : position).map((one) => one.root);
    // The owner did not expect the data to shrink.
    const { lowMark: _lowMark, ...unmarked } = known;
    // If a restore has brought the files back, undoing it holds the backup that it made.
    const restored = [root, newest.parent];
    const undoPoint = known.branches.findLast(
      (one) => one.replacedBy && backup && one.at > backup.at && restored.includes(one.replacedBy),
    );
    const branches = known.branches.map((one) =>
      one === undoPoint && backup?.held ? { endedHold: backup.held, ...one } : one,
    );
    putDataSet(change, {
      ...(backup ? unmarked : known),
      backups: known.backups.map((one) => (one === backup ? withoutHold(one) : one)),
      branches,
      ...(known.watch && { watch: watchOf(known.watch, (one) => earlier.includes(one)) }),
    });
    if (backup)
      addEvent(change, 'backup.released', set, `${set}: backup ${from} is held no longer: its files are back`);
    return OK;
  },
});
