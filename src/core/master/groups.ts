import type { NodeId, TaskId } from '#model/ids.ts';
import type { SlotRecord, TaskRecord } from '#model/records.ts';
import { describeDependent, hostsOf } from '#model/task-mounts.ts';
import { slotText } from '../lease/keys.ts';
import type { PlacementRequest } from '../scheduling/types.ts';
import { lastHolder } from '../state/apply-slots.ts';
import { isShuttingDown } from '../state/shutdown.ts';
import {
  essentialTasks,
  type FolderSet,
  folderSetLedBy,
  folderSetOf,
  residentsOfSet,
  tasksMovedBy,
  tieOf,
} from '../state/folder-sets.ts';
import { canOwnGroup, dependentsOf, groupOwner, membersOf } from '../state/groups.ts';
import { taskNamed } from '../state/task-named.ts';
import { unlimitedHolders } from '../state/unlimited-leases.ts';
import type { ClusterState } from '../state/types.ts';
import type { Fleet } from './fleet.ts';
import { runtimeOutage } from './machine-fault.ts';
import type { MasterState, Pass } from './master-state.ts';
import { closeLeaseUnlessStopping } from './stop-grace.ts';
import type { MasterContext } from './types.ts';

// The master's rules for groups: an owner task, which has the volumes, and member tasks that run on its machine and
// move with it. They also hold between a folder task and its users.
// The safety argument is in src/features/data/project-volumes/README.md.

const RECHECK_MS = 250;

const hasEnded = ({ state }: SlotRecord): boolean => state.kind === 'finished' || state.kind === 'failed';

/** Marks the hosts and the dependents of every marked task for evaluation. */
export function markGroups(master: MasterState, { state }: MasterContext): void {
  for (const id of master.dirtyTasks) {
    const spec = state.tasks.get(id)?.spec;
    for (const name of spec === undefined ? [] : hostsOf(spec)) {
      const host = taskNamed(state, name);
      if (host !== undefined) master.dirtyTasks.add(host.id);
    }
    // Remembered, because a removed or renamed owner no longer leads to its members.
    for (const member of master.groupMembers.get(id) ?? []) master.dirtyTasks.add(member);
    const members = spec === undefined ? [] : dependentsOf(state, spec.name).map((member) => member.id);
    for (const member of members) master.dirtyTasks.add(member);
    if (members.length > 0) master.groupMembers.set(id, members);
    else master.groupMembers.delete(id);
  }
}

/** The target of its owner's or its folder set's assignment while that is in flight. The task's resources are reserved there. */
export function ownerDestination({ master, ctx }: Pass, task: TaskRecord): NodeId | undefined {
  const destinationOf = (one: TaskRecord | undefined): NodeId | undefined =>
    one && master.inFlight.get(slotText({ taskId: one.id, slot: 0 }))?.node;
  return destinationOf(groupOwner(ctx.state, task.spec)) ?? destinationOf(folderSetOf(ctx.state, task)?.leader);
}

/** Describes a dependent that may still run under a lease. Its host is not reassigned until there is none. */
export function unfencedMember(pass: Pass, owner: TaskRecord): string | undefined {
  const { master, ctx, now } = pass;
  const fencedAt = (task: TaskRecord, slot: SlotRecord): number => {
    if (hasEnded(slot) || slot.generation.g === 0 || 'neverHeld' in slot.state) return now;
    if (slot.state.kind === 'assigned' || closeLeaseUnlessStopping(pass, task, slot)) return now + RECHECK_MS;
    if (unlimitedHolders(ctx.state)(task, slot.slot) !== undefined) return now + RECHECK_MS;
    const key = { taskId: task.id, slot: slot.slot, generation: slot.generation };
    ctx.granter.close(key, lastHolder(task, slot) ?? null, now);
    return ctx.granter.mayGrantAt(key) ?? now + RECHECK_MS;
  };
  let unfenced: string | undefined;
  for (const task of dependentsOf(ctx.state, owner.spec.name))
    for (const slot of task.slots) {
      const at = fencedAt(task, slot);
      if (at <= now) continue;
      master.wakes.setEarlier(`t${owner.id}`, at);
      unfenced = describeDependent(task.spec, owner.spec.name);
    }
  return unfenced;
}

/** An outage of the task's runtime, or of one that the tasks need which move with it. */
export function groupOutage(pass: Pass, task: TaskRecord, node: NodeId): string | undefined {
  return withCompanions(pass.ctx.state, task)
    .map((t) => runtimeOutage(pass, t, node))
    .find((outage) => outage !== undefined);
}

export const withRunningMembers = (state: ClusterState, task: TaskRecord): TaskRecord[] => [
  task,
  ...membersOf(state, task.spec.name).filter((t) => t.desired === 'running' && !t.slots.every(hasEnded)),
];

/** The task, its running members, and the tasks that move with the folder set that it leads. */
export const withCompanions = (state: ClusterState, task: TaskRecord): TaskRecord[] => [
  ...new Set([...withRunningMembers(state, task), ...tasksMovedBy(state, task)]),
];

/** Adds the members to an owner's request, so that all fit. A pending member does not block the owner's failover. */
export function withMembers(state: ClusterState, request: PlacementRequest): PlacementRequest[] {
  const members = canOwnGroup(request.spec) ? membersOf(state, request.spec.name) : [];
  if (members[0] === undefined) return [request];
  const isStarting = groupOwner(state, members[0].spec)?.slots[0]?.state.kind === 'pending';
  const group = { id: request.taskId, colocate: true };
  const followers = members
    .filter((task) => task.desired === 'running')
    .flatMap(({ id, spec, slots }) =>
      slots
        .filter((slot) => !hasEnded(slot) && (isStarting || slot.state.kind !== 'pending'))
        // With equal priorities the owner stays first, so its data decides the order of the machines.
        .map(({ slot }) => ({
          taskId: id,
          slot,
          spec: { ...spec, priority: request.spec.priority },
          avoid: new Map(),
          ...(request.faults && { faults: request.faults }),
          ...(request.mustFit && { mustFit: request.mustFit }),
        })),
    );
  return [request, ...followers].map((one) => ({ ...one, group }));
}

interface Machines {
  readonly fleet: Pick<Fleet, 'holderOf'>;
  readonly isReachable: (id: NodeId) => boolean;
}

/** Adds the rest of a folder set to its leader's request. The essential tasks must fit, and the others should. */
function withFolderSet(
  state: ClusterState,
  request: PlacementRequest,
  set: FolderSet,
  on: Machines,
): PlacementRequest[] {
  const { target, faults, mustFit } = request;
  // A task that stayed behind on a sound machine would only make the set return.
  const leavesNobody =
    target?.must === true &&
    target.to !== target.from &&
    faults !== 'refuse' &&
    state.peers.get(target.from)?.availability === 'active' &&
    !isShuttingDown(state, target.from);
  const required = leavesNobody ? residentsOfSet(set) : essentialTasks(state, set);
  const others = [...required, ...set.others.filter((task) => !required.includes(task))].flatMap((task) =>
    task.slots
      .filter((slot) => !hasEnded(slot))
      .map(({ slot, state: slotState }): PlacementRequest => {
        const move = 'move' in slotState && slotState.move?.to && { to: slotState.move.to, from: slotState.node };
        return {
          taskId: task.id,
          slot,
          spec: { ...task.spec, priority: request.spec.priority },
          avoid: new Map(),
          isOptional: !required.includes(task),
          heldOn: on.fleet.holderOf(slotText({ taskId: task.id, slot })),
          tie: tieOf(state, task, on.isReachable),
          ...(move && { target: { ...move, must: false } }),
          ...(faults && { faults }),
          ...(mustFit && { mustFit }),
        };
      }),
  );
  return [request, ...others].map((one) => ({ ...one, group: { id: request.taskId, colocate: true } }));
}

/** Adds the members of every owner among the requests, and the set of every leader. A slot that has a request of its own keeps it. */
export function withGroups(
  state: ClusterState,
  requests: readonly PlacementRequest[],
  on: Machines,
): PlacementRequest[] {
  const requested = new Set(requests.map(({ taskId, slot }) => `${taskId}.${slot}`));
  return requests.flatMap((request) => {
    const task = state.tasks.get(request.taskId as TaskId);
    const set = task && folderSetLedBy(state, task);
    const together = set === undefined ? withMembers(state, request) : withFolderSet(state, request, set, on);
    return together.filter(({ taskId, slot }, i) => i === 0 || !requested.has(`${taskId}.${slot}`));
  });
}
