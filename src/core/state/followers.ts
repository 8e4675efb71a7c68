import type { TaskId } from '#model/ids.ts';
import type { TaskRecord } from '#model/records.ts';
import { dataLocation } from './data-location.ts';
import { folderSetOf, folderSets } from './folder-sets.ts';
import { groupOwner, membersOf, tasksWith } from './groups.ts';
import { taskNamed } from './task-named.ts';
import type { ClusterState } from './types.ts';

// A task with `runsWith` follows another task, its leader, from machine to machine. Unlike a group's member it has its own data and
// lease, so these rules only decide where it is useful to run. A group follows and leads as a whole, through its owner.

const ownerOrSelf = (state: ClusterState, task: TaskRecord): TaskRecord => groupOwner(state, task.spec) ?? task;
const wholeGroup = (state: ClusterState, owner: TaskRecord): TaskRecord[] => [
  owner,
  ...membersOf(state, owner.spec.name),
];

function nextLeader(state: ClusterState, owner: TaskRecord): TaskRecord | undefined {
  const name = wholeGroup(state, owner).find(({ spec }) => spec.runsWith !== undefined)?.spec.runsWith;
  const named = name === undefined ? undefined : taskNamed(state, name);
  return named && ownerOrSelf(state, named);
}

/**
 * The leader of its folder set, or else the last task in the chain of `runsWith`, if that is meant to run. Tasks that follow each other
 * in a circle have none.
 */
export function leaderOf(state: ClusterState, task: TaskRecord): TaskRecord | undefined {
  if (task.spec.group !== undefined) return undefined;
  const set = folderSetOf(state, task);
  if (set !== undefined) return set.leader.id === task.id ? undefined : set.leader;
  if (tasksWith(state, 'runsWith').size === 0) return undefined;
  const seen = new Set<TaskId>([task.id]);
  let leader: TaskRecord | undefined;
  for (let next = nextLeader(state, task); next !== undefined; next = nextLeader(state, next)) {
    if (seen.has(next.id)) return undefined;
    seen.add(next.id);
    leader = next;
  }
  const { kind } = leader?.slots[0]?.state ?? { kind: 'finished' };
  return leader?.desired === 'running' && kind !== 'finished' && kind !== 'failed' ? leader : undefined;
}

/** By the leader's id, in a fixed order. */
export function followersByLeader(state: ClusterState): Map<TaskId, TaskRecord[]> {
  const sets = folderSets(state);
  const inSets = new Set(sets.flatMap(({ leader, others }) => [leader, ...others]));
  const byLeader = new Map<TaskId, TaskRecord[]>(
    sets.map(({ leader, others }) => [leader.id, others.filter(({ spec }) => spec.group === undefined)]),
  );
  for (const id of [...tasksWith(state, 'runsWith').values()].flat().sort()) {
    const task = state.tasks.get(id);
    const follower = task && ownerOrSelf(state, task);
    const leader = follower?.desired === 'running' && !inSets.has(follower) ? leaderOf(state, follower) : undefined;
    if (follower === undefined || leader === undefined || inSets.has(leader)) continue;
    byLeader.set(leader.id, [...new Set([...(byLeader.get(leader.id) ?? []), follower])]);
  }
  return byLeader;
}

/** Whether moving the task would leave data or a device behind. */
export const staysWithMachine = (state: ClusterState, owner: TaskRecord): boolean =>
  wholeGroup(state, owner).some(
    (task) => task.spec.onNodeLoss === 'wait' || dataLocation(state, task).leftBehind.length > 0,
  );

/**
 * The in-sync copies of the first replicated volume among a leader and its followers, unless that is the task's own.
 * If all of them keep their copies there, they can fail over to one machine.
 */
export function sharedCopyMachines(state: ClusterState, task: TaskRecord) {
  const leader = leaderOf(state, task) ?? task;
  for (const one of [leader, ...(followersByLeader(state).get(leader.id) ?? [])]) {
    const data = dataLocation(state, one);
    if (data.kind === 'replicated') return one.id === task.id ? [] : data.inSync;
  }
  return [];
}
