import { Type } from 'typebox';
import { backupDrop, ownerOf, whyFilesStay } from '#core/state/apply-data.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { activeVolume } from '#core/state/replicated-volumes.ts';
import { OK, refused } from '#core/state/results.ts';
import { openTrash } from '#core/state/trash.ts';
import type { Change } from '#core/state/types.ts';
import { MAX_HELD } from '#model/backup-checks.ts';
import { type BackupRecord, type DataSetId, partsOfDataSet, snapshotsOf } from '#model/backups.ts';
import type { ApplyResult } from '#model/commands.ts';
import { LIMITS } from '#model/limits.ts';
import { ChunkIdSchema, Closed, DataSetIdSchema } from '#model/record-schemas.ts';

// The removals of data that no task uses, and of single backups. Each makes one entry of the trash.

/** As many as a data set can have. */
export const MAX_DISCARDED = LIMITS.backupsPerSet + LIMITS.pinnedBackupsPerSet + 2 * MAX_HELD + LIMITS.branchesPerSet;

function trashSets(change: Change, sets: readonly DataSetId[]): ApplyResult {
  const { state } = change;
  for (const set of sets) {
    if (ownerOf(state, set) !== undefined) return refused('refused', `${set} is the data of an existing task`);
    if (!state.dataSets.has(set) && activeVolume(state, set) === undefined)
      return refused('not_found', `nothing is kept of ${set}`);
    const refusal = whyFilesStay(state, set);
    if (refusal !== undefined) return refusal;
  }
  const [first] = sets;
  if (first === undefined) return OK;
  openTrash(change, { kind: 'task', name: partsOfDataSet(first).taskName, isPartial: true }, []);
  for (const set of sets) backupDrop(change, { set, roots: [], all: true });
  return OK;
}

/** Moves data sets of one removed task to the trash, with their replicated volumes. */
export const trashDataSets = defineCommand({
  name: 'trash.add-sets',
  schema: Closed({ sets: Type.Array(DataSetIdSchema, { minItems: 1, maxItems: LIMITS.replicasPerTask }) }),
  apply: (change, { sets }) => trashSets(change, sets),
});

/** Moves backups and branches to the trash. The last ones of a removed task take the rest of its data set along. */
export const trashBackups = defineCommand({
  name: 'trash.add-backups',
  schema: Closed({ set: DataSetIdSchema, roots: Type.Array(ChunkIdSchema, { minItems: 1, maxItems: MAX_DISCARDED }) }),
  apply: (change, { set, roots }) => {
    const known = change.state.dataSets.get(set);
    if (known === undefined) return refused('not_found', `nothing is kept of ${set}`);
    const isChosen = ({ root }: BackupRecord): boolean => roots.includes(root);
    const isWhole = snapshotsOf(known).every(isChosen) && known.heldOffsite === undefined;
    if (isWhole && ownerOf(change.state, set) === undefined) return trashSets(change, [set]);
    const result = backupDrop(change, { set, roots, all: false });
    if (!result.ok) return result;
    // The entry is opened on a copy of the change, so that it takes nothing that a hook deletes afterwards.
    const trashing = { ...change };
    openTrash(trashing, { kind: 'backups', name: partsOfDataSet(set).taskName }, []);
    const removed = { backups: known.backups.filter(isChosen), branches: known.branches.filter(isChosen) };
    trashing.trash?.keep('data', set, { id: set, taskId: known.taskId, ...removed });
    return OK;
  },
});

/** Keeps a backup for as long as the trash does, also if it expires from its data set before. */
export const copyBackupToTrash = defineCommand({
  name: 'trash.copy-backup',
  schema: Closed({ set: DataSetIdSchema, root: ChunkIdSchema }),
  apply: (change, { set, root }) => {
    const known = change.state.dataSets.get(set);
    const backup = known?.backups.find((one) => one.root === root);
    if (known === undefined || backup === undefined) return refused('not_found', `${set} has no backup ${root}`);
    const trashing = { ...change };
    openTrash(trashing, { kind: 'backups', name: partsOfDataSet(set).taskName }, []);
    trashing.trash?.keep('data', set, { id: set, taskId: known.taskId, backups: [backup], branches: [] });
    return OK;
  },
});
