import type { ClusterState } from '#core/state/types.ts';
import type { ReplicaCause } from '#model/cause.ts';
import type { NodeFacts, ReplicaFact } from '#model/facts.ts';
import { isLeftUnhealthy } from '#model/first-check.ts';
import { sameGeneration } from '#model/generation.ts';
import type { NodeId } from '#model/ids.ts';
import type { SlotRecord, TaskRecord } from '#model/records.ts';
import { type Dependency, isService } from '#model/task-stack.ts';
import { runsCurrentSpec, taskAt } from '#model/task-update.ts';
import { hasFailedPreStart } from '#core/state/pre-start.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { stacks } from '../model.ts';

const GOALS = { started: 'start', healthy: 'be healthy', completed: 'complete' } as const;

type Facts = ReadonlyMap<NodeId, Pick<NodeFacts, 'copies'>>;

const awaitsUpdate = (task: TaskRecord, slot: number): boolean =>
  task.update?.status === 'updating' && task.rollout?.held.some(({ slots }) => slots.includes(slot)) === true;

/** Why a replica with these dependencies may not start yet. If its start `isOrdered`, replicas that an update will replace do not count. */
export function unmetDependency(
  state: ClusterState,
  facts: Facts,
  dependencies: readonly Dependency[],
  isOrdered = false,
): { readonly reason: string; readonly cause: ReplicaCause } | undefined {
  for (const { task: name, condition = 'started', required = true } of dependencies) {
    const task = taskNamed(state, name);
    const isMet = (slot: SlotRecord): boolean =>
      task !== undefined &&
      meets(facts, task, slot, condition) &&
      !hasFailedPreStart(state, task, slot.slot) &&
      !(isOrdered && awaitsUpdate(task, slot.slot));
    // One working replica serves its dependents, but a job is complete only when all are.
    if (task?.slots.every(isMet) || (condition !== 'completed' && task?.slots.some(isMet))) continue;
    const obstacle = obstacleOf(facts, task, condition);
    if (obstacle === undefined || required)
      return {
        reason: `waits for ${name} to ${GOALS[condition]}${obstacle ? `, but it ${obstacle}` : ''}`,
        cause: { kind: 'dependency', task: name, isBlocked: obstacle !== undefined },
      };
  }
  return undefined;
}

function obstacleOf(facts: Facts, task: TaskRecord | undefined, condition: keyof typeof GOALS): string | undefined {
  if (task === undefined) return 'does not exist';
  if (task.desired === 'stopped') return 'is stopped';
  if (task.slots.some(({ state }) => state.kind === 'failed')) return 'has failed';
  if (condition === 'healthy' && isUnhealthy(facts, task)) return 'is unhealthy';
  return task.slots.every(({ state }) => state.kind === 'finished') ? 'has exited' : undefined;
}

/** As in Docker, a restart waits for no service that was stopped or removed. A job still has to have completed. */
function holdsUpRestart(state: ClusterState, { task, condition }: Dependency): boolean {
  const other = taskNamed(state, task);
  return other !== undefined && (other.desired === 'running' || condition === 'completed');
}

/** Whether a replica of the task's latest version is unhealthy, and is left running. */
export const isUnhealthy = (facts: Facts, task: TaskRecord): boolean =>
  task.slots.some(({ slot, state, generation }) => {
    const isOfSlot = (replica: ReplicaFact): boolean =>
      replica.taskId === task.id && replica.slot === slot && sameGeneration(replica.generation, generation);
    const replica = state.kind === 'assigned' ? facts.get(state.node)?.copies.find(isOfSlot) : undefined;
    return replica !== undefined && runsCurrentSpec(task, replica) && isLeftUnhealthy(replica);
  });

/** The unhealthy task that keeps this one from starting or from being updated. */
export function unhealthyDependency(state: ClusterState, facts: Facts, { spec }: TaskRecord): TaskRecord | undefined {
  return (spec.dependsOn ?? [])
    .filter(({ condition, required = true }) => condition === 'healthy' && required)
    .flatMap(({ task }) => taskNamed(state, task) ?? [])
    .filter((task) => task.rollout !== undefined || !task.slots.some((slot) => meets(facts, task, slot, 'healthy')))
    .find((task) => isUnhealthy(facts, task));
}

/** Reports of a replica that is being replaced do not count. */
export function meets(
  facts: Facts,
  task: TaskRecord,
  { slot, state, generation }: SlotRecord,
  condition: keyof typeof GOALS,
): boolean {
  if (task.spec.volumesOnly) return false;
  if (state.kind === 'finished') return condition !== 'healthy';
  if (state.kind === 'failed') return condition === 'started';
  if (state.kind !== 'assigned' || condition === 'completed') return false;
  return (facts.get(state.node)?.copies ?? []).some(
    (replica) =>
      replica.taskId === task.id &&
      replica.slot === slot &&
      runsCurrentSpec(taskAt(task, slot), replica) &&
      sameGeneration(replica.generation, generation) &&
      replica.cause?.kind !== 'hook' &&
      (condition === 'started'
        ? replica.state === 'running' || replica.restarts > 0
        : replica.state === 'running' && (replica.health === 'healthy' || replica.health === 'none')),
  );
}

/** How long a start after a failover waits for a dependency that is starting on a live machine. */
const STARTING_WAIT_MS = 300_000;
/** How long it waits for one that has no live machine. A failover gives it one well within this time. */
const UNPLACED_WAIT_MS = 20_000;

export interface Start {
  readonly slot: number;
  /** `crash`: its restart policy starts it. `interruption`: its engine or machine restarted, or a caretaker revives it. */
  readonly after: 'crash' | 'interruption' | undefined;
  readonly waitedMs: number;
  /** The reports of live machines only. */
  readonly facts: Facts;
}

/**
 * What a start waits for. An ordered start waits for every dependency. After a failover or an interruption, a service waits a limited
 * time for those that are on their way, and after a crash for none. No start skips a migration that has yet to succeed.
 */
export function dependenciesToAwait(
  state: ClusterState,
  task: TaskRecord,
  declared: readonly Dependency[],
  start: Start,
): readonly Dependency[] {
  const order = lastOrder(task);
  const { noDeps } = stacks.get(state, task.spec.stack ?? '') ?? {};
  const isAlone = noDeps !== undefined && noDeps.index === task.decisions[order]?.index;
  const all = isAlone ? declared.filter((one) => noDeps.tasks.includes(one.task)) : declared;
  // `compose rm` may have removed a dependency since the deployment.
  const isRestart = task.decisions[order]?.what === 'restarted';
  if (order >= 0 && !hasMoved(task, start.slot) && start.after === undefined)
    return all.filter((one) => !isRestart || holdsUpRestart(state, one));
  return all.filter(({ task: name, condition = 'started' }) => {
    const other = taskNamed(state, name);
    if (other === undefined) return false;
    if (condition === 'completed') return other.hasCompleted !== true;
    return isService(task.spec) && start.after !== 'crash' && isOnItsWay(other, condition, start);
  });
}

function isOnItsWay(task: TaskRecord, condition: keyof typeof GOALS, { facts, waitedMs }: Start): boolean {
  if (obstacleOf(facts, task, condition) !== undefined) return false;
  const isPlaced = task.slots.some(({ state }) => state.kind === 'assigned' && facts.has(state.node));
  return waitedMs < (isPlaced ? STARTING_WAIT_MS : UNPLACED_WAIT_MS);
}

/** The position of the last decision that ordered the task to run, or -1 if its history no longer has one. */
const lastOrder = ({ decisions }: TaskRecord): number =>
  decisions.findLastIndex(({ what }) => what === 'accepted' || what === 'updated' || what === 'restarted');

/** Whether the slot has been taken from a machine since the task was last ordered to run. */
export const hasMoved = (task: TaskRecord, slot: number): boolean =>
  task.decisions.slice(lastOrder(task) + 1).some((decision) => decision.slot === slot && decision.what === 'closed');
