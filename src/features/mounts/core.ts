import { Type } from 'typebox';
import type { FeatureCore } from '../../core/peer/feature.ts';
import { addEvent, deleteDataSet, putDataSet } from '../../core/state/change.ts';
import type { Change } from '../../core/state/types.ts';
import { defineCommand, defineRecord } from '../../core/state/descriptors.ts';
import { OK, refused } from '../../core/state/results.ts';
import { type DataSetRecord, dataSetOf, newestBackup, partsOfDataSet } from '../../model/backups.ts';
import { taskId } from '../../model/ids.ts';
import { LIMITS } from '../../model/limits.ts';
import { BackupSchema, CLOSED, DataSetIdSchema, Str, TaskIdSchema, Whole } from '../../model/record-schemas.ts';
import { SEED_PATTERN } from '../../model/task-spec.ts';
import { specsInUse } from '../rollout/model.ts';
import { releaseShipped, shippedController } from './core/shipped.ts';

export { shippedRefusal, storedShippedSeeds } from './core/shipped.ts';
export { applyTransfer, TRANSFER_VERSION, Transfer, transferRefusal } from './core/transfer.ts';

/** Versions of one bind that are kept although no task or revision uses them. */
const UNUSED_SEEDS_KEPT = 10;
export const CONFLICTS_NAMED = 20;

/** Records a snapshot under a name that no task has: a seed, or the data that a future task starts with. */
export const storeSnapshot = defineCommand({
  name: 'mounts.store',
  schema: Type.Object({ set: DataSetIdSchema, backup: BackupSchema }, CLOSED),
  since: 8,
  apply: (change, { set, backup }) => {
    const { state, index } = change;
    const { taskName } = partsOfDataSet(set);
    const known = state.dataSets.get(set);
    const former = newestBackup(known);
    if (state.taskNames.has(taskName)) return refused('refused', `task ${taskName} exists; remove it first`);
    if (former?.root === backup.root) return OK;
    if ((former?.root ?? null) !== backup.parent) return refused('stale', `${set} changed meanwhile; try again`);
    if (known === undefined && state.dataSets.size >= LIMITS.dataSets)
      return refused('limit', `${LIMITS.dataSets} data sets are kept already; remove some with task-org volume rm`);
    const isOther = ({ root }: { root: string }): boolean => root !== backup.root;
    const branches = known?.branches.filter(isOther) ?? [];
    if (former !== undefined) {
      const { chosen: _, ...kept } = former;
      branches.push({ ...kept, index, reason: 'the newest before its volumes were rearranged' });
    }
    if (branches.length > LIMITS.branchesPerSet)
      return refused('limit', `${set} has ${LIMITS.branchesPerSet} branches already; discard some of them first`);
    // Above every earlier generation of this name, and below the first one of the next task.
    const generation = { epoch: state.cluster?.epoch ?? 0, g: index };
    const backups = [
      ...(known?.backups.slice(0, -1).filter(isOther) ?? []),
      { ...backup, generation, chosen: true as const },
    ];
    putDataSet(change, { id: set, taskId: known?.taskId ?? taskId('none'), backups, branches });
    if (new RegExp(SEED_PATTERN).test(taskName))
      pruneSeeds(change, taskName.slice(0, taskName.lastIndexOf('-')), UNUSED_SEEDS_KEPT);
    return OK;
  },
});

export const removeSeeds = defineCommand({
  name: 'mounts.remove-seeds',
  schema: Type.Object({ prefix: Type.String({ pattern: '^files-[0-9a-f]{12}-$' }) }, CLOSED),
  since: 8,
  apply: (change, { prefix }) => {
    pruneSeeds(change, prefix, 0);
    return OK;
  },
});

function pruneSeeds(change: Change, prefix: string, keep: number): void {
  const { dataSets } = change.state;
  const names = specsInUse(change.state).flatMap((spec) => [spec.name, ...spec.volumes.flatMap((v) => v.seed ?? [])]);
  const used = new Set(names.map((name) => dataSetOf(name, 0)));
  const order = (set: DataSetRecord): number => newestBackup(set)?.generation.g ?? 0;
  const unused = [...dataSets.values()].filter(({ id }) => id.startsWith(prefix) && !used.has(id));
  unused.sort((a, b) => order(b) - order(a) || (a.id < b.id ? -1 : 1));
  for (const set of unused.slice(keep)) deleteDataSet(change, set);
}

export const Conflicts = Type.Object(
  {
    taskId: TaskIdSchema,
    volume: Str(63),
    seed: Str(63),
    count: Whole(),
    paths: Type.Array(Str(512), { maxItems: CONFLICTS_NAMED }),
  },
  CLOSED,
);

/** By `TASKID.VOLUME`: local edits that were not delivered. */
export const conflictRecords = defineRecord({ prefix: 'mount-conflict', schema: Conflicts, since: 8 });

export const reportConflicts = defineCommand({
  name: 'mounts.conflicts',
  schema: Conflicts,
  since: 8,
  apply: (change, report) => {
    const { state } = change;
    const name = state.tasks.get(report.taskId)?.spec.name;
    if (name === undefined) return refused('not_found', `no task ${report.taskId}`);
    for (const [id, old] of conflictRecords.all(state))
      if (!state.tasks.has(old.taskId)) conflictRecords.delete(change, id);
    const id = `${report.taskId}.${report.volume}`;
    if (report.count === 0) conflictRecords.delete(change, id);
    else {
      conflictRecords.put(change, id, report);
      const paths = report.paths
        .map((path) => path || report.volume)
        .join(', ')
        .slice(0, 800);
      addEvent(change, 'mount.conflict', name, `task ${name}: ${report.count} local edit(s) not delivered: ${paths}`);
    }
    return OK;
  },
});

export const mountsCore: FeatureCore = {
  records: [conflictRecords],
  commands: [storeSnapshot, removeSeeds, reportConflicts, releaseShipped],
  controllers: [shippedController],
};
