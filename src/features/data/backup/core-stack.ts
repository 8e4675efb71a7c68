import { Type } from 'typebox';
import { backupChoose, ownerOf } from '#core/state/apply-data.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { OK, type Refusal, refused } from '#core/state/results.ts';
import type { ClusterState } from '#core/state/types.ts';
import { lastingBranches } from '#core/state/undo-points.ts';
import { backupOf, type ChunkId, type DataSetId, newestBackup } from '#model/backups.ts';
import { LIMITS } from '#model/limits.ts';
import { ChunkIdSchema, Closed, DataSetIdSchema } from '#model/record-schemas.ts';

/** Why a data set cannot continue from a backup. `pending`: branches that may be added before the choice is made. */
export function choiceRefusal(state: ClusterState, set: DataSetId, root: ChunkId, pending = 0): Refusal | undefined {
  const known = state.dataSets.get(set);
  if (known === undefined || backupOf(known, root) === undefined)
    return refused('not_found', `${set} has no backup or branch ${root}`);
  const added = newestBackup(known)?.root === root ? pending : 1;
  if (lastingBranches(state, known).filter((branch) => branch.root !== root).length + added > LIMITS.branchesPerSet)
    return refused('limit', `${set} has ${LIMITS.branchesPerSet} branches; remove some with task-org volume discard`);
  return undefined;
}

export const BackupChoices = Type.Array(Closed({ set: DataSetIdSchema, root: ChunkIdSchema }), { maxItems: 256 });

/** `backup.choose` for several data sets: all of them or none. */
export const chooseBackups = defineCommand({
  name: 'backup.choose-all',
  schema: Closed({ choices: BackupChoices }),
  apply: (change, { choices }) => {
    const { state, by, at } = change;
    if (new Set(choices.map(({ set }) => set)).size < choices.length)
      return refused('refused', 'a data set is given twice');
    for (const { set, root } of choices) {
      const owner = ownerOf(state, set);
      if (owner?.task.desired === 'running' && !['finished', 'failed'].includes(owner.slot.state.kind))
        return refused('refused', `task ${owner.task.spec.name} was started meanwhile`);
      const refusal = choiceRefusal(state, set, root);
      if (refusal !== undefined) return refusal;
    }
    for (const choice of choices) backupChoose(change, { type: 'backup.choose', by, at, ...choice });
    return OK;
  },
});
