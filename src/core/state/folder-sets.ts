import type { NodeId } from '#model/ids.ts';
import { whyItWaits } from '#model/machine-ties.ts';
import { isActive, type TaskRecord } from '#model/records.ts';
import { foldersOf, hostsOf } from '#model/task-mounts.ts';
import { lastHolder } from './apply-slots.ts';
import { dataLocation } from './data-location.ts';
import { dependentsOf, groupOwner, membersOf, tasksWith } from './groups.ts';
import { taskNamed } from './task-named.ts';
import type { ClusterState } from './types.ts';
import { machineWithUnsavedData } from './unsaved-data.ts';

// A folder set is a folder task with everything that `volumes[].from`, `group` and `runsWith` connect to it. It runs on one machine.
// These rules decide only where that is. Safety rests on groups.ts; see src/features/data/project-volumes/README.md.

export interface FolderSet {
  /** Its oldest folder task. The machine for the whole set is chosen when this task is placed. */
  readonly leader: TaskRecord;
  /** All other tasks, oldest first. */
  readonly others: readonly TaskRecord[];
}

const named = (state: ClusterState, names: readonly string[]): TaskRecord[] =>
  names.flatMap((name) => taskNamed(state, name) ?? []);

/** Whether it is meant to run, and so is every task whose volumes it mounts. Only such tasks belong to a set. */
function canRun(state: ClusterState, task: TaskRecord): boolean {
  return isActive(task) && hostsOf(task.spec).every((name) => isActive(taskNamed(state, name)));
}

/** The tasks without which it cannot move: those that it needs, and the members of its group. */
const neededBy = (state: ClusterState, { spec }: TaskRecord): TaskRecord[] => [
  ...named(state, [...hostsOf(spec), ...(spec.runsWith === undefined ? [] : [spec.runsWith])]),
  ...membersOf(state, spec.name),
];

function linkedTo(state: ClusterState, task: TaskRecord): TaskRecord[] {
  const { name } = task.spec;
  const followers = (tasksWith(state, 'runsWith').get(name) ?? []).flatMap((id) => state.tasks.get(id) ?? []);
  return [...neededBy(state, task), ...dependentsOf(state, name), ...followers];
}

function reachable(state: ClusterState, from: readonly TaskRecord[], next: typeof linkedTo): TaskRecord[] {
  const found = new Map(from.map((task) => [task.id, task]));
  for (const task of found.values())
    for (const one of next(state, task)) if (!found.has(one.id) && canRun(state, one)) found.set(one.id, one);
  return [...found.values()];
}

export function folderSetOf(state: ClusterState, task: TaskRecord): FolderSet | undefined {
  if (tasksWith(state, 'folder').size === 0 || !canRun(state, task)) return undefined;
  const tasks = reachable(state, [task], linkedTo).sort(
    (a, b) => a.acceptedIndex - b.acceptedIndex || (a.spec.name < b.spec.name ? -1 : 1),
  );
  const folders = new Set(tasks.flatMap(({ spec }) => foldersOf(spec)));
  const leader = tasks.find(({ spec }) => folders.has(spec.name));
  return leader && { leader, others: tasks.filter((one) => one !== leader) };
}

/** The set that the task leads. */
export function folderSetLedBy(state: ClusterState, task: TaskRecord): FolderSet | undefined {
  const set = tasksWith(state, 'folder').has(task.spec.name) ? folderSetOf(state, task) : undefined;
  return set?.leader.id === task.id ? set : undefined;
}

export const folderSets = (state: ClusterState): FolderSet[] =>
  named(state, [...tasksWith(state, 'folder').keys()].sort()).flatMap((task) => folderSetLedBy(state, task) ?? []);

export const lastMachineOf = (task: TaskRecord): NodeId | undefined => task.slots[0] && lastHolder(task, task.slots[0]);

/** A move ends such a run, so it holds nobody back. */
const runsOnce = ({ spec }: TaskRecord): boolean => spec.oneOff !== undefined || spec.job !== undefined;

/** The tasks that have run on the leader's machine, and have not been stopped since. */
export function residentsOfSet({ leader, others }: FolderSet): TaskRecord[] {
  const home = leader.slots[0]?.state.kind === 'pending' ? undefined : lastMachineOf(leader);
  const isThere = ({ slots }: TaskRecord): boolean => slots.some(({ state }) => 'node' in state && state.node === home);
  return others.filter((task) => isThere(task) && !runsOnce(task));
}

/** The residents without which the leader does not leave its machine: those that write to a folder, and what they need. */
export function essentialTasks(state: ClusterState, set: FolderSet): TaskRecord[] {
  const residents = residentsOfSet(set);
  const writers = residents.filter(({ spec }) => spec.volumes.some(({ from, readOnly }) => from && !readOnly));
  const needed = new Set(reachable(state, [set.leader, ...writers], neededBy));
  return residents.filter((task) => needed.has(task));
}

interface Tie {
  readonly node: NodeId;
  /** As a clause. */
  readonly why: string;
}

/** The machine that a task of a set stays on, with its group. An operator's move to a named machine overrides that. */
export function tieOf(state: ClusterState, task: TaskRecord, isUp: (node: NodeId) => boolean): Tie | undefined {
  const owner = groupOwner(state, task.spec) ?? task;
  const [slot] = owner.slots;
  const node = lastMachineOf(owner);
  if (slot === undefined || node === undefined || !state.peers.has(node) || runsOnce(task)) return undefined;
  const move = 'move' in slot.state ? slot.state.move : undefined;
  const isHandedOver = isUp(node) && (slot.state.kind === 'assigned' || move !== undefined);
  if (machineWithUnsavedData(state, { task: owner, slot }) === node && !isHandedOver)
    return { node, why: 'its volumes are not replicated' };
  const group = [owner, ...membersOf(state, owner.spec.name)].filter((one) => canRun(state, one) && !runsOnce(one));
  const waiting = slot.state.kind === 'pending' ? undefined : group.find(({ spec }) => spec.onNodeLoss === 'wait');
  if (waiting !== undefined) return { node: move?.to ?? node, why: whyItWaits(waiting.spec) };
  const hasLocalData = group.some((one) => dataLocation(state, one).leftBehind.length > 0);
  return hasLocalData && isUp(node) ? { node: move?.to ?? node, why: 'its volumes have no backup' } : undefined;
}

/** Why the leader of a set waits for its lost machine, and how to go on without it. */
export function whySetWaitsFor(state: ClusterState, leader: TaskRecord, lost: NodeId): string | undefined {
  const set = folderSetLedBy(state, leader);
  for (const task of set === undefined ? [] : essentialTasks(state, set)) {
    const tie = tieOf(state, task, (node) => node !== lost);
    const { name } = task.spec;
    if (tie?.node === lost) return `it stays with ${name} (${tie.why}); to go on without that: task-org stop ${name}`;
  }
  return undefined;
}

/** For the leader of a set: the tasks whose trouble on its machine is a reason for the set to leave. */
export function tasksMovedBy(state: ClusterState, task: TaskRecord): TaskRecord[] {
  const set = folderSetLedBy(state, task);
  if (set === undefined) return [];
  const essential = essentialTasks(state, set);
  return residentsOfSet(set).filter((one) => essential.includes(one) || tieOf(state, one, () => true) === undefined);
}
