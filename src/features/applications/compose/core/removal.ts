import { type Static, Type } from 'typebox';
import { adoptions, whyNotRunnable } from '#core/state/adoptions.ts';
import { dataSetsOf } from '#core/state/apply-data.ts';
import { taskRemove } from '#core/state/apply-tasks.ts';
import { addEvent, deleteDataSet, putDataSet } from '#core/state/change.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { whyFoldersStay } from '#core/state/groups.ts';
import { granteeId, ownGrants } from '#core/state/host-grants.ts';
import {
  activeVolume,
  discardVolume,
  discardVolumesOf,
  hasUnsavedWrites,
  IN_PLACE_VERSION,
} from '#core/state/replicated-volumes.ts';
import { OK, refused } from '#core/state/results.ts';
import { awaitFirstBackups, openTrash, TRASH_VERSION } from '#core/state/trash.ts';
import type { ApplyHook, Change, ClusterState } from '#core/state/types.ts';
import { type DataSetId, dataSetOf, newestBackup, partsOfDataSet } from '#model/backups.ts';
import { logHasReached } from '#model/cluster-version.ts';
import { LIMITS } from '#model/limits.ts';
import { BackupSchema, Closed, DataSetIdSchema } from '#model/record-schemas.ts';
import type { TaskRecord } from '#model/records.ts';
import { SeedPrefix } from '#features/data/project-volumes/core.ts';
import { STACK_LIMITS, StackName, stacks, stackTasks } from '../model.ts';
import { closeRevision, dropRevisions, recordEvent, revisionsOf } from './revisions.ts';

// Removes a stack, with all, some or none of its data.

/** `rest`: the set's newest backup without the deleted volumes. The set then continues from it, and keeps its earlier backups. */
const DeletedSet = Closed({ set: DataSetIdSchema, rest: Type.Optional(BackupSchema) });
export type DeletedSet = Static<typeof DeletedSet>;

const RemoveBody = Closed({
  name: StackName,
  data: Type.Boolean(),
  /** What is deleted goes to the trash. With `data`, so do the project files. Without it, only `sets` are deleted. */
  trash: Type.Optional(
    Closed({
      seedPrefix: SeedPrefix,
      sets: Type.Array(DeletedSet, { maxItems: LIMITS.replicasPerTask }),
      unsaved: Type.Optional(Type.Array(StackName, { maxItems: STACK_LIMITS.services })),
    }),
  ),
});
export type RemoveBody = Static<typeof RemoveBody>;

export function dataOwnersAfter({ state }: Change, stack: string, removed: readonly TaskRecord[]): string[] {
  // With `history: offsite`, a task leaves a replicated volume and no backup.
  const hasVolume = (name: string): boolean =>
    logHasReached(state, IN_PLACE_VERSION) && activeVolume(state, dataSetOf(name, 0)) !== undefined;
  const hasData = (name: string): boolean =>
    !state.taskNames.has(name) && (dataSetsOf(state, name).length > 0 || hasVolume(name));
  const earlier = stacks.get(state, stack)?.dataOwners.filter(hasData) ?? [];
  // A task's first backup may arrive after its removal.
  const added = removed.filter(({ spec }) => spec.backup !== undefined || hasData(spec.name));
  return [...new Set([...earlier, ...added.map(({ spec }) => spec.name)])].slice(-STACK_LIMITS.dataOwners);
}

/** Removes all tasks of a stack; with `data`, also their backups. Removing a stack that does not exist does nothing. */
export const removeStack = defineCommand({
  name: 'stack.remove',
  schema: RemoveBody,
  apply: (change, { name, data, trash }) => {
    const { state, by, at } = change;
    const record = stacks.get(state, name);
    const tasks = stackTasks(state, name);
    const isInUse = whyFoldersStay(state, tasks);
    if (isInUse !== undefined) return refused('refused', isInUse);
    const outdated = trash?.sets.find((one) => isOutdated(state, one));
    if (outdated !== undefined) return refused('stale', `${outdated.set} has changed meanwhile; try again`);
    const exists = record !== undefined || tasks.length > 0 || revisionsOf(state, name).length > 0;
    if (tasks.length > 0 && revisionsOf(state, name).length > 0 && whyNotRunnable(state, name) === undefined)
      recordEvent(change, name, { kind: 'deletion' });
    if (trash !== undefined && exists && (data || trash.sets.length > 0))
      openEntry(change, { name, data, trash }, tasks);
    if (data) adoptions.delete(change, name);
    if (data) ownGrants.delete(change, granteeId({ kind: 'stack', name }));
    // A restore from the trash continues that revision.
    if (change.trash === undefined) closeRevision(change, name);
    dropRevisions(change, name, data);
    if (record === undefined && tasks.length === 0) return OK;
    for (const task of tasks) {
      if (trash?.sets.some(({ set }) => set === dataSetOf(task.spec.name, 0))) awaitFirstBackups(change, task);
      taskRemove({ ...change, isChecked: true }, { type: 'task.remove', by, at, taskId: task.id, data });
    }
    for (const one of trash?.sets ?? []) deleteSet(change, one);
    const dataOwners = dataOwnersAfter(change, name, tasks);
    if (data) for (const set of dataOwners.flatMap((owner) => dataSetsOf(state, owner))) deleteDataSet(change, set);
    if (data && logHasReached(state, IN_PLACE_VERSION)) for (const owner of dataOwners) discardVolumesOf(change, owner);
    if (data || record === undefined || dataOwners.length === 0) stacks.delete(change, name);
    else stacks.put(change, name, { ...record, deployment: 'removed', updatedAt: at, dataOwners });
    const deleted = change.trash ? `, with ${data ? '' : 'some of '}its data, to the trash` : ', with its data';
    addEvent(change, 'stack.removed', name, `stack ${name} removed${data || change.trash ? deleted : ''}`);
    return OK;
  },
});

/** Moves data that a removed service has left to the trash, while the rest of its stack stays. */
export const removeServiceData = defineCommand({
  name: 'stack.remove-data',
  schema: Closed({ task: StackName, sets: Type.Array(DeletedSet, { minItems: 1, maxItems: LIMITS.replicasPerTask }) }),
  apply: (change, { task, sets }) => {
    const { state } = change;
    if (sets.some(({ set }) => partsOfDataSet(set).taskName !== task))
      return refused('refused', `not all data sets belong to ${task}`);
    if (state.taskNames.has(task) || sets.some((one) => isOutdated(state, one)))
      return refused('stale', `the data of ${task} has changed meanwhile; try again`);
    openTrash(change, { kind: 'task', name: task, isPartial: true }, []);
    for (const one of sets) deleteSet(change, one);
    return OK;
  },
});

/** Notes when the data of a moved volume's holder is deleted, by whichever command. The former holders' copies are outdated. */
export const trackDeletedHolders: ApplyHook = {
  since: TRASH_VERSION,
  run: (change) => {
    const deleted = [...change.dataSets].filter((set) => !change.state.dataSets.has(set));
    if (deleted.length === 0) return;
    const isDeleted = (holder: string): boolean => deleted.includes(dataSetOf(holder, 0));
    for (const [name, record] of [...stacks.all(change.state)].sort(([a], [b]) => (a < b ? -1 : 1)))
      if (Object.values(record.volumeHolders ?? {}).some(isDeleted))
        stacks.put(change, name, { ...record, holderDeletedAt: change.index });
  },
};

const isOutdated = (state: ClusterState, { set, rest }: DeletedSet): boolean =>
  rest !== undefined && (rest.parent !== newestBackup(state.dataSets.get(set))?.root || hasUnsavedWrites(state, set));

function openEntry(change: Change, { name, data, trash }: Required<RemoveBody>, tasks: readonly TaskRecord[]): void {
  const { state } = change;
  const [record, adoption] = [stacks.get(state, name), adoptions.get(state, name)];
  // The removal ends an adoption that is under way, and Docker keeps the present data.
  if (adoption?.phase === 'copying' || adoption?.phase === 'starting')
    adoptions.put(change, name, { ...adoption, phase: 'failed', attempt: '' });
  const entry = {
    kind: 'stack',
    name,
    ...(!data && { isPartial: true as const }),
    ...(trash.unsaved && { unsaved: trash.unsaved }),
  } as const;
  openTrash(change, entry, whyNotRunnable(state, name) === undefined ? tasks : []);
  if (record !== undefined) change.trash?.keep(stacks.prefix, name, record);
}

function deleteSet(change: Change, { set: id, rest }: { set: DataSetId; rest?: DeletedSet['rest'] }): void {
  const set = change.state.dataSets.get(id);
  if (set !== undefined) deleteDataSet(change, set);
  discardVolume(change, id);
  if (set === undefined || rest === undefined) return;
  // Above every earlier generation of this name, and below the first one of the next task.
  const generation = { epoch: change.state.cluster?.epoch ?? 0, g: change.index };
  const isOther = ({ root }: { readonly root: string }): boolean => root !== rest.root;
  const backups = [...set.backups.filter(isOther), { ...rest, generation, chosen: true as const }];
  putDataSet(change, { ...set, backups, branches: set.branches.filter(isOther) });
}
