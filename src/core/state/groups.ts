import { bindsCopies } from '#model/constraint.ts';
import type { NodeId, TaskId } from '#model/ids.ts';
import type { TaskRecord } from '#model/records.ts';
import { shortList } from '#model/short-list.ts';
import { describeDependent, describeHost, foldersOf, hostsOf, ownMounts, volumesFrom } from '#model/task-mounts.ts';
import { isExclusive, type TaskSpec } from '#model/task-spec.ts';
import { sameValue } from './stable.ts';
import type { ClusterState } from './types.ts';
import { taskNamed } from './task-named.ts';

// A group is an owner task, which has the volumes, and member tasks that name it in `group` and run on its machine. A folder task has
// volumes that its users name in `volumes[].from`. Owners and folder tasks are hosts, and members and users are their dependents.

type Link = 'group' | 'runsWith' | 'folder';
const indexes = new WeakMap<ClusterState['tasks'], Record<Link, Map<string, TaskId[]>>>();

const linksOf = (spec: TaskSpec | undefined): Record<Link, readonly string[]> => ({
  group: spec?.group === undefined ? [] : [spec.group],
  runsWith: spec?.runsWith === undefined ? [] : [spec.runsWith],
  folder: spec === undefined ? [] : foldersOf(spec),
});

/** Call when a task is added, changed or removed. */
export function updateLinks(state: ClusterState, before: TaskSpec | undefined, after: TaskSpec | undefined): void {
  if (before !== after && !sameValue(linksOf(before), linksOf(after))) indexes.delete(state.tasks);
}

/** The tasks that have such a link, by the name of its target. Built on demand. */
export function tasksWith({ tasks }: ClusterState, link: Link): ReadonlyMap<string, TaskId[]> {
  let all = indexes.get(tasks);
  if (all === undefined) {
    all = { group: new Map(), runsWith: new Map(), folder: new Map() };
    for (const { id, spec } of tasks.values()) {
      const links = linksOf(spec);
      for (const key of ['group', 'runsWith', 'folder'] as const)
        for (const name of links[key]) all[key].set(name, [...(all[key].get(name) ?? []), id].sort());
    }
    indexes.set(tasks, all);
  }
  return all[link];
}

export const membersOf = (state: ClusterState, owner: string): TaskRecord[] =>
  (tasksWith(state, 'group').get(owner) ?? []).flatMap((id) => state.tasks.get(id) ?? []);

/** The tasks that mount a volume of this folder task, whether or not they run. */
export const usersOf = (state: ClusterState, folder: string): TaskRecord[] =>
  (tasksWith(state, 'folder').get(folder) ?? []).flatMap((id) => state.tasks.get(id) ?? []);

export const dependentsOf = (state: ClusterState, host: string): TaskRecord[] => [
  ...membersOf(state, host),
  ...usersOf(state, host),
];

/** Why these tasks cannot be removed together: another task mounts a volume of one. `updated`: specs that change at the same time. */
export function whyFoldersStay(
  state: ClusterState,
  removed: readonly TaskRecord[],
  updated: readonly TaskSpec[] = [],
): string | undefined {
  for (const { spec } of removed) {
    const users = usersOf(state, spec.name)
      .filter((user) => !removed.some(({ id }) => id === user.id))
      .map((user) => updated.find(({ name }) => name === user.spec.name) ?? user.spec)
      .flatMap((user) => (foldersOf(user).includes(spec.name) ? user.name : []));
    if (users.length > 0)
      return `the volume of ${spec.name} is mounted by ${shortList(users.sort(), 5)}; remove those tasks or mounts first`;
  }
  return undefined;
}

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

interface Machine {
  readonly node?: NodeId;
  readonly reason: string;
}

function hostMachine(state: ClusterState, dependent: TaskSpec, name: string): Machine {
  const host = taskNamed(state, name);
  const isOwner = name === dependent.group;
  const its = describeHost(dependent, name);
  if (host === undefined) return { reason: `${its} does not exist` };
  if (!canOwnGroup(host.spec)) return { reason: `${its} needs one replica, onPartition: stop and no group` };
  // This rules out circles, in which every task would wait for another.
  if (!isOwner && foldersOf(host.spec).length > 0) return { reason: `${its} must not mount volumes of other tasks` };
  const missing = volumesFrom(dependent, name).find(
    (volume) => !ownMounts(host.spec).some((own) => own.name === volume.name),
  );
  if (missing !== undefined) return { reason: `${its} has no volume ${missing.name}` };
  const slotState = host.slots[0]?.state;
  if (slotState?.kind === 'assigned') return { node: slotState.node, reason: `it follows ${its}` };
  return { reason: `${its} has no machine; see task-org why ${name}` };
}

/** The only machine on which a dependent may run, or why there is none. */
export function groupMachine(state: ClusterState, dependent: TaskSpec): Machine {
  const hosts = hostsOf(dependent);
  const machines = hosts.map((name) => hostMachine(state, dependent, name));
  const first = machines.find(({ node }) => node === undefined) ?? machines[0] ?? { reason: 'it has no host' };
  const other = hosts[machines.findIndex(({ node }) => node !== first.node)];
  if (first.node === undefined || other === undefined) return first;
  return {
    reason: `${hosts[0]} and ${other}, whose volumes it mounts, are on different machines; see task-org why ${other}`,
  };
}

/**
 * Whether one of a dependent's hosts has been given another machine since the dependent's slot was closed on `node`. A task that was
 * closed only afterwards has just got that host.
 */
export function hasGroupMovedFrom(state: ClusterState, taskId: TaskId, slot: number, node: NodeId): boolean {
  const dependent = state.tasks.get(taskId);
  if (dependent === undefined) return false;
  return hostsOf(dependent.spec).some((name) => {
    const assigned = taskNamed(state, name)?.decisions.findLast((d) => d.what === 'assigned');
    const closed = dependent.decisions.findLast((d) => d.slot === slot && d.what === 'closed');
    return assigned !== undefined && assigned.node !== node && assigned.index > (closed?.index ?? 0);
  });
}

export function splitsGroup(state: ClusterState, { spec }: TaskRecord, node: NodeId): string | undefined {
  const machine = hostsOf(spec).length > 0 ? groupMachine(state, spec) : undefined;
  if (machine !== undefined && machine.node !== node) return machine.reason;
  if (spec.group !== undefined) return undefined;
  const open = dependentsOf(state, spec.name).find(({ slots }) => slots.some((slot) => slot.state.kind === 'assigned'));
  return open && `${describeDependent(open.spec, spec.name)} is still assigned`;
}
