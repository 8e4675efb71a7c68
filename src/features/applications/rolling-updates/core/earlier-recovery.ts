import { continueFrom, ownerOf } from '#core/state/apply-data.ts';
import { putTask, withSlot } from '#core/state/change.ts';
import { groupOwner, membersOf } from '#core/state/groups.ts';
import type { Change, ClusterState } from '#core/state/types.ts';
import { backupOf, type ChunkId, type DataSetId } from '#model/backups.ts';
import type { TaskId } from '#model/ids.ts';
import type { TaskRecord } from '#model/records.ts';
import { isExclusive } from '#model/task-spec.ts';
import type { Rollout } from '../model.ts';
import { lacksRoomForBranches, putsDataAtRisk, releasedSlots, uncoveredPaths, writtenPaths } from './data-risk.ts';
import { dataSetAt, historyOf } from './history.ts';

// How a failure is applied below records version 15, where it could restore a backup. Stored logs replay through this, so neither its
// decisions nor its texts may change.

const NAMES_SHOWN = 3;

/** Slots whose data the new version may have changed. `unstarted`: their machines say that it has not run. */
export function exposedSlots(
  state: ClusterState,
  task: TaskRecord,
  rollout: Rollout,
  unstarted: readonly number[] = [],
): number[] {
  if (!putsDataAtRisk(state, task, rollout)) return [];
  const awaitsReport = (slot: number): boolean =>
    isExclusive(task.spec) &&
    dataSetAt(task.spec, slot) !== undefined &&
    rollout.unsaved.some((one) => one.slot === slot);
  return releasedSlots(task).filter(
    (slot) => rollout.started?.includes(slot) || !(unstarted.includes(slot) || awaitsReport(slot)),
  );
}

export interface KeptData {
  readonly slot: number;
  readonly set: DataSetId;
  readonly root: ChunkId;
}

export type Recovery =
  /** `restore` is empty if the data is as the old version left it. */
  | { readonly action: 'rollback'; readonly restore: readonly KeptData[] }
  /** `advice` says why, and gives the commands to go forward and back. */
  | { readonly action: 'pause'; readonly advice: string };

export function planEarlierRecovery(
  state: ClusterState,
  task: TaskRecord,
  rollout: Rollout,
  unstarted: readonly number[] | undefined,
): Recovery {
  const slots = exposedSlots(state, task, rollout, unstarted);
  if (slots.length === 0 && !rollout.isSuccessor) return { action: 'rollback', restore: [] };
  const { backups = [], otherVersionAt } =
    historyOf(state, task).find(({ revision }) => revision === rollout.fallback) ?? {};
  if (otherVersionAt !== undefined)
    return { action: 'pause', advice: adviseAfterOneOff(task, rollout, otherVersionAt) };
  const restore = slots.flatMap((slot): KeptData[] => {
    const kept = backups.find(({ set }) => set === dataSetAt(task.spec, slot));
    return kept && backupOf(state.dataSets.get(kept.set), kept.root) ? [{ slot, set: kept.set, root: kept.root }] : [];
  });
  const hasBackups = backups.length > 0 && restore.length === slots.length;
  const obstacle = obstacleToRestore(state, task, rollout, hasBackups ? restore : undefined);
  if (obstacle === undefined) return { action: 'rollback', restore };
  return { action: 'pause', advice: advise(task, rollout, obstacle, hasBackups) };
}

const listed = (names: readonly string[]): string =>
  `${names.slice(0, NAMES_SHOWN).join(', ').slice(0, 200)}${names.length > NAMES_SHOWN ? ' and others' : ''}`;

function obstacleToRestore(
  state: ClusterState,
  task: TaskRecord,
  rollout: Rollout,
  restore: readonly KeptData[] | undefined,
): string | undefined {
  const { spec } = task;
  const unprotected = uncoveredPaths(state, task);
  if (unprotected.length > 0) return `no backup holds ${listed(unprotected)}`;
  if (restore === undefined) return 'there is no backup from before the update';
  if (rollout.isSuccessor) return 'it followed an update that had not completed';
  if (rollout.hasServed) return 'it has been in service, so clients may have written since';
  const writers = otherWriters(state, task);
  if (writers.length > 0) return `its group's data is also written by ${listed(writers)}`;
  if (!isExclusive(spec)) return 'with onPartition: keep, it may have been in service out of sight of the master';
  if (restore.some(({ slot }) => !rollout.exact?.includes(slot)))
    return 'the backup from before the update may lack the last writes of the old version';
  const full = restore.find(({ set }) => lacksRoomForBranches(state, set));
  if (full !== undefined) return `${full.set} has no room for another branch`;
  return spec.update?.failureAction === 'pause' ? 'its failureAction is pause' : undefined;
}

/** A group has one backup, so a restore would also take back what these have written. */
function otherWriters(state: ClusterState, task: TaskRecord): string[] {
  const owner = task.spec.group === undefined ? task : groupOwner(state, task.spec);
  const group = owner === undefined ? [] : [owner, ...membersOf(state, owner.spec.name)];
  const others = group.filter((one) => one.id !== task.id && writtenPaths(one, one.spec).length > 0);
  const siblings = task.spec.group !== undefined && task.slots.length > 1 ? ['its other replicas'] : [];
  return [...others.map(({ spec }) => spec.name), ...siblings];
}

function advise({ spec: { name, group } }: TaskRecord, { fallback }: Rollout, obstacle: string, hasBackups: boolean) {
  const rollback = `task-org rollback ${name} --to ${fallback}`;
  const data = group === undefined ? 'the data' : "the whole group's data";
  return [
    `It was not rolled back: the data may have been converted, and ${obstacle}.`,
    `To go forward, deploy a corrected version, or try this one again: task-org restart ${name}.`,
    ...(hasBackups
      ? [`To go back with ${data} from before, keeping newer data as a branch: ${rollback} --with-data.`]
      : []),
    `To go back on the data as it is, if revision ${fallback} can read it: ${rollback}`,
  ].join(' ');
}

function adviseAfterOneOff(task: TaskRecord, rollout: Rollout, at: number): string {
  const { name, group = name } = task.spec;
  const time = `${new Date(at).toISOString().slice(0, 19)}Z`;
  const restore = `task-org restore ${group} --at ${time}`;
  return (
    `${advise(task, rollout, `compose run used another image on it at ${time}`, false)}. ` +
    `To go back with the data from before that: task-org stop ${name}; ${restore}; task-org rollback ${name} --to ${rollout.fallback}; task-org start ${name}`
  );
}

/**
 * Takes slots off their machines and makes them continue from the kept backups, as a stop, a restore and a start would. Whatever
 * the replicas that are still stopping have written becomes a branch. Other replicas of the task keep running.
 */
export function restoreData(change: Change, id: TaskId, kept: readonly KeptData[], failedRevision: number): void {
  const unassign = (taskId: TaskId, number: number): void => {
    const task = change.state.tasks.get(taskId);
    const slot = task?.slots[number];
    if (task === undefined || slot === undefined || slot.state.kind === 'pending') return;
    putTask(change, task, withSlot(task, { ...slot, state: { kind: 'pending', reason: 'its data is rolled back' } }));
  };
  for (const { slot, set, root } of kept) {
    unassign(id, slot);
    const owner = ownerOf(change.state, set);
    if (owner !== undefined) unassign(owner.task.id, owner.slot.slot);
    continueFrom(change, set, root, `written by revision ${failedRevision}, which failed and was rolled back`);
  }
}
