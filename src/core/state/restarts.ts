import { compareGeneration, type ReplicaName } from '#model/generation.ts';
import type { NodeId } from '#model/ids.ts';
import { type SlotRecord, type TaskRecord, hasEnded } from '#model/records.ts';
import { keepsLayer, type TaskSpec } from '#model/task-spec.ts';
import { isService } from '#model/task-stack.ts';
import { nextSpecVersion, taskAt } from '#model/task-update.ts';
import { stopTimeMs } from '#model/task-hooks.ts';
import { whyNotRunnable } from './adoptions.ts';
import type { ClusterState } from './types.ts';
import { volumeHolds } from './volume-holds.ts';

// What a stop or a restart means for a task's containers.

/**
 * Whether the task's containers are kept after a stop. Those of a job or of the cluster's own tasks are not. A writable
 * layer that is backed up is kept as data instead.
 */
export const keepsContainers = (spec: TaskSpec): boolean =>
  spec.runtime === 'docker' &&
  (spec.service !== undefined || (spec.job === undefined && spec.managed === undefined)) &&
  spec.autoRemove !== true &&
  !keepsLayer(spec);

/** The `restarts` of a task after a restart that keeps its containers' files. None while slots run different specs. */
export function afterRestart(task: TaskRecord): Pick<TaskRecord, 'restarts'> {
  if (task.rollout?.held.length) return {};
  const from = task.restarts?.to === task.specVersion ? task.restarts.from : task.specVersion;
  return { restarts: { from, to: nextSpecVersion(task) } };
}

/**
 * Whether machine `self` keeps this replica's container once it has stopped: until the task is removed, changed or recreated. One
 * whose slot has gone to another machine is kept until features/data/container-files gives it up.
 */
export function keepsContainer(state: ClusterState, self: NodeId, replica: ReplicaName): boolean {
  const task = state.tasks.get(replica.taskId);
  const slot = task?.slots[replica.slot];
  if (task === undefined || slot === undefined) return false;
  // Docker has the project now, and `docker compose up` would start this container too.
  if (whyNotRunnable(state, task.spec.stack) !== undefined) return false;
  const { spec } = ownVersion(state, task, slot.slot);
  // The service returns to its own spec afterwards.
  if (spec.volumesOnly) return true;
  if (!keepsContainers(spec)) return false;
  return isAheadOfRecords(task, slot, replica) || isSameService(state, replica) || hasLeftMachine(state, self, replica);
}

/** Whether the slot's next container is to have this replica's files: its task has at most been restarted since. */
export function isSameService(state: ClusterState, replica: Omit<ReplicaName, 'generation'>): boolean {
  const task = state.tasks.get(replica.taskId);
  if (task?.slots[replica.slot] === undefined) return false;
  const { specVersion } = ownVersion(state, task, replica.slot);
  const from = task.restarts?.to === specVersion ? task.restarts.from : specVersion;
  return replica.specVersion >= from && replica.specVersion <= specVersion;
}

/** Whether another machine than `self` has, or has had, the slot since this replica. */
export function hasLeftMachine(state: ClusterState, self: NodeId, replica: ReplicaName): boolean {
  const task = state.tasks.get(replica.taskId);
  const slot = task?.slots[replica.slot];
  if (task === undefined || slot === undefined || isAheadOfRecords(task, slot, replica)) return false;
  if ('node' in slot.state && slot.state.node !== self) return true;
  return task.decisions.some(
    ({ what, node, generation, slot: number }) =>
      what === 'assigned' &&
      number === slot.slot &&
      node !== self &&
      generation !== null &&
      compareGeneration(generation, replica.generation) > 0,
  );
}

/** While a one-off task borrows a stopped service's volumes, the service's own spec is in the hold. */
function ownVersion(state: ClusterState, task: TaskRecord, slot: number): Pick<TaskRecord, 'spec' | 'specVersion'> {
  const hold = task.spec.volumesOnly && volumeHolds.get(state, task.id);
  return hold?.before ? { ...hold.before, spec: hold.spec } : taskAt(task, slot);
}

/** The records of an agent that has just started may lag. */
function isAheadOfRecords(task: TaskRecord, slot: SlotRecord, replica: ReplicaName): boolean {
  const { epoch, g } = replica.generation;
  return replica.specVersion >= nextSpecVersion(task) || compareGeneration({ epoch, g }, slot.generation) > 0;
}

/** The stop grace that the last stop or restart gave to a replica of this version, if that order is why it stops. */
export function orderedGraceMs(task: TaskRecord | undefined, specVersion: number): number | undefined {
  if (task?.stopOrder?.specVersion !== task?.specVersion) return undefined;
  return task?.desired === 'stopped' || specVersion !== task?.specVersion ? task?.stopOrder?.graceMs : undefined;
}

/** How long the task's replicas may take to stop. */
export const longestGraceMs = ({ spec, stopOrder }: TaskRecord): number =>
  stopTimeMs(spec, Math.max(spec.stopGraceMs, stopOrder?.graceMs ?? 0));

export const hasDependents = (state: Pick<ClusterState, 'tasks'>, { name }: TaskSpec): boolean =>
  [...state.tasks.values()].some(({ spec }) => spec.dependsOn?.some(({ task }) => task === name));

/** Whether another task waits for this one to complete. */
export const isAwaited = (state: Pick<ClusterState, 'tasks'>, { name }: TaskSpec): boolean =>
  [...state.tasks.values()].some(({ spec }) =>
    spec.dependsOn?.some(({ task, condition }) => task === name && condition === 'completed'),
  );

/**
 * Whether a service without a restart policy is known to do its work and exit: another task waits for it to complete, or it has
 * completed before. A server may exit with 0 too, so the latter counts only for a service without any sign of clients.
 */
export function isOneShot(state: Pick<ClusterState, 'tasks'>, { spec, hasCompleted }: TaskRecord): boolean {
  if (!isService(spec) || spec.restart.policy !== 'no' || spec.mode === 'global') return false;
  if (isAwaited(state, spec)) return true;
  if (!hasCompleted || spec.ports.length > 0 || spec.healthCheck || spec.domains || spec.expose || spec.address)
    return false;
  return !hasDependents(state, spec);
}

export const hasExited = (task: TaskRecord): boolean => task.slots.length > 0 && hasEnded(task);

/** Only an order to start or to change such a task may run it again. */
export const isExitedService = (task: TaskRecord): boolean => isService(task.spec) && hasExited(task);
