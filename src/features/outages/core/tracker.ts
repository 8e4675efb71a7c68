import { leaseWaitMs } from '../../../core/backup/recovery-estimate.ts';
import { slotText } from '../../../core/lease/keys.ts';
import type { SlotKey } from '../../../core/lease/types.ts';
import type { MemberChange } from '../../../core/membership/types.ts';
import type { Peer } from '../../../core/peer/peer.ts';
import { groupOwner, membersOf } from '../../../core/state/groups.ts';
import type { ReplicaFact } from '../../../model/facts.ts';
import { type Generation, sameBase, sameGeneration } from '../../../model/generation.ts';
import type { NodeId, TaskId } from '../../../model/ids.ts';
import { OUTAGE_PHASES, type OutagePhase, type OutageReport } from '../../../model/outage.ts';
import type { SlotRecord, TaskRecord } from '../../../model/records.ts';

// Follows each slot from the loss of its replica until a successor is ready. Every peer does, since any may get the successor.
// All times are of this peer's monotonic clock, so the phases add up whatever other clocks say.

/** Only a peer that probes a machine is sure to have heard it lately. Another's last sign of life counts if it is this recent. */
const RECENT_MS = 5000;

export interface Outage extends SlotKey, Pick<OutageReport, 'kind' | 'previousNode'> {
  /** Of the replica that was lost. */
  readonly generation: Generation;
  readonly noticedAt: number;
  readonly spentMs: Map<OutagePhase, number>;
  phase: OutagePhase;
  phaseSince: number;
  /** The earliest end of the old lease, until the slot is closed. */
  leaseEndsAt: number;
  isClosed: boolean;
  /** The successor's generation, once its start has begun on this machine. */
  startedAs?: Generation;
}

export interface Death {
  readonly heardAt: number | undefined;
  readonly accusers: readonly NodeId[];
}

type View = Pick<Peer, 'self' | 'state' | 'facts' | 'members' | 'leader'>;

const isReady = ({ state, health }: ReplicaFact): boolean =>
  state === 'running' && (health === 'healthy' || health === 'none');

function enter(outage: Outage, phase: OutagePhase, now: number): void {
  outage.spentMs.set(outage.phase, (outage.spentMs.get(outage.phase) ?? 0) + now - outage.phaseSince);
  outage.phase = phase;
  outage.phaseSince = now;
}

export class OutageTracker {
  /** The latest of each machine. */
  readonly deaths = new Map<NodeId, Death>();
  readonly #open = new Map<string, Outage>();
  /** A machine may lose hundreds of replicas, and each change of facts looks at all their outages. */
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
    const isWitness = heardAt !== undefined && (accusers.includes(this.#view.self) || now - heardAt < RECENT_MS);
    this.deaths.set(id, { heardAt: isWitness ? heardAt : undefined, accusers });
    for (const { taskId, slot } of state.assignments.get(id)?.values() ?? []) {
      const task = state.tasks.get(taskId);
      const generation = task?.slots[slot]?.generation;
      if (task && generation) this.#begin(task, { slot, generation, kind: 'failover', previousNode: id }, now);
    }
  }

  tasksChanged(ids: readonly TaskId[], now: number): void {
    const state = this.#view.state();
    for (const task of ids.flatMap((id) => state.tasks.get(id) ?? []))
      for (const { index, what, slot, node, generation, cause } of task.decisions) {
        if (index <= this.#seenIndex || what !== 'closed' || !cause || !node || !generation) continue;
        const status = this.#view.members().get(node)?.status;
        // The master may act before this peer's own verdict.
        const isLost = cause.kind === 'lost' && (status === 'suspect' || status === 'dead');
        if (isLost && status === 'suspect') this.memberDied({ id: node, accusers: [] }, now);
        const hasRun = this.#replicasOn(node, { taskId: task.id, slot }).every(({ startedAt }) => startedAt !== null);
        if (hasRun)
          this.#begin(task, { slot, generation, kind: isLost ? 'failover' : 'move', previousNode: node }, now);
      }
    this.#seenIndex = state.applied;
  }

  /** A step of a start on this machine. The members of a group wait for their owner's steps. */
  starting(replica: SlotKey & { readonly generation: Generation }, phase: OutagePhase, now: number): void {
    const outage = this.of(replica);
    if (outage === undefined) return;
    outage.startedAs = replica.generation;
    enter(outage, phase, now);
    const state = this.#view.state();
    for (const { id } of membersOf(state, state.tasks.get(replica.taskId)?.spec.name ?? '')) {
      const member = this.of({ taskId: id, slot: 0 });
      if (member !== undefined && member.startedAs === undefined) enter(member, phase, now);
    }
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
      } else if (isHere && successor.fact?.state === 'running') enter(outage, 'healthy', now);
      else if (!isHere || outage.phase === 'lease' || outage.phase === 'stop' || outage.phase === 'election')
        this.#wait(outage, task, slot, now);
    }
    return ready;
  }

  #begin(task: TaskRecord, of: Pick<Outage, 'slot' | 'generation' | 'kind' | 'previousNode'>, now: number): void {
    const key = { taskId: task.id, slot: of.slot };
    if (this.of(key) || task.spec.job !== undefined || task.spec.mode === 'global') return;
    const leaseMs = leaseWaitMs(this.#view.state(), task, of.slot);
    this.#open.set(slotText(key), {
      ...key,
      ...of,
      noticedAt: now,
      spentMs: new Map(),
      phase: 'placement',
      phaseSince: now,
      leaseEndsAt:
        leaseMs === 0 ? Number.NEGATIVE_INFINITY : (this.deaths.get(of.previousNode)?.heardAt ?? now) + leaseMs,
      isClosed: false,
    });
  }

  #replicasOn(node: NodeId, key: SlotKey): readonly ReplicaFact[] {
    const copies = this.#view.facts().get(node)?.copies ?? [];
    const bySlot = this.#bySlot.get(copies) ?? Map.groupBy(copies, slotText);
    this.#bySlot.set(copies, bySlot);
    return bySlot.get(slotText(key)) ?? [];
  }

  /** The machine that is to run the slot now, and its replica. That may be the old one, if its machine has returned. */
  #successor(
    outage: Outage,
    { state, generation }: SlotRecord,
  ): { node: NodeId; fact?: ReplicaFact | undefined } | undefined {
    const view = this.#view;
    // A caretaker's replica is in no record.
    for (const node of view.leader() === null ? view.facts().keys() : []) {
      const fact = this.#replicasOn(node, outage).find(
        (one) => one.generation.provisional && sameBase(one.generation, generation),
      );
      if (fact !== undefined && node !== outage.previousNode) return { node, fact };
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

  /** Before a successor starts on this machine. */
  #wait(outage: Outage, task: TaskRecord, slot: SlotRecord, now: number): void {
    const owner = groupOwner(this.#view.state(), task.spec);
    if (owner !== undefined && this.of({ taskId: owner.id, slot: 0 })?.startedAs !== undefined) return;
    const isOld = sameGeneration(slot.generation, outage.generation);
    if (!outage.isClosed && !(isOld && slot.state.kind === 'assigned')) {
      outage.isClosed = true;
      if (outage.phase === 'lease') outage.leaseEndsAt = Math.max(outage.leaseEndsAt, now);
    }
    // No event marks the end of a lease, so the time after it is corrected here.
    if (outage.isClosed && outage.phase === 'lease' && now > outage.leaseEndsAt)
      enter(outage, 'placement', Math.max(outage.phaseSince, outage.leaseEndsAt));
    const hasLease = Number.isFinite(outage.leaseEndsAt) && task.spec.onNodeLoss !== 'wait';
    const leader = this.#view.leader();
    if (!isOld || (slot.state.kind === 'closed' && slot.state.released)) enter(outage, 'placement', now);
    else if (leader === null || this.#view.members().get(leader)?.status === 'dead') enter(outage, 'election', now);
    else if (outage.kind === 'move') enter(outage, 'stop', now);
    else enter(outage, hasLease && (!outage.isClosed || now < outage.leaseEndsAt) ? 'lease' : 'placement', now);
  }
}

/** `heardAt`: the last sign of life of a lost machine. Undefined if a failover's beginning is unknown. */
export function reportOf(outage: Outage, heardAt: number | undefined, now: number): OutageReport | undefined {
  const { kind, previousNode, spentMs, noticedAt } = outage;
  if (kind === 'failover' && heardAt === undefined) return undefined;
  enter(outage, 'routed', now);
  if (kind === 'failover') spentMs.set('detection', Math.max(0, noticedAt - (heardAt ?? noticedAt)));
  const phases = OUTAGE_PHASES.map((phase) => ({ phase, ms: Math.round(spentMs.get(phase) ?? 0) }));
  return {
    kind,
    previousNode,
    phases: phases.filter(({ phase, ms }) => ms > 0 || (phase === 'healthy' && spentMs.has(phase))),
  };
}
