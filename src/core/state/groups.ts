import { bindsCopies } from '#model/constraint.ts';
import type { NodeId, TaskId } from '#model/ids.ts';
import type { TaskRecord } from '#model/records.ts';
import { isShared } from '#model/task-mounts.ts';
import { isExclusive, type TaskSpec } from '#model/task-spec.ts';
import type { ClusterState } from './types.ts';
import { taskNamed } from './task-named.ts';

// A group is an owner task, which has the volumes, and member tasks that name it in `group` and run on its machine.

type Index = Map<string, TaskId[]>;
const indexes = new WeakMap<ClusterState['tasks'], { group: Index; runsWith: Index }>();

/** Call when a task's `group` or `runsWith` changes. */
export const invalidateGroups = (state: ClusterState): void => void indexes.delete(state.tasks);

/** The tasks that have this field, by its value. Built on demand. */
export function tasksWith({ tasks }: ClusterState, field: 'group' | 'runsWith'): ReadonlyMap<string, TaskId[]> {
  let both = indexes.get(tasks);
  if (both === undefined) {
    both = { group: new Map(), runsWith: new Map() };
    for (const { id, spec } of tasks.values())
      for (const key of ['group', 'runsWith'] as const) {
        const name = spec[key];
        if (name !== undefined) both[key].set(name, [...(both[key].get(name) ?? []), id].sort());
      }
    indexes.set(tasks, both);
  }
  return both[field];
}

export const membersOf = (state: ClusterState, owner: string): TaskRecord[] =>
  (tasksWith(state, 'group').get(owner) ?? []).flatMap((id) => state.tasks.get(id) ?? []);

export function groupOwner(state: ClusterState, { group }: TaskSpec): TaskRecord | undefined {
  return group === undefined ? undefined : taskNamed(state, group);
}

/** The constraints that say where a task's data may be. A group shares its data, so those of all its tasks count. */
export function copyConstraintsOf(state: ClusterState, task: TaskRecord): string[] {
  const owner = groupOwner(state, task.spec) ?? task;
  const all = [owner, ...membersOf(state, owner.spec.name)].flatMap(({ spec }) => spec.constraints);
  return [...new Set(all.filter(bindsCopies))];
}

export const canOwnGroup = (spec: TaskSpec): boolean =>
  spec.group === undefined && spec.replicas === 1 && isExclusive(spec);

/** The only machine on which a member may run, or why there is none. */
export function groupMachine(state: ClusterState, member: TaskSpec): { node?: NodeId; reason: string } {
  const owner = groupOwner(state, member);
  const its = `its group's owner ${member.group}`;
  if (owner === undefined) return { reason: `${its} does not exist` };
  if (!canOwnGroup(owner.spec)) return { reason: `${its} needs one replica, onPartition: stop and no group` };
  const missing = member.volumes.find((v) => isShared(member, v) && !owner.spec.volumes.some((o) => o.name === v.name));
  if (missing !== undefined) return { reason: `${its} has no volume ${missing.name}` };
  const slotState = owner.slots[0]?.state;
  if (slotState?.kind === 'assigned') return { node: slotState.node, reason: `it follows ${its}` };
  return { reason: `${its} has no machine; see task-org why ${member.group}` };
}

/**
 * Whether a member's owner has been given another machine since the member's slot was closed on `node`. A task that was closed
 * only afterwards has just joined the group.
 */
export function hasGroupMovedFrom(state: ClusterState, taskId: TaskId, slot: number, node: NodeId): boolean {
  const member = state.tasks.get(taskId);
  const owner = member && groupOwner(state, member.spec);
  if (member === undefined || owner === undefined) return false;
  const assigned = owner.decisions.findLast((d) => d.what === 'assigned');
  const closed = member.decisions.findLast((d) => d.slot === slot && d.what === 'closed');
  return assigned !== undefined && assigned.node !== node && assigned.index > (closed?.index ?? 0);
}

export function splitsGroup(state: ClusterState, { spec }: TaskRecord, node: NodeId): string | undefined {
  if (spec.group !== undefined) {
    const machine = groupMachine(state, spec);
    return machine.node === node ? undefined : machine.reason;
  }
  const open = membersOf(state, spec.name).find(({ slots }) => slots.some((slot) => slot.state.kind === 'assigned'));
  return open && `${open.spec.name} of its group is still assigned`;
}
