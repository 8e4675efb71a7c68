import { dataSetOf } from '#model/backups.ts';
import type { NodeId } from '#model/ids.ts';
import { isAffected } from '#model/machine-faults.ts';
import { type Amount, needOfTasks } from '#model/needs.ts';
import { roomLeftOn } from '../scheduling/room.ts';
import type { Candidate, Evictable } from '../scheduling/types.ts';
import { dataLocation } from '../state/data-location.ts';
import { folderSetLedBy } from '../state/folder-sets.ts';
import { leaderOf } from '../state/followers.ts';
import { effectivePriority } from '../state/preemption.ts';
import type { ClusterState, TaskSlot } from '../state/types.ts';
import type { ClusterView } from './cluster-view.ts';
import { withRunningMembers } from './groups.ts';
import { fleetOf, placeable } from './place-on-cluster.ts';
import { residentsOf } from './preemption.ts';
import { couldGoOn, runningOn } from './what-if.ts';

// Plans where the tasks of one machine would have room after its loss, so that their copies and backups can be put there.
// Only one machine is assumed to fail, so the plans of different machines may count on the same room. README.md has the rules.

/** Replicas that fail over to one machine together. */
export interface Unit {
  /** Unique, and so the last key of every order. */
  readonly id: string;
  /** Of its stack, or else its task. */
  readonly name: string;
  readonly priority: number;
  readonly need: Amount;
  /** Its data sets, a replicated one first. Empty if it has no data to take along. */
  readonly sets: readonly string[];
  readonly isReplicated: boolean;
  /** The machines that have its data. */
  readonly holders: readonly NodeId[];
  mayGoOn(node: NodeId): boolean;
}

export interface SuccessorPlan {
  /** Undefined if no machine has room, or if all have room for everything. */
  successorOf(set: string): NodeId | undefined;
  /** Whether the data set's task would have room there, beside all the others. */
  hasRoom(set: string, node: NodeId): boolean;
  /** Those that fit nowhere without an eviction, although they could run somewhere. */
  readonly unplaced: readonly Unit[];
  /** The machines that have room for a replicated volume's task, and lack its copy. */
  readonly awaitedCopies: readonly NodeId[];
}

export interface PlanOptions {
  /** The machines that are being given a copy of the data set. */
  readonly targetsOf?: (set: string) => readonly NodeId[];
  /** Units that the machine does not run yet. */
  readonly added?: readonly Unit[];
}

const ALL_FIT: SuccessorPlan = { successorOf: () => undefined, hasRoom: () => true, unplaced: [], awaitedCopies: [] };
/** Unless the plan needs it there, a copy avoids a machine that it would have to leave after a little growth. */
const NEW_COPY_SLACK = 1.25;
/** Sums of shares such as 0.1 are not exact. */
const EPSILON = 1e-9;

/** Each tier is placed before the next. `isTight`: a unit takes the smallest room that is enough, instead of the largest. */
interface Attempt {
  readonly tiers: readonly (readonly Unit[])[];
  readonly countsCpu: boolean;
  readonly isTight: boolean;
  /** A unit that fits nowhere is given a machine on which lower priorities would yield to it. */
  readonly evictableOn?: Survivors['evictableOn'];
}

interface Survivors {
  readonly machines: readonly Candidate[];
  evictableOn(node: NodeId): readonly Evictable[];
}

function pack(machines: readonly Candidate[], attempt: Attempt, options: PlanOptions) {
  const { tiers, countsCpu, isTight, evictableOn } = attempt;
  const evicting = new Set<Unit>();
  const left = new Map(machines.map((machine) => [machine.id, { ...roomLeftOn(machine) }]));
  const places = new Map<Unit, NodeId>();
  const fits = ({ need }: Unit, node: NodeId): boolean => {
    const room = left.get(node);
    return (
      room !== undefined && need.memoryBytes <= room.memoryBytes && (!countsCpu || need.cpus <= room.cpus + EPSILON)
    );
  };
  const targetsOf = ({ sets: [set] }: Unit) => (set === undefined ? [] : (options.targetsOf?.(set) ?? []));
  function put(unit: Unit, node: NodeId | undefined): void {
    const room = node && left.get(node);
    if (!room) return;
    places.set(unit, node);
    room.memoryBytes -= unit.need.memoryBytes;
    room.cpus -= unit.need.cpus;
  }
  const fitsByEviction = ({ need, priority }: Unit, node: NodeId): boolean =>
    need.memoryBytes <=
    (evictableOn?.(node) ?? [])
      .filter((one) => one.priority < priority)
      .reduce((sum, one) => sum + one.memoryBytes + (one.measured?.memoryBytes ?? 0), left.get(node)?.memoryBytes ?? 0);
  for (const tier of tiers) {
    // Data stays where it is for as long as its task has room there.
    for (const unit of tier) {
      put(
        unit,
        [...targetsOf(unit), ...unit.holders].find((node) => fits(unit, node) && unit.mayGoOn(node)),
      );
    }
    for (const unit of tier.filter((one) => !places.has(one))) {
      const byRoom = [...left].sort(([, a], [, b]) => (isTight ? 1 : -1) * (a.memoryBytes - b.memoryBytes));
      put(unit, byRoom.find(([node]) => fits(unit, node) && unit.mayGoOn(node))?.[0]);
    }
    for (const unit of evictableOn ? tier.filter((one) => !places.has(one)) : []) {
      evicting.add(unit);
      const nodes = [...targetsOf(unit), ...unit.holders, ...left.keys()].filter((node) => left.has(node));
      put(
        unit,
        nodes.find((node) => fitsByEviction(unit, node) && unit.mayGoOn(node)),
      );
    }
  }
  const lacksRoom = (unit: Unit): boolean => evicting.has(unit) || !places.has(unit);
  const unplaced = tiers.flat().filter((unit) => lacksRoom(unit) && machines.some(({ id }) => unit.mayGoOn(id)));
  return { places, fits, unplaced };
}

/** Takes the first attempt that has room for all; they are in the order of the data that they move. The last serves priorities. */
function bestPacking({ machines, evictableOn }: Survivors, units: readonly Unit[], options: PlanOptions) {
  const withoutData = units.filter(({ sets }) => sets.length === 0);
  const dataLast = [withoutData, units.filter(({ sets }) => sets.length > 0)];
  const attempts = [
    { tiers: [units], countsCpu: true, isTight: false },
    ...[[units], dataLast].flatMap((tiers) => [false, true].map((isTight) => ({ tiers, countsCpu: false, isTight }))),
  ];
  for (const attempt of attempts) {
    const packing = pack(machines, attempt, options);
    if (packing.unplaced.length === 0) return packing;
  }
  const byPriority = Map.groupBy(
    units.toSorted((a, b) => b.priority - a.priority),
    ({ priority }) => priority,
  );
  return pack(machines, { tiers: [...byPriority.values()], countsCpu: false, isTight: false, evictableOn }, options);
}

function plan(survivors: Survivors, running: readonly Unit[], options: PlanOptions): SuccessorPlan {
  const units = [...running, ...(options.added ?? [])].sort(
    (a, b) => b.need.memoryBytes - a.need.memoryBytes || (a.id < b.id ? -1 : 1),
  );
  const total = (of: keyof Amount): number => units.reduce((sum, { need }) => sum + need[of], 0);
  const [memoryBytes, cpus] = [total('memoryBytes'), total('cpus')];
  if (survivors.machines.map(roomLeftOn).every((left) => memoryBytes <= left.memoryBytes && cpus <= left.cpus))
    return ALL_FIT;
  const { places, fits, unplaced } = bestPacking(survivors, units, options);
  const bySet = new Map(units.flatMap((unit) => unit.sets.map((set) => [set, unit] as const)));
  const lacking = [...places].filter(([{ isReplicated, holders }, node]) => isReplicated && !holders.includes(node));
  return {
    successorOf: (set) => places.get(bySet.get(set) as Unit),
    hasRoom(set, node) {
      const unit = bySet.get(set);
      if (unit === undefined || places.get(unit) === node) return true;
      const memoryBytes = unit.need.memoryBytes * (unit.holders.includes(node) ? 1 : NEW_COPY_SLACK);
      return fits({ ...unit, need: { ...unit.need, memoryBytes } }, node);
    },
    unplaced,
    awaitedCopies: [...new Set(lacking.map(([, node]) => node))],
  };
}

type View = Pick<ClusterView, 'state' | 'facts' | 'isAlive'>;

function unitOf(view: View, slots: readonly TaskSlot[], couldRun: Map<string, boolean>): Unit {
  const { state, facts } = view;
  const { task, slot } = slots[0] as TaskSlot;
  const id = dataSetOf(task.spec.name, slot.slot);
  const data = slots
    .filter((one) => one.task.spec.backup !== undefined)
    .map((one) => ({ set: dataSetOf(one.task.spec.name, one.slot.slot), at: dataLocation(state, one.task, one.slot) }))
    .sort((a, b) => Number(b.at.kind === 'replicated') - Number(a.at.kind === 'replicated'));
  const first = data[0]?.at;
  // The leader of a folder set answers for all that must go with it.
  const leader = slots.find((one) => folderSetLedBy(state, one.task) !== undefined);
  const deciding = leader === undefined ? slots : [leader];
  const holders = first?.kind === 'replicated' ? first.inSync : (first?.places?.holders ?? []);
  const sizeBytes = data.reduce((sum, { at }) => sum + (at.places?.sizeBytes ?? 0), 0);
  const canStore = (node: NodeId): boolean => {
    const machine = facts.get(node);
    const freeBytes = (machine?.resources.diskBytes ?? 0) - (machine?.load.diskUsedBytes ?? 0);
    return data.length === 0 || holders.includes(node) || (!isAffected(machine, 'storage') && freeBytes > sizeBytes);
  };
  return {
    id,
    name: task.spec.stack ?? task.spec.name,
    priority: Math.max(...slots.map((one) => effectivePriority(state, one.task))),
    need: needOfTasks(slots.flatMap((one) => withRunningMembers(state, one.task))),
    sets: data.map(({ set }) => set),
    isReplicated: first?.kind === 'replicated',
    holders,
    mayGoOn(node) {
      const key = `${id} ${node}`;
      const runs = couldRun.get(key) ?? deciding.every((one) => couldGoOn(view, one.task, one.slot, node));
      couldRun.set(key, runs);
      return runs && canStore(node);
    },
  };
}

/** Gathers the inputs once. The result is cheap to call again, with other options. */
export function prepareSuccessors(
  view: View,
  node: NodeId,
  couldRun = new Map<string, boolean>(),
): (options?: PlanOptions) => SuccessorPlan {
  const { state } = view;
  const movable = runningOn(state, node).filter(
    ({ task: { spec } }) => spec.group === undefined && spec.onNodeLoss !== 'wait' && spec.mode !== 'global',
  );
  const together = Map.groupBy(movable, ({ task, slot }) => {
    const leader = leaderOf(state, task);
    return leader === undefined ? `${task.id}.${slot.slot}` : `${leader.id}.0`;
  });
  const units = [...together.values()].map((slots) => unitOf(view, slots, couldRun));
  const isReachable = (id: NodeId): boolean => id !== node && view.isAlive(id);
  const hasNeeds = units.some(({ need }) => need.memoryBytes + need.cpus > 0);
  let survivors: Survivors | undefined;
  function findSurvivors(): Survivors {
    const fleet = fleetOf(state);
    const machines = placeable(view, { fleet, isReachable }).candidates.sort((a, b) => (a.id < b.id ? -1 : 1));
    return { machines, evictableOn: residentsOf(state, fleet, () => false).evictableOn };
  }
  return (options = {}) => {
    if (!hasNeeds && options.added === undefined) return ALL_FIT;
    survivors ??= findSurvivors();
    return plan(survivors, units, options);
  };
}

/** Facts change without a log entry, so what was prepared from them expires. Whether a task could run somewhere is costly to find. */
const KEPT_MS = { prepared: 1000, couldRun: 10_000 } as const;

interface Kept {
  readonly key: string;
  readonly period: number;
  readonly couldRun: Map<string, boolean>;
  readonly planWith: ReturnType<typeof prepareSuccessors>;
}
const kept = new WeakMap<ClusterState, Map<NodeId, Kept>>();

/** For callers that ask once for each volume. */
export function planSuccessors(
  view: View & Pick<ClusterView, 'wall'>,
  node: NodeId,
  options?: PlanOptions,
): SuccessorPlan {
  const byNode = kept.get(view.state) ?? new Map<NodeId, Kept>();
  kept.set(view.state, byNode);
  const key = `${view.state.applied} ${Math.floor(view.wall / KEPT_MS.prepared)}`;
  const period = Math.floor(view.wall / KEPT_MS.couldRun);
  const before = byNode.get(node);
  if (before?.key === key) return before.planWith(options);
  if (before !== undefined && before.period !== period) byNode.clear();
  const couldRun = byNode.get(node)?.couldRun ?? new Map<string, boolean>();
  const planWith = prepareSuccessors(view, node, couldRun);
  byNode.set(node, { key, period, couldRun, planWith });
  return planWith(options);
}
