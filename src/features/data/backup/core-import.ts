import { Type } from 'typebox';
import { continueFrom, ownerOf } from '#core/state/apply-data.ts';
import { putDataSet } from '#core/state/change.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { OK, type Refusal, refused } from '#core/state/results.ts';
import type { ClusterState } from '#core/state/types.ts';
import { lastingBranches } from '#core/state/undo-points.ts';
import { type BackupRecord, backupOf, type ChunkId, type DataSetId, newestBackup } from '#model/backups.ts';
import type { Command, CommandMeta } from '#model/commands.ts';
import { taskId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { BackupSchema, Closed, DataSetIdSchema } from '#model/record-schemas.ts';

/** As many as fit in one command. */
export const MAX_IMPORTED_SETS = 64;

const REASON = 'the newest until an operator restored from an off-site snapshot';

/** Why the data sets cannot continue from these roots. Without a root, or `isFinal`, the present data is taken to differ. */
export function importRefusal(
  state: ClusterState,
  sets: readonly { readonly set: DataSetId; readonly root?: ChunkId }[],
  isFinal: boolean,
): Refusal | undefined {
  if (new Set(sets.map(({ set }) => set)).size < sets.length) return refused('refused', 'a data set is given twice');
  if (state.dataSets.size + sets.filter(({ set }) => !state.dataSets.has(set)).length > LIMITS.dataSets)
    return refused('limit', `data of at most ${LIMITS.dataSets} slots is kept; remove some with task-org volume rm`);
  for (const { set, root } of sets) {
    const known = state.dataSets.get(set);
    const owner = ownerOf(state, set);
    if (owner !== undefined && owner.task.spec.backup === undefined)
      return refused('refused', `task ${owner.task.spec.name} has no backups`);
    if (isFinal && owner?.task.desired === 'running' && !['finished', 'failed'].includes(owner.slot.state.kind))
      return refused('refused', `task ${owner.task.spec.name} was started meanwhile`);
    const added = isFinal && newestBackup(known)?.root === root ? 0 : 1;
    if (lastingBranches(state, known).filter((branch) => branch.root !== root).length + added > LIMITS.branchesPerSet)
      return refused('limit', `${set} has ${LIMITS.branchesPerSet} branches; remove some with task-org volume discard`);
  }
  return undefined;
}

/**
 * Makes stored snapshots the newest backups of their data sets, all or none, with undo points of the former ones. A data set
 * needs no task: the next task of its name starts from it.
 */
export const importBackups = defineCommand({
  name: 'backup.import',
  schema: Closed({
    sets: Type.Array(
      Closed({
        set: DataSetIdSchema,
        ...Type.Pick(BackupSchema, ['root', 'at', 'holders', 'files', 'sizeBytes']).properties,
        /** Absent for an off-site snapshot. */
        imported: Type.Optional(Type.Enum(['volumes', 'image-volumes'])),
      }),
      { maxItems: MAX_IMPORTED_SETS },
    ),
  }),
  apply: (change, { sets }) => {
    const { state, by, index } = change;
    const refusal = importRefusal(state, sets, true);
    if (refusal !== undefined) return refusal;
    for (const { set: id, imported, ...stored } of sets) {
      const { root, holders } = stored;
      const owner = ownerOf(state, id)?.task.id ?? taskId('none');
      const known = state.dataSets.get(id) ?? { id, taskId: owner, backups: [], branches: [] };
      const withHolders = <T extends BackupRecord>(one: T): T => (one.root === root ? { ...one, holders } : one);
      // `continueFrom` gives it its rank.
      const origin = { generation: { epoch: 0, g: 0 }, sequence: 1, parent: null, source: by, newBytes: 0 };
      const added = backupOf(known, root) === undefined ? [{ ...stored, ...origin, index, reason: '' }] : [];
      const branches = [...known.branches.map(withHolders), ...added];
      const mark = imported === 'image-volumes' && { hasImportedImageVolumes: true as const };
      const time = imported && { importedAt: stored.at };
      putDataSet(change, { ...known, ...mark, ...time, backups: known.backups.map(withHolders), branches });
      continueFrom(change, id, root, imported ? 'the newest until an operator imported Docker volumes' : REASON);
    }
    return OK;
  },
});

export type StagedBackup = { readonly set: DataSetId; readonly imported?: 'volumes' | 'image-volumes' } & Pick<
  BackupRecord,
  'root' | 'at' | 'holders' | 'files' | 'sizeBytes'
>;

export const importCommand = (meta: CommandMeta, staged: readonly StagedBackup[]): Command =>
  importBackups.create(meta, {
    sets: staged.map(({ set, root, at, holders, files, sizeBytes, imported }) => ({
      set,
      ...(imported && { imported }),
      root,
      at,
      holders: [...holders],
      files,
      sizeBytes,
    })),
  });
