import type { NodeId } from '#model/ids.ts';
import type { TaskRecord } from '#model/records.ts';
import { foldersOf, hostsOf } from '#model/task-mounts.ts';
import { owesHandOver } from '../backup/hand-over.ts';
import { dataLocation } from '../state/data-location.ts';
import { type FolderSet, folderSets, lastMachineOf, residentsOfSet, tieOf } from '../state/folder-sets.ts';
import { membersOf } from '../state/groups.ts';
import type { ClusterView } from './cluster-view.ts';
import { createFleet } from './fleet.ts';
import { machineOf, type Move, moveOf, moveTo } from './followers.ts';
import { placeOnCluster } from './place-on-cluster.ts';
import { replicaOf } from './slots.ts';

// Brings the tasks of each folder set onto one machine: they go to the leader, or else the leader goes to one that cannot.

interface View extends Pick<ClusterView, 'state' | 'facts' | 'isAlive' | 'wall'> {
  /** 0 for a machine that is not alive. */
  readonly upForMs: (node: NodeId) => number;
}

/** A machine retries a hand-over by itself, which is cheaper than to move the whole set back. */
const HAND_OVER_MS = 30_000;

/** A full machine or an engine that restarts is no reason to move the whole set. These are. */
const LASTING_FILTERS: ReadonlySet<string> = new Set(['constraint', 'host pin', 'device']);

/** Whether the task could run there if the machine were empty. `not-now`: it may be able to later. */
function suitability(view: View, task: TaskRecord, node: NodeId): 'yes' | 'not-now' | 'never' {
  const tied = failedHandOver(view, task) ?? tieOf(view.state, task, view.isAlive)?.node;
  if (tied !== undefined && tied !== node) return 'never';
  const request = { taskId: task.id, slot: 0, spec: task.spec, avoid: new Map() };
  const scope = { fleet: createFleet(), isReachable: view.isAlive, only: node, ignoreInSync: true as const };
  const placement = placeOnCluster(view, [request], scope).get(`${task.id}.0`);
  if (placement?.ok !== false) return 'yes';
  return placement.rejections.some(({ filter }) => LASTING_FILTERS.has(filter)) ? 'never' : 'not-now';
}

/** A volume gets a new copy only while it is mounted, which it is not for a task that waits for a folder or a namespace. */
function lacksCopyOn({ state }: View, task: TaskRecord, node: NodeId): boolean {
  const data = dataLocation(state, task);
  const runsAlone = foldersOf(task.spec).length === 0 && task.spec.runsWith === undefined;
  return !runsAlone && data.kind === 'replicated' && !data.isShared && !data.inSync.includes(node);
}

/** The machine that has not taken the task's final backup, although it has had the time. The task can continue only there. */
function failedHandOver({ facts, wall, upForMs }: View, task: TaskRecord): NodeId | undefined {
  for (const slot of task.slots) {
    const node = owesHandOver(task, slot);
    if (node === undefined || slot.state.kind !== 'closed' || replicaOf(facts.get(node), task, slot)) continue;
    if (Math.min(wall - slot.state.at, upForMs(node)) > HAND_OVER_MS) return node;
  }
  return undefined;
}

function movesOf(view: View, set: FolderSet): Move[] {
  const { state, facts } = view;
  const { leader, others } = set;
  const takesTasks = (node: NodeId | undefined): node is NodeId =>
    node !== undefined && view.isAlive(node) && state.peers.get(node)?.availability === 'active';
  const home = machineOf(leader.slots[0]);
  if (!takesTasks(home)) return [];
  const pending = moveOf(leader.slots[0]);
  const away = others.filter(({ slots }) => slots.some((slot) => machineOf(slot) !== home));
  const fixed = away.filter((task) => lacksCopyOn(view, task, home) || suitability(view, task, home) === 'never');
  for (const task of fixed) {
    // No resident is left behind, so the set does not go back and forth between two tasks that are fixed.
    const all = [task, leader, ...residentsOfSet(set)];
    const data = dataLocation(state, leader);
    const to = [...(data.kind === 'replicated' ? data.inSync : []), lastMachineOf(task), ...state.peers.keys()]
      .filter(takesTasks)
      .filter((node) => node !== home && facts.get(node)?.faults === undefined && !state.peers.get(node)?.maintenance)
      .find((node) => !lacksCopyOn(view, task, node) && all.every((one) => suitability(view, one, node) === 'yes'));
    if (to !== undefined) return to === pending?.to ? [] : [moveTo(leader, 0, to)];
  }
  // A task was asked to leave, by an operator or because its disk fails.
  const asked = others
    .flatMap(({ slots }) => slots)
    .flatMap((slot) => (machineOf(slot) === home && moveOf(slot)) || []);
  const named = asked.map(({ to }) => to ?? undefined).find(takesTasks);
  if (named !== undefined && named !== pending?.to) return [moveTo(leader, 0, named)];
  if (pending === undefined && asked.some(({ to }) => to === null)) return [moveTo(leader, 0, null)];
  // Members and users of folders are placed beside their hosts anyway.
  return away
    .filter(({ spec }) => hostsOf(spec).length === 0)
    .filter((task) => ![task, ...membersOf(state, task.spec.name)].some((one) => fixed.includes(one)))
    .flatMap((task) =>
      task.slots
        .filter((slot) => (machineOf(slot) ?? home) !== home && moveOf(slot)?.to !== home)
        .map(({ slot }) => moveTo(task, slot, home)),
    );
}

export const folderSetMoves = (view: View): Move[] => folderSets(view.state).flatMap((set) => movesOf(view, set));
