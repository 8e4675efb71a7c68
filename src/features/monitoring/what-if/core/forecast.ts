import { slotText } from '#core/lease/keys.ts';
import { termsOf } from '#core/lease/terms.ts';
import { type FailoverPlan, planFailover, type Yielded } from '#core/master/failover-plan.ts';
import type { ControllerContext, ControllerStep } from '#core/peer/controllers.ts';
import type { Placement } from '#core/scheduling/types.ts';
import { nextGeneration } from '#core/state/apply-slots.ts';
import { putTask, withSlot } from '#core/state/change.ts';
import { groupMachine, membersOf } from '#core/state/groups.ts';
import { jobOf } from '#core/state/preemption.ts';
import { dumpState, restoreState } from '#core/state/snapshot.ts';
import { apply } from '#core/state/state.ts';
import type { Change, ClusterState, SlotRef, TaskSlot } from '#core/state/types.ts';
import type { Command } from '#model/commands.ts';
import type { NodeFacts, ReplicaFact } from '#model/facts.ts';
import { sameGeneration } from '#model/generation.ts';
import { type LogIndex, monoMs, type NodeId, type TaskId, wallMs } from '#model/ids.ts';
import type { SlotState } from '#model/records.ts';
import { hostsOf } from '#model/task-mounts.ts';
import { isExclusive } from '#model/task-spec.ts';
import { chainsCore, expectedFailures } from '#features/compute/chains/core.ts';
import { passingReports, strategiesCore } from '#features/compute/strategies/core.ts';

// Runs the controllers of chains and strategies on a copy of the records, in virtual time, until they have nothing left to do.
// `planFailover` stands for the master. Every replica that it places is ready at once, and passes its probes,
// except a handler that is known not to start.

/** Between two rounds while something happens, as between two steps of a controller. */
const BUSY_MS = 20;
/** Longer than the default back-offs. The pauses grow, so this takes about 25 rounds. */
const QUIET_MS = 900_000;
const MAX_ROUNDS = 1000;

export interface Forecast extends FailoverPlan {
  /** The cluster afterwards. */
  readonly view: ControllerContext;
}

/** Yields after each round, so that the caller can let other work run. `movable`: the lost slots that the master would place. */
export function* forecast(
  now: ControllerContext,
  node: NodeId,
  movable: readonly TaskSlot[],
): Generator<void, Forecast, void> {
  const cluster = new ClusterCopy(now, node, movable);
  const controllers = [chainsCore, strategiesCore].flatMap(({ controllers = [] }) => controllers);
  const steps: ControllerStep[] = controllers.map((controller) => controller.create());
  let changedAt = 0;
  for (let round = 0; round < MAX_ROUNDS && cluster.elapsedMs - changedAt < QUIET_MS; round++) {
    let hasChanged = cluster.place();
    if (hasChanged || changedAt + BUSY_MS >= cluster.elapsedMs) cluster.startReplicas();
    for (const step of steps) {
      const { commands = [] } = step(cluster.view(), monoMs(cluster.elapsedMs));
      for (const command of commands) hasChanged = cluster.apply(command) || hasChanged;
    }
    if (hasChanged) changedAt = cluster.elapsedMs;
    cluster.wait(BUSY_MS + Math.round((cluster.elapsedMs - changedAt) / 2));
    yield;
  }
  return { view: cluster.view(), placed: cluster.placed, yielded: [...cluster.yielded.values()] };
}

class ClusterCopy {
  readonly placed = new Map<string, Placement>();
  readonly yielded = new Map<string, Yielded>();
  elapsedMs = 0;
  readonly #now: ControllerContext;
  readonly #node: NodeId;
  readonly #state: ClusterState;
  readonly #facts: Map<NodeId, NodeFacts>;
  readonly #movable: readonly SlotRef[];
  readonly #leaseMs: number;
  readonly #failures: ReturnType<typeof expectedFailures>;
  /** Placing again can give another result. */
  #isDirty = true;

  constructor(now: ControllerContext, node: NodeId, movable: readonly TaskSlot[]) {
    const alive = new Set([...now.state.peers.keys()].filter((id) => id !== node && now.isAlive(id)));
    this.#now = {
      ...now,
      isAlive: (id) => alive.has(id),
      condition: (id) => (id === node ? { kind: 'lost', why: 'is dead', removed: false } : now.condition(id)),
    };
    this.#node = node;
    this.#failures = expectedFailures(now);
    this.#state = restoreState(dumpState(now.state), now.state.applied, now.state.catalog);
    this.#facts = new Map(now.facts);
    this.#movable = movable.map(({ task, slot }) => ({ taskId: task.id, slot: slot.slot }));
    this.#leaseMs = termsOf(now.state.cluster).leaseMs;
  }

  view(): ControllerContext {
    const consensus = { ...this.#now.consensus, lastIndex: this.#state.applied };
    return {
      ...this.#now,
      consensus,
      state: this.#state,
      facts: this.#facts,
      wall: wallMs(this.#now.wall + this.elapsedMs),
    };
  }

  wait(ms: number): void {
    const endsLeases = this.elapsedMs < this.#leaseMs && this.elapsedMs + ms >= this.#leaseMs;
    this.elapsedMs = endsLeases ? this.#leaseMs : this.elapsedMs + ms;
    this.#isDirty ||= endsLeases;
  }

  apply(command: Command): boolean {
    const { ok } = apply(this.#state, (this.#state.applied + 1) as LogIndex, command).result;
    this.#isDirty ||= ok;
    return ok;
  }

  /** Places the slots that wait for a machine. Returns whether any got one. */
  place(): boolean {
    if (!this.#isDirty) return false;
    this.#isDirty = false;
    const state = this.#state;
    const lost = this.#slots(this.#movable).filter(
      ({ task, slot: { state } }) =>
        state.kind === 'assigned' &&
        state.node === this.#node &&
        (!isExclusive(task.spec) || this.elapsedMs >= this.#leaseMs),
    );
    const waiting = this.#slots([...state.pendingSlots.values(), ...state.closedSlots.values()]);
    const slots = [...lost, ...waiting].filter(({ task }) => hostsOf(task.spec).length === 0);
    const { placed, yielded } = planFailover(this.view(), slots, { isReachable: this.#now.isAlive, mayEvict: true });
    for (const victim of yielded) {
      this.yielded.set(keyOf(victim), this.yielded.get(keyOf(victim)) ?? victim);
      this.#setSlot({ taskId: victim.task.id, slot: victim.slot.slot }, { kind: 'pending', reason: '' });
      for (const id of jobOf(state, victim.task.id)?.requeuedTasks ?? [])
        putTask(this.#change(), state.tasks.get(id), undefined);
    }
    for (const [key, placement] of placed) {
      this.placed.set(key, placement);
      const { taskId, slot } = placement.request;
      if (placement.ok) this.#assign({ taskId: taskId as TaskId, slot }, placement.node);
    }
    // Members that were added after their owner had its machine.
    for (const { spec } of waiting.map(({ task }) => task)) {
      const { node } = groupMachine(state, spec);
      if (spec.group !== undefined && node !== undefined) this.#assignMembers(spec.group, node);
    }
    return [...placed.values()].some(({ ok }) => ok);
  }

  /** Makes the live machines report their assignments. A replica that is failing now goes on failing. */
  startReplicas(): void {
    const failures = this.#failures(this.#state);
    for (const [node, facts] of this.#facts) {
      if (!this.#now.isAlive(node)) continue;
      const known = new Map(facts.copies.map((fact) => [slotText(fact), fact]));
      const replicas = this.#slots(this.#state.assignments.get(node)?.values() ?? []).map((one): ReplicaFact => {
        const { slot, generation } = one.slot;
        const fact = known.get(keyOf(one));
        const names = { taskId: one.task.id, slot, generation };
        if (failures.has(one.task.spec.name)) return { ...FAILED, ...names };
        if (fact === undefined || !sameGeneration(fact.generation, generation)) return { ...READY, ...names };
        const isFailing = fact.health === 'unhealthy' || fact.state === 'failed' || fact.restarts > 0;
        return isFailing ? fact : { ...fact, state: 'running', health: 'healthy' };
      });
      this.#facts.set(node, { ...facts, copies: replicas });
    }
    for (const command of passingReports(this.view())) this.apply(command);
  }

  #slots(refs: Iterable<SlotRef>): TaskSlot[] {
    return [...refs].flatMap((ref) => {
      const task = this.#state.tasks.get(ref.taskId);
      const slot = task?.slots[ref.slot];
      return task?.desired === 'running' && slot !== undefined ? { task, slot } : [];
    });
  }

  #assign(ref: SlotRef, node: NodeId): void {
    this.#setSlot(ref, { kind: 'assigned', node, at: this.view().wall });
    this.#assignMembers(this.#state.tasks.get(ref.taskId)?.spec.name ?? '', node);
  }

  #assignMembers(owner: string, node: NodeId): void {
    for (const { id, slots } of membersOf(this.#state, owner))
      for (const { slot, state } of slots)
        if (state.kind === 'assigned' ? state.node !== node : state.kind === 'pending' || state.kind === 'closed')
          this.#setSlot({ taskId: id, slot }, { kind: 'assigned', node, at: this.view().wall });
  }

  #setSlot(ref: SlotRef, state: SlotState): void {
    for (const { task, slot } of this.#slots([ref]))
      putTask(this.#change(), task, withSlot(task, { ...slot, generation: nextGeneration(this.#state, slot), state }));
  }

  #change(): Change {
    const { state, self: by, wall: at } = this.view();
    const written = { puts: new Map(), events: [], tasks: new Set<never>(), dataSets: new Set<never>() };
    return { state, index: state.applied, by, at, ...written, peersChanged: false };
  }
}

const keyOf = ({ task, slot }: TaskSlot): string => slotText({ taskId: task.id, slot: slot.slot });

const READY = {
  state: 'running',
  health: 'healthy',
  startedAt: null,
  exitCode: null,
  restarts: 0,
  error: '',
  handle: '',
  ports: [],
} as const;
const FAILED = { ...READY, state: 'failed', health: 'none', error: 'it is failing now' } as const;
