import { slotText } from '#core/lease/keys.ts';
import type { ClusterView } from '#core/master/cluster-view.ts';
import type { Fleet } from '#core/master/fleet.ts';
import { withMembers, withRunningMembers } from '#core/master/groups.ts';
import { displacedSlots, fleetOf, placeable, placeOnCluster } from '#core/master/place-on-cluster.ts';
import { whyBoundToMachine } from '#core/scheduling/machine-bound.ts';
import { NOMINAL_CORES, neededOn, roomLeftOn, roomOf } from '#core/scheduling/room.ts';
import type { Candidate } from '#core/scheduling/types.ts';
import { folderSetOf } from '#core/state/folder-sets.ts';
import { membersOf } from '#core/state/groups.ts';
import { isOneShot } from '#core/state/restarts.ts';
import type { ClusterState } from '#core/state/types.ts';
import { type NodeId, taskId } from '#model/ids.ts';
import { type Amount, NO_NEED, needOfTasks } from '#model/needs.ts';
import type { TaskRecord } from '#model/records.ts';

export const MAX_MOVES = 100;
/** Bounds the time of one plan where many replicas fit nowhere else. */
const attemptsFor = (maxMoves: number): number => 500 + 45 * maxMoves;

export interface PlannedMove {
  readonly task: TaskRecord;
  readonly slot: number;
  readonly from: NodeId;
  readonly to: NodeId;
}

/** A move must lose neither data nor the progress of a run. Most Compose services run for ever, whatever their restart policy. */
function isMovable(state: ClusterState, task: TaskRecord): boolean {
  const { spec } = task;
  if (task.rollout !== undefined || spec.mode === 'global' || spec.cpuset !== undefined) return false;
  if (spec.restart.policy !== 'always' && spec.stack === undefined) return false;
  return whyBoundToMachine(task) === undefined && !isOneShot(state, task);
}

/** The larger share of its memory and of its cores that a machine's replicas need, with `count` more that need `added`. */
export function loadOf(machine: Candidate, added: Amount = NO_NEED, count = 0): number {
  const [room, needed] = [roomOf(machine), neededOn(machine)];
  return Math.max(
    (needed.memoryBytes + added.memoryBytes) / Math.max(1, room.memoryBytes),
    (needed.cpus + added.cpus + NOMINAL_CORES * (machine.used.replicas + count)) / Math.max(NOMINAL_CORES, room.cpus),
  );
}

/**
 * A task that waits for room can get no new copy of its replicated volumes, so others must make way. This counts each such task on
 * the largest machine that has a copy, and returns them.
 */
export function countWaiting(now: ClusterView, fleet: Fleet): { task: TaskRecord; node: NodeId }[] {
  const { state, isAlive } = now;
  return displacedSlots(state, { fleet, isReachable: isAlive }).flatMap(({ text, task, holders, memoryBytes }) => {
    const { candidates } = placeable(now, { fleet, isReachable: (node) => holders.includes(node) });
    const node = candidates.sort((a, b) => roomOf(b).memoryBytes - roomOf(a).memoryBytes)[0]?.id;
    if (node === undefined || candidates.some((one) => memoryBytes <= roomLeftOn(one).memoryBytes)) return [];
    for (const one of withRunningMembers(state, task))
      fleet.hold(one === task ? text : `${one.id}.0`, node, one, false);
    return { task, node };
  });
}

/** A move must lower the load by this share, or a changed measurement could undo it. */
const MIN_GAIN = 0.02;

/** How often a plan is made anew, with the replicas that it would move twice at its end. */
const MAX_REPLANS = 3;

type Replica = Omit<PlannedMove, 'to'>;

interface RebalanceOptions {
  /** A target need not have a copy of a replicated volume yet. */
  readonly copyData?: boolean;
  readonly maxMoves?: number;
  /** Their replicas stay where they are. */
  readonly earlier?: readonly PlannedMove[];
}

/** Tasks without data go first, unless the later moves would make that move useless. */
export function planRebalance(now: ClusterView, options: RebalanceOptions = {}): PlannedMove[] {
  const { state } = now;
  const moved = new Set(options.earlier?.map(({ task, slot }) => slotText({ taskId: task.id, slot })));
  let replicas = [...state.tasks.values()]
    .filter(
      (task) =>
        task.spec.group === undefined &&
        folderSetOf(state, task) === undefined &&
        [task, ...membersOf(state, task.spec.name)].every((one) => isMovable(state, one)),
    )
    .sort((a, b) => Number(!!a.spec.backup) - Number(!!b.spec.backup) || a.acceptedIndex - b.acceptedIndex)
    .flatMap((task) =>
      task.slots.flatMap(({ slot, state: at }): Replica | [] =>
        at.kind === 'assigned' && !at.move && !moved.has(slotText({ taskId: task.id, slot }))
          ? { task, slot, from: at.node }
          : [],
      ),
    );
  for (let replans = 0; ; replans++) {
    const { moves, movedTwice } = planInOrder(now, replicas, options);
    if (movedTwice.size === 0 || replans === MAX_REPLANS) return moves;
    replicas = [...replicas.filter((one) => !movedTwice.has(one)), ...movedTwice];
  }
}

/**
 * Moves that first spread each task's replicas, then even out the load, to machines with room. Each improves that order strictly, so
 * repeated runs come to rest. `movedTwice`: the moved replicas that the next run would move again.
 */
function planInOrder(now: ClusterView, replicas: readonly Replica[], options: RebalanceOptions) {
  const { copyData = false, maxMoves = MAX_MOVES } = options;
  const { state } = now;
  const fleet = fleetOf(state);
  countWaiting(now, fleet);
  const scope = { fleet, isReachable: now.isAlive, ...(copyData && { ignoreInSync: true as const }) };
  const machines = () => placeable(now, scope).candidates.sort((a, b) => (a.id < b.id ? -1 : 1));
  let candidates = machines();
  let attempts = 0;
  const requestsOf = ({ task, slot }: Replica) =>
    withMembers(state, { taskId: task.id, slot, spec: task.spec, avoid: new Map() });

  function targetOf(replica: Replica, from: NodeId, siblingGap: number): NodeId | undefined {
    const source = candidates.find(({ id }) => id === from);
    if (source === undefined || attempts >= attemptsFor(maxMoves)) return undefined;
    const requests = requestsOf(replica);
    const siblings = (machine: Candidate): number => machine.replicasOf.get(replica.task.id) ?? 0;
    const need = needOfTasks(requests.flatMap((request) => state.tasks.get(taskId(request.taskId)) ?? []));
    const loadAfter = (machine: Candidate): number => loadOf(machine, need, requests.length);
    const gain = need.memoryBytes > 0 ? MIN_GAIN : 1e-9;
    return candidates
      .filter((one) => siblings(source) - siblings(one) >= siblingGap)
      .filter((one) => need.memoryBytes <= roomLeftOn(one).memoryBytes)
      .filter((one) => siblingGap > 1 || loadAfter(one) < (1 - gain) * loadOf(source))
      .sort((a, b) => siblings(a) - siblings(b) || loadAfter(a) - loadAfter(b))
      .find(({ id }) => {
        attempts++;
        return [...placeOnCluster(now, requests.slice(0, 1), { ...scope, only: id }).values()].every(({ ok }) => ok);
      })?.id;
  }

  const targets = new Map<Replica, NodeId>();
  for (const siblingGap of [2, 1])
    for (const replica of replicas) {
      if (targets.size >= maxMoves || targets.has(replica)) continue;
      const to = targetOf(replica, replica.from, siblingGap);
      if (to === undefined) continue;
      for (const request of requestsOf(replica)) {
        const id = taskId(request.taskId);
        fleet.hold(slotText({ taskId: id, slot: request.slot }), to, state.tasks.get(id), true);
      }
      targets.set(replica, to);
      candidates = machines();
    }
  // A plan that was cut short cannot tell which of its moves are final.
  const again = targets.size < maxMoves ? [...targets].filter(([replica, to]) => targetOf(replica, to, 1)) : [];
  return {
    moves: [...targets].map(([replica, to]): PlannedMove => ({ ...replica, to })),
    movedTwice: new Set(again.map(([replica]) => replica)),
  };
}
