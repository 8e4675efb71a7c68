import { reservedGpus } from '#model/devices.ts';
import type { NodeId } from '#model/ids.ts';
import { addNeeds, NO_NEED, unreservedNeed } from '#model/needs.ts';
import type { TaskRecord } from '#model/records.ts';
import { reserved } from '#model/reservations.ts';
import { shortList } from '#model/short-list.ts';
import { taskAt } from '#model/task-update.ts';
import type { Evictable, PlacementRequest } from '../scheduling/types.ts';
import { groupOwner, usersOf } from '../state/groups.ts';
import { effectivePriority, jobOf, withPriority } from '../state/preemption.ts';
import { dataLocation } from '../state/data-location.ts';
import type { ClusterState, TaskSlot } from '../state/types.ts';
import type { Fleet } from './fleet.ts';

// Which slots may evict which, for the master and what-if. Only lower priorities are evicted, so evictions terminate.

/** The most victims that the reason of an assignment names. */
const VICTIMS_NAMED = 5;

/** Ties within one log entry go by name: the ids of future tasks depend on its index, which what-if cannot know. */
const byAge = (a: TaskSlot, b: TaskSlot): number =>
  a.task.acceptedIndex - b.task.acceptedIndex ||
  (a.task.id === b.task.id ? a.slot.slot - b.slot.slot : a.task.spec.name < b.task.spec.name ? -1 : 1);

/** Highest priority first, then oldest. A group's members sort with their owner, ahead of younger tasks. */
export function inPlacementOrder<T extends TaskSlot>(state: ClusterState, slots: readonly T[]): T[] {
  return slots
    .map((one) => ({
      one,
      priority: effectivePriority(state, one.task),
      index: (groupOwner(state, one.task.spec) ?? one.task).acceptedIndex,
    }))
    .sort((a, b) => b.priority - a.priority || a.index - b.index || byAge(a.one, b.one))
    .map(({ one }) => one);
}

/** The fields of a placement request that pre-emption depends on. A batch job never evicts. */
export function claimOf(
  state: ClusterState,
  { task, slot }: TaskSlot,
  mayEvict: boolean,
): Pick<PlacementRequest, 'spec' | 'mayEvict'> {
  const { spec } = taskAt(task, slot.slot);
  const priority = effectivePriority(state, task);
  return {
    spec: priority === spec.priority ? spec : { ...spec, priority },
    mayEvict: mayEvict && jobOf(state, task.id) === undefined,
  };
}

/** Whether a measured need can make the slot wait. One that is new, or that an operator has started, never does. */
export const mayWaitForRoom = ({ task: { spec }, slot }: TaskSlot): boolean =>
  slot.state.kind !== 'pending' && spec.group === undefined && spec.mode !== 'global';

/** A job task without data has `onNodeLoss: wait` only because the job's own controller replaces it. */
export const isRetriedByJob = (state: ClusterState, { id, spec }: TaskRecord): boolean =>
  spec.onPartition === 'keep' && spec.backup === undefined && jobOf(state, id) !== undefined;

/** True for a task that cannot be evicted: its data could not follow it, others mount it, or it must not run a second time. */
export function neverYields(state: ClusterState, task: TaskRecord): boolean {
  const { onNodeLoss, mode, oneOff } = task.spec;
  return (
    (onNodeLoss === 'wait' && !isRetriedByJob(state, task)) ||
    mode === 'global' ||
    oneOff !== undefined ||
    usersOf(state, task.spec.name).length > 0 ||
    dataLocation(state, task).leftBehind.length > 0 ||
    state.catalog.hooks.some((hook) => hook.neverYields?.(task))
  );
}

/** A rolling update would mistake the eviction for a failure of the new version. */
const isUpdating = ({ update }: TaskRecord): boolean =>
  update?.status === 'updating' || update?.status === 'rolling-back';

export interface Residents {
  /** Oldest first. The tasks of a group, or of a job, on one machine are one entry. */
  evictableOn(node: NodeId): readonly Evictable[];
  /** Whether a slot was left out only because it is being updated or has a decision in flight. */
  hasSkipped(): boolean;
  /** Drops the cached result for a machine whose reservations have changed. */
  forget(node: NodeId): void;
}

/** Finds the evictable slots of each machine, and caches them. `isBusy`: a decision about that slot is in flight. */
export function residentsOf(state: ClusterState, fleet: Fleet, isBusy: (text: string) => boolean): Residents {
  const known = new Map<NodeId, readonly Evictable[]>();
  let hasSkipped = false;

  function asEvictable(unit: readonly (TaskSlot & { readonly text: string })[]): Evictable[] {
    const total = (of: (spec: TaskRecord['spec']) => number): number =>
      unit.reduce((sum, { task }) => sum + of(task.spec), 0);
    const cpus = total((spec) => reserved(spec).cpus);
    const memoryBytes = total((spec) => reserved(spec).memoryBytes);
    const gpus = total(reservedGpus);
    const measured = unit.reduce((sum, { task }) => addNeeds(sum, unreservedNeed(task) ?? NO_NEED), NO_NEED);
    if (cpus + memoryBytes + gpus + measured.usualBytes === 0 || unit.some(({ task }) => neverYields(state, task)))
      return [];
    if (unit.some(({ task, text }) => isUpdating(task) || isBusy(text))) {
      hasSkipped = true;
      return [];
    }
    const priority = Math.max(...unit.map(({ task }) => effectivePriority(state, task)));
    return [{ priority, cpus, memoryBytes, gpus, measured, slots: unit.map(({ task, slot }) => ({ task, slot })) }];
  }

  function find(node: NodeId): Evictable[] {
    const slots = [...fleet.slotsOn(node)].flatMap((text) => {
      const dot = text.lastIndexOf('.');
      const task = state.tasks.get(text.slice(0, dot) as TaskRecord['id']);
      const slot = task?.slots[Number(text.slice(dot + 1))];
      return task && slot ? { task, slot, text } : [];
    });
    const owners = new Set(slots.map(({ task }) => task.spec.group));
    const units = Map.groupBy(slots.sort(byAge), ({ task: { id, spec }, text }) => {
      if (spec.group !== undefined || owners.has(spec.name)) return `group ${spec.group ?? spec.name}`;
      const job = jobOf(state, id);
      return job === undefined ? text : `job ${job.name}`;
    });
    return [...units.values()].flatMap(asEvictable);
  }

  return {
    evictableOn(node) {
      const found = known.get(node) ?? find(node);
      known.set(node, found);
      return found;
    },
    hasSkipped: () => hasSkipped,
    forget: (node) => void known.delete(node),
  };
}

/** The reason of an assignment that evicts. */
export function describeEviction(state: ClusterState, victims: readonly TaskSlot[]): string {
  const names = victims.slice(0, VICTIMS_NAMED).map(({ task, slot }) => withPriority(state, task, slot.slot));
  return `no machine had room, so ${shortList(names, VICTIMS_NAMED, victims.length)} ${victims.length === 1 ? 'yields' : 'yield'}`;
}
