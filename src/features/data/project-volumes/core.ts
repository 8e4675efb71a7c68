import { type Static, Type } from 'typebox';
import type { FeatureCore } from '#core/peer/feature.ts';
import { addEvent, deleteDataSet, putDataSet } from '#core/state/change.ts';
import type { Change, ClusterState } from '#core/state/types.ts';
import { defineCommand, defineRecord } from '#core/state/descriptors.ts';
import { OK, refused } from '#core/state/results.ts';
import { stackEventSpecs } from '#core/state/stack-events.ts';
import { withBranch } from '#core/state/undo-points.ts';
import { type BranchRecord, dataSetOf, type DataSetRecord, newestBackup, partsOfDataSet } from '#model/backups.ts';
import { logHasReached } from '#model/cluster-version.ts';
import { taskId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { BackupSchema, CLOSED, DataSetIdSchema, Str, TaskIdSchema, Whole } from '#model/record-schemas.ts';
import { SEED_PATTERN } from '#model/task-spec.ts';
import { specsInUse } from '#features/applications/rolling-updates/model.ts';
import {
  editRecords,
  editsHook,
  pruneEdits,
  recordEdit,
  recordHomes,
  removeHomes,
  seedsOfEdits,
} from './core/edits.ts';
import { releaseShipped, shippedController } from './core/shipped.ts';

export { bindEdits, bindHomes, discardEditsOf, presentSeed, SETTLED_MS, withEdits } from './core/edits.ts';
export { shippedRefusal, storedShippedSeeds } from './core/shipped.ts';
export { applyTransfer, Transfer, transferRefusal } from './core/transfer.ts';

/** Versions of one bind that are kept although no task or revision uses them. */
const UNUSED_SEEDS_KEPT = 10;
export const CONFLICTS_NAMED = 20;
const CHOICES_VERSION = 11;

const bindPrefix = (seed: string): string => seed.slice(0, seed.lastIndexOf('-'));

/** Newest first. */
function seedSets({ dataSets }: ClusterState, prefix: string): DataSetRecord[] {
  const order = (set: DataSetRecord): number => newestBackup(set)?.generation.g ?? 0;
  const sets = [...dataSets.values()].filter(({ id }) => id.startsWith(prefix));
  return sets.sort((a, b) => order(b) - order(a) || (a.id < b.id ? -1 : 1));
}

/** The last upload of the bind that `seed` belongs to. */
export function newestSeed(state: ClusterState, seed: string): string | undefined {
  const [newest] = seedSets(state, bindPrefix(seed));
  return newest && partsOfDataSet(newest.id).taskName;
}

/** Records a snapshot under a name that no task has: a seed, or the data that a future task starts with. */
export const storeSnapshot = defineCommand({
  name: 'mounts.store',
  schema: Type.Object({ set: DataSetIdSchema, backup: BackupSchema }, CLOSED),
  apply: (change, { set, backup }) => {
    const { state, index } = change;
    const { taskName } = partsOfDataSet(set);
    const known = state.dataSets.get(set);
    const former = newestBackup(known);
    if (state.taskNames.has(taskName)) return refused('refused', `task ${taskName} exists; remove it first`);
    const isSeed = new RegExp(SEED_PATTERN).test(taskName);
    // A seed that is uploaded again has the same content. It becomes the newest, with the present times of its files.
    const isRenewed = isSeed && logHasReached(state, CHOICES_VERSION);
    if (former?.root === backup.root && !isRenewed) return OK;
    if ((former?.root ?? null) !== backup.parent && !isRenewed)
      return refused('stale', `${set} changed meanwhile; try again`);
    if (known === undefined && state.dataSets.size >= LIMITS.dataSets)
      return refused('limit', `${LIMITS.dataSets} data sets are kept already; remove some with task-org volume rm`);
    const isOther = ({ root }: { root: string }): boolean => root !== backup.root;
    let branches: readonly BranchRecord[] = known?.branches.filter(isOther) ?? [];
    if (known !== undefined && former !== undefined && !isRenewed) {
      const { chosen: _, ...kept } = former;
      const reason = 'the newest before its volumes were rearranged';
      const cause = { reason, isUndoPoint: true, replacedBy: backup.root } as const;
      const added = withBranch(change, { ...known, branches }, kept, cause);
      if ('code' in added) return added;
      branches = added.branches;
    }
    // Above every earlier generation of this name, and below the first one of the next task.
    const generation = { epoch: state.cluster?.epoch ?? 0, g: index };
    const backups = [
      ...(known?.backups.slice(0, -1).filter(isOther) ?? []),
      { ...backup, generation, chosen: true as const },
    ];
    putDataSet(change, { id: set, taskId: known?.taskId ?? taskId('none'), backups, branches });
    if (isSeed) pruneSeeds(change, bindPrefix(taskName), UNUSED_SEEDS_KEPT);
    return OK;
  },
});

export const SeedPrefix = Type.String({ pattern: '^files-[0-9a-f]{12}-$' });

export const removeSeeds = defineCommand({
  name: 'mounts.remove-seeds',
  schema: Type.Object({ prefix: SeedPrefix }, CLOSED),
  apply: (change, { prefix }) => {
    removeHomes(change, prefix);
    pruneSeeds(change, prefix, 0);
    for (const records of [choiceRecords, liveRecords])
      for (const [volume, { seed }] of records.all(change.state))
        if (seed.startsWith(prefix)) records.delete(change, volume);
    return OK;
  },
});

function pruneSeeds(change: Change, prefix: string, keep: number): void {
  const specs = [...specsInUse(change.state), ...stackEventSpecs.all(change.state).values()];
  const names = specs.flatMap((spec) => [spec.name, ...spec.volumes.flatMap((v) => v.seed ?? [])]);
  const used = new Set([...names, ...seedsOfEdits(change.state, names)].map((name) => dataSetOf(name, 0)));
  const sets = seedSets(change.state, prefix);
  // The largest version may be the last copy of a library that a client of an earlier release replaced by an empty directory.
  const size = (set: DataSetRecord): number => newestBackup(set)?.sizeBytes ?? 0;
  const [largest] =
    keep > 0 && logHasReached(change.state, CHOICES_VERSION) ? sets.toSorted((a, b) => size(b) - size(a)) : [];
  for (const set of sets.filter(({ id }) => !used.has(id)).slice(keep)) if (set !== largest) deleteDataSet(change, set);
  pruneEdits(change);
}

export const Seed = Type.String({ pattern: SEED_PATTERN });
export const DeliveryId = Type.String({ pattern: '^[0-9a-f]{12,32}$' });
export const Choice = Type.Enum(['merge', 'delete-files', 'use-project', 'use-cluster']);
export type Choice = Static<typeof Choice>;

const FileList = Type.Object(
  { count: Whole(), sizeBytes: Whole(), paths: Type.Array(Str(200), { maxItems: CONFLICTS_NAMED }) },
  CLOSED,
);
export type FileList = Static<typeof FileList>;

export const Summary = Type.Object({
  withheld: Type.Optional(
    Type.Enum(['conflict', 'deletions', 'older', 'restored'], { description: 'why nothing is delivered' }),
  ),
  deleted: FileList,
  overwritten: FileList,
  conflicts: FileList,
});
export type Summary = Static<typeof Summary>;
export const Delivery = Type.Object({ ...Summary.properties, id: DeliveryId }, CLOSED);

/** How `seed` is to be merged once. With `undoes`, that delivery is reversed instead. */
export const BindChoice = Type.Object(
  { seed: Seed, choice: Choice, id: DeliveryId, undoes: Type.Optional(DeliveryId) },
  CLOSED,
);

/** By volume. */
export const choiceRecords = defineRecord({
  prefix: 'mount-choice',
  schema: Type.Object({ ...BindChoice.properties, isApplied: Type.Optional(Type.Literal(true)) }, CLOSED),
  restorable: true,
});

export const recordChoice = defineCommand({
  name: 'mounts.choose',
  schema: Type.Object({ volume: Str(63), choice: BindChoice }, CLOSED),
  apply: (change, { volume, choice }) => {
    choiceRecords.put(change, volume, choice);
    if (choice.choice === 'use-cluster' || choice.choice === 'use-project') liveRecords.delete(change, volume);
    return OK;
  },
});

/** By volume: a bind whose directory became a live folder. Unlike a live seed, this needs no restart of its task. */
export const liveRecords = defineRecord({
  prefix: 'mount-live',
  schema: Type.Object({ seed: Seed }, CLOSED),
  exportedSince: CHOICES_VERSION,
  restorable: true,
});

export const recordLive = defineCommand({
  name: 'mounts.live',
  schema: Type.Object({ volume: Str(63), seed: Seed }, CLOSED),
  apply: (change, { volume, seed }) => {
    liveRecords.put(change, volume, { seed });
    return OK;
  },
});

export const Conflicts = Type.Object(
  {
    taskId: TaskIdSchema,
    volume: Str(63),
    seed: Str(63),
    count: Whole(),
    paths: Type.Array(Str(512), { maxItems: CONFLICTS_NAMED }),
    /** Since version 11. */
    delivery: Type.Optional(Delivery),
  },
  CLOSED,
);

/** By `TASKID.VOLUME`: the last delivery. `count` and `paths` are the local edits that it withheld. */
export const conflictRecords = defineRecord({ prefix: 'mount-conflict', schema: Conflicts });

export const reportConflicts = defineCommand({
  name: 'mounts.conflicts',
  schema: Conflicts,
  apply: (change, report) => {
    const { state } = change;
    const { volume, delivery } = report;
    const { name, stack } = state.tasks.get(report.taskId)?.spec ?? {};
    if (name === undefined) return refused('not_found', `no task ${report.taskId}`);
    for (const [id, old] of conflictRecords.all(state))
      if (!state.tasks.has(old.taskId)) conflictRecords.delete(change, id);
    const id = `${report.taskId}.${report.volume}`;
    const choice = choiceRecords.get(state, volume);
    if (choice && choice.id === delivery?.id) choiceRecords.put(change, volume, { ...choice, isApplied: true });
    if (report.count === 0 && delivery === undefined) conflictRecords.delete(change, id);
    else conflictRecords.put(change, id, report);
    const replaced = report.count === 0 && delivery ? delivery.deleted.count + delivery.overwritten.count : 0;
    // A new task reports the last delivery of its data again.
    if (replaced > 0 && !(choice?.isApplied && choice.id === delivery?.id)) {
      const undo = `task-org compose -p ${stack} restore-files ${volume} ${delivery?.id}`;
      addEvent(
        change,
        'mount.replaced',
        name,
        `task ${name}: ${replaced} file(s) deleted or overwritten; to undo: ${undo}`,
      );
    }
    if (report.count > 0) {
      const paths = report.paths
        .map((path) => path || report.volume)
        .join(', ')
        .slice(0, 800);
      addEvent(change, 'mount.conflict', name, `task ${name}: ${report.count} local edit(s) not delivered: ${paths}`);
    }
    return OK;
  },
});

export const projectVolumesCore: FeatureCore = {
  records: [conflictRecords, choiceRecords, liveRecords, ...editRecords],
  afterApply: editsHook,
  commands: [
    recordHomes,
    recordEdit,
    storeSnapshot,
    removeSeeds,
    reportConflicts,
    recordChoice,
    recordLive,
    releaseShipped,
  ],
  controllers: [shippedController],
};
