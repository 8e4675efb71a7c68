import { leaseWaitMs } from '#core/backup/recovery-estimate.ts';
import { slotText } from '#core/lease/keys.ts';
import type { SlotKey } from '#core/lease/types.ts';
import type { MemberChange } from '#core/membership/types.ts';
import type { Peer } from '#core/peer/peer.ts';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { isQueued } from '#core/starts/start-times.ts';
import { groupOwner, membersOf } from '#core/state/groups.ts';
import type { ReplicaFact } from '#model/facts.ts';
import { type Generation, sameBase, sameGeneration } from '#model/generation.ts';
import type { NodeId, TaskId } from '#model/ids.ts';
import { OUTAGE_PHASES, type OutagePhase, type OutageReport, outageMs } from '#model/outage.ts';
import type { SlotRecord, TaskRecord } from '#model/records.ts';
import { isInTestStack } from '#model/test-stacks.ts';

// Follows each slot from the loss of its replica until a successor is ready. Every peer does so, since any peer may run the
// successor. A peer that missed the beginning asks the others. Peers exchange only durations, so their clocks need not agree.

/** A peer that did not probe the lost machine dates the outage from their last contact only if that contact is this recent. */
const RECENT_MS = 5000;
/** A decision older than this begins no outage, because the peer that applies it is only catching up on the log. */
const LIVE_MS = 2000;
/** Two peers have seen the same beginning of an outage if their totals differ by less than this. */
const SAME_MS = 1000;

type Origin = Pick<OutageReport, 'kind' | 'previousNode'>;

export interface Outage extends SlotKey {
  /** The origin is undefined while this peer does not know how the outage began. */
  origin: Origin | undefined;
  readonly spentMs: Map<OutagePhase, number>;
  phase: OutagePhase;
  phaseSince: number;
  /** The replica that was lost last. Until the slot is closed, `leaseEndsAt` is only the earliest possible end of its lease. */
  lost?: { readonly generation: Generation; leaseEndsAt: number; isClosed: boolean };
  /** The successor's generation, once its start has begun on this machine. */
  startedAs?: Generation | undefined;
}

type View = Pick<Peer, 'self' | 'state' | 'facts' | 'members' | 'leader'>;

const isReady = ({ state, health }: ReplicaFact): boolean =>
  state === 'running' && (health === 'healthy' || health === 'none');

function add({ spentMs }: Outage, phase: OutagePhase, ms: number): void {
  spentMs.set(phase, (spentMs.get(phase) ?? 0) + ms);
}

function enter(outage: Outage, phase: OutagePhase, now: number): void {
  add(outage, outage.phase, now - outage.phaseSince);
  outage.phase = phase;
  outage.phaseSince = now;
}

/** Reports the outage up to `now`. Returns undefined if its beginning is unknown. */
export function reportOf(
  { origin, spentMs, phase: current, phaseSince }: Outage,
  now: number,
): OutageReport | undefined {
  const phases = OUTAGE_PHASES.map((phase) => ({
    phase,
    ms: Math.max(0, Math.round((spentMs.get(phase) ?? 0) + (phase === current ? now - phaseSince : 0))),
  }));
  return (
    origin && {
      ...origin,
      phases: phases.filter(({ phase, ms }) => ms > 0 || (phase === 'healthy' && spentMs.has(phase))),
    }
  );
}

/**
 * Corrects the beginning of an outage by comparing this peer's report, `own`, with other peers' reports. The longest report has
 * missed no phase. Among reports with that beginning, the shortest is from the peer that heard the lost machine last.
 */
export function adoptBeginning(outage: Outage, own: OutageReport | undefined, others: readonly OutageReport[]): void {
  const all = [...(own ? [own] : []), ...others].sort((a, b) => outageMs(b) - outageMs(a));
  const same = all.filter((one) => outageMs(all[0] ?? one) - outageMs(one) < SAME_MS && one.kind === all[0]?.kind);
  const best = same.at(-1);
  if (best === undefined) return;
  if (own !== undefined && same.includes(own)) {
    if (own.kind === 'failover') add(outage, 'detection', outageMs(best) - outageMs(own));
    return;
  }
  for (const { phase, ms } of own?.phases ?? []) add(outage, phase, -ms);
  for (const { phase, ms } of best.phases) add(outage, phase, ms);
  outage.origin = { kind: best.kind, previousNode: best.previousNode };
}

export class OutageTracker {
  readonly #open = new Map<string, Outage>();
  /** Indexes each machine's replicas by slot, because every change of facts checks all open outages, which may be hundreds. */
  readonly #bySlot = new WeakMap<readonly ReplicaFact[], ReadonlyMap<string, readonly ReplicaFact[]>>();
  readonly #view: View;
  #seenIndex: number;

  constructor(view: View) {
    this.#view = view;
    this.#seenIndex = view.state().applied;
  }

  of(key: SlotKey): Outage | undefined {
    return this.#open.get(slotText(key));
  }

  memberDied({ id, accusers }: Pick<MemberChange, 'id' | 'accusers'>, now: number): void {
    const state = this.#view.state();
    const heardAt = this.#view.members().get(id)?.lastHeardAt;
    if (heardAt === undefined || (!accusers.includes(this.#view.self) && now - heardAt > RECENT_MS)) return;
    for (const { taskId, slot } of state.assignments.get(id)?.values() ?? []) {
      const task = state.tasks.get(taskId);
      const generation = task?.slots[slot]?.generation;
      if (task && generation)
        this.#lose(task, { slot, generation }, { kind: 'failover', previousNode: id }, heardAt, now);
    }
  }

  tasksChanged(ids: readonly TaskId[], now: number, wall: number): void {
    const state = this.#view.state();
    for (const task of ids.flatMap((id) => state.tasks.get(id) ?? []))
      for (const { index, at, what, slot, node, generation, cause } of task.decisions) {
        if (index <= this.#seenIndex || what !== 'closed' || !cause || !node || !generation) continue;
        const key = { taskId: task.id, slot };
        const { status, lastHeardAt } = this.#view.members().get(node) ?? {};
        const hasRun = this.#replicasOn(node, key).every(({ startedAt }) => startedAt !== null);
        if (this.of(key) || !hasRun || status === 'dead' || Math.abs(wall - at) > LIVE_MS) continue;
        // The master may close the slot while this peer still only suspects the machine.
        const isLost = cause.kind === 'lost' && status === 'suspect';
        const beganAt = isLost ? (lastHeardAt ?? Number.NEGATIVE_INFINITY) : now;
        const origin = { kind: isLost ? 'failover' : 'move', previousNode: node } as const;
        if (now - beganAt < RECENT_MS) this.#lose(task, { slot, generation }, origin, beganAt, now);
      }
    this.#seenIndex = state.applied;
  }

  /** Records that a start on this machine has entered `phase`. Returns the outage if this is the successor's first step. */
  starting(
    replica: Pick<DesiredReplica, 'taskId' | 'slot' | 'generation' | 'isSuccessor'>,
    phase: OutagePhase,
    now: number,
  ): Outage | undefined {
    const state = this.#view.state();
    const task = state.tasks.get(replica.taskId);
    const outage = this.of(replica) ?? (replica.isSuccessor && task && this.#begin(task, replica.slot, undefined, now));
    if (!outage) return undefined;
    const isFirst = outage.startedAs === undefined;
    outage.startedAs = replica.generation;
    enter(outage, phase, now);
    // The members of a group wait for their owner's steps.
    for (const { id } of membersOf(state, task?.spec.name ?? '')) {
      const member = this.of({ taskId: id, slot: 0 });
      if (member !== undefined && member.startedAs === undefined) enter(member, phase, now);
    }
    return isFirst ? outage : undefined;
  }

  /** Follows the records and facts. Returns the outages whose successor has just become ready on this machine. */
  advance(now: number): Outage[] {
    const ready: Outage[] = [];
    for (const [key, outage] of this.#open) {
      const task = this.#view.state().tasks.get(outage.taskId);
      const slot = task?.slots[outage.slot];
      const isOver =
        task?.desired !== 'running' || !slot || slot.state.kind === 'finished' || slot.state.kind === 'failed';
      const successor = isOver ? undefined : this.#successor(outage, slot);
      const isHere = successor?.node === this.#view.self;
      if (isOver || (successor?.fact && isReady(successor.fact))) {
        this.#open.delete(key);
        if (!isHere || outage.startedAs === undefined) continue;
        if (successor.fact?.health === 'healthy') enter(outage, 'healthy', now);
        enter(outage, 'routed', now);
        ready.push(outage);
      } else if (successor?.fact?.state === 'running') enter(outage, 'healthy', now);
      else if (successor?.fact && isQueued(successor.fact) && outage.startedAs === undefined)
        enter(outage, 'queue', now);
      else if (!isHere || outage.startedAs === undefined) this.#wait(outage, task, slot, now);
    }
    return ready;
  }

  #begin({ id, spec }: TaskRecord, slot: number, origin: Origin | undefined, now: number): Outage | undefined {
    if (spec.job !== undefined || spec.mode === 'global' || isInTestStack(spec)) return undefined;
    const outage: Outage = { taskId: id, slot, origin, spentMs: new Map(), phase: 'placement', phaseSince: now };
    this.#open.set(slotText(outage), outage);
    return outage;
  }

  /** Begins an outage for a lost replica. If that replica was itself a successor, the open outage continues. */
  #lose(
    task: TaskRecord,
    { slot, generation }: Pick<SlotRecord, 'slot' | 'generation'>,
    origin: Origin,
    beganAt: number,
    now: number,
  ): void {
    const outage = this.of({ taskId: task.id, slot }) ?? this.#begin(task, slot, origin, beganAt);
    if (outage === undefined) return;
    enter(outage, 'detection', Math.max(beganAt, outage.phaseSince));
    enter(outage, 'placement', now);
    const leaseMs = task.spec.onNodeLoss === 'wait' ? 0 : leaseWaitMs(this.#view.state(), task, slot);
    outage.lost = {
      generation,
      leaseEndsAt: leaseMs === 0 ? Number.NEGATIVE_INFINITY : beganAt + leaseMs,
      isClosed: false,
    };
  }

  #replicasOn(node: NodeId, key: SlotKey): readonly ReplicaFact[] {
    const replicas = this.#view.facts().get(node)?.copies ?? [];
    const bySlot = this.#bySlot.get(replicas) ?? Map.groupBy(replicas, slotText);
    this.#bySlot.set(replicas, bySlot);
    return bySlot.get(slotText(key)) ?? [];
  }

  /** Returns the machine that is to run the slot now, with its replica. That may be the old replica, if its machine has returned. */
  #successor(
    outage: Outage,
    { state, generation }: SlotRecord,
  ): { node: NodeId; fact?: ReplicaFact | undefined } | undefined {
    const view = this.#view;
    // A replica that a caretaker started without a master appears only in the facts, and not in the records.
    for (const node of view.leader() === null ? view.facts().keys() : []) {
      const fact = this.#replicasOn(node, outage).find(
        (one) => one.generation.provisional && sameBase(one.generation, generation),
      );
      if (fact !== undefined && node !== outage.origin?.previousNode) return { node, fact };
    }
    if (state.kind !== 'assigned') return undefined;
    const { node } = state;
    const member = view.members().get(node);
    const isCurrent =
      node === view.self ||
      (member?.status === 'alive' && (view.facts().get(node)?.incarnation ?? -1) >= member.incarnation);
    const fact = this.#replicasOn(node, outage).find((one) => sameGeneration(one.generation, generation));
    return isCurrent ? { node, fact } : undefined;
  }

  /** Chooses the phase of an outage whose successor has not begun to start on this machine. */
  #wait(outage: Outage, task: TaskRecord, slot: SlotRecord, now: number): void {
    const { lost } = outage;
    const owner = groupOwner(this.#view.state(), task.spec);
    if (lost === undefined || (owner !== undefined && this.of({ taskId: owner.id, slot: 0 })?.startedAs)) return;
    const isOld = sameGeneration(slot.generation, lost.generation);
    if (!lost.isClosed && !(isOld && slot.state.kind === 'assigned')) {
      lost.isClosed = true;
      if (outage.phase === 'lease') lost.leaseEndsAt = Math.max(lost.leaseEndsAt, now);
    }
    // No event marks the end of a lease, so the time since that end is moved to the placement phase here.
    if (lost.isClosed && outage.phase === 'lease' && now > lost.leaseEndsAt)
      enter(outage, 'placement', Math.max(outage.phaseSince, lost.leaseEndsAt));
    const hasLease = Number.isFinite(lost.leaseEndsAt) && (!lost.isClosed || now < lost.leaseEndsAt);
    const leader = this.#view.leader();
    if (!isOld || (slot.state.kind === 'closed' && slot.state.released)) enter(outage, 'placement', now);
    else if (leader === null || this.#view.members().get(leader)?.status === 'dead') enter(outage, 'election', now);
    else if (outage.origin?.kind === 'move') enter(outage, 'stop', now);
    else enter(outage, hasLease ? 'lease' : 'placement', now);
  }
}
