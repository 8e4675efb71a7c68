import { clusterSupports } from '../../model/cluster-version.ts';
import { reservedGpus } from '../../model/devices.ts';
import type { NodeId } from '../../model/ids.ts';
import type { SlotRecord, TaskRecord } from '../../model/records.ts';
import { reserved } from '../../model/reservations.ts';
import { taskAt } from '../../model/task-update.ts';
import type { Evictable, PlacementRequest } from '../scheduling/types.ts';
import { groupOwner } from '../state/groups.ts';
import { effectivePriority, jobOf, PREEMPTION_VERSION, withPriority } from '../state/preemption.ts';
import { dataLocation } from '../state/data-location.ts';
import type { ClusterState } from '../state/types.ts';
import type { Fleet } from './fleet.ts';

// Who may evict whom, for the master and for what-if alike. README.md beside this file says why it ends.

export interface TaskSlot {
  readonly task: TaskRecord;
  readonly slot: SlotRecord;
}

/** Victims that the reason of an assignment names. */
const VICTIMS_NAMED = 5;

/** By name within one log entry: the ids of future tasks depend on its index, which what-if cannot know. */
const byAge = (a: TaskSlot, b: TaskSlot): number =>
  a.task.acceptedIndex - b.task.acceptedIndex ||
  (a.task.id === b.task.id ? a.slot.slot - b.slot.slot : a.task.spec.name < b.task.spec.name ? -1 : 1);

/** Members have their owner's turn, so that nobody comes between them. */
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

/** The part of a request that pre-emption depends on. A job evicts nobody. */
export function claimOf(
  state: ClusterState,
  { task, slot }: TaskSlot,
  mayEvict: boolean,
): Pick<PlacementRequest, 'spec' | 'mayEvict'> {
  const { spec } = taskAt(task, slot.slot);
  const priority = effectivePriority(state, task);
  return {
    spec: priority === spec.priority ? spec : { ...spec, priority },
    mayEvict: mayEvict && clusterSupports(state, PREEMPTION_VERSION) && jobOf(state, task.id) === undefined,
  };
}

/** A job task without data has `onNodeLoss: wait` only because the job's own controller replaces it. */
export const isRetriedByJob = (state: ClusterState, { id, spec }: TaskRecord): boolean =>
  spec.onPartition === 'keep' && spec.backup === undefined && jobOf(state, id) !== undefined;

/** It could not continue elsewhere with its data, or must not run a second time. */
function neverYields(state: ClusterState, task: TaskRecord): boolean {
  const { onNodeLoss, mode, oneOff } = task.spec;
  return (
    (onNodeLoss === 'wait' && !isRetriedByJob(state, task)) ||
    mode === 'global' ||
    oneOff !== undefined ||
    dataLocation(state, task).leftBehind.length > 0 ||
    state.catalog.hooks.some((hook) => hook.neverYields?.(task))
  );
}

/** An update would take the eviction for a failure of the new version. */
const isUpdating = ({ update }: TaskRecord): boolean =>
  update?.status === 'updating' || update?.status === 'rolling-back';

export interface Residents {
  /** Oldest first. The tasks of a group, or of a job, on one machine are one entry. */
  evictableOn(node: NodeId): readonly Evictable[];
  /** Whether something was left out that may be evicted a little later. */
  hasSkipped(): boolean;
  /** The machine's reservations have changed. */
  forget(node: NodeId): void;
}

/** It remembers its answers until told to forget. `isBusy`: a decision about that slot is in flight. */
export function residentsOf(state: ClusterState, fleet: Fleet, isBusy: (text: string) => boolean): Residents {
  const known = new Map<NodeId, readonly Evictable[]>();
  let hasSkipped = false;

  function asEvictable(unit: readonly (TaskSlot & { readonly text: string })[]): Evictable[] {
    const total = (of: (spec: TaskRecord['spec']) => number): number =>
      unit.reduce((sum, { task }) => sum + of(task.spec), 0);
    const cpus = total((spec) => reserved(spec).cpus);
    const memoryBytes = total((spec) => reserved(spec).memoryBytes);
    const gpus = total(reservedGpus);
    if (cpus + memoryBytes + gpus === 0 || unit.some(({ task }) => neverYields(state, task))) return [];
    if (unit.some(({ task, text }) => isUpdating(task) || isBusy(text))) {
      hasSkipped = true;
      return [];
    }
    const priority = Math.max(...unit.map(({ task }) => effectivePriority(state, task)));
    return [{ priority, cpus, memoryBytes, gpus, slots: unit.map(({ task, slot }) => ({ task, slot })) }];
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
  const more = victims.length > names.length ? ` and ${victims.length - names.length} more` : '';
  return `no machine had room, so ${names.join(', ')}${more} ${victims.length === 1 ? 'yields' : 'yield'}`;
}
