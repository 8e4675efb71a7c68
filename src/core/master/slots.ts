import type { NodeFacts, ReplicaFact } from '#model/facts.ts';
import { compareGeneration, type Generation, sameGeneration } from '#model/generation.ts';
import type { MonoMs, NodeId } from '#model/ids.ts';
import type { Move, SlotRecord, TaskRecord } from '#model/records.ts';
import { hostsOf } from '#model/task-mounts.ts';
import { isExclusive } from '#model/task-spec.ts';
import { whyBoundToMachine } from '../scheduling/machine-bound.ts';
import { longestRunning, type ProvisionalReplica } from './provisional.ts';
import type { Condition } from './fleet.ts';
import type { FaultVerdict } from './reported-faults.ts';
import type { FailoverWait } from './types.ts';
import type { MoveCause } from '#model/cause.ts';
import { whyItWaits } from '#model/machine-ties.ts';
import { closeCause, type Explanation, explainMove } from '../state/causes.ts';
import { whySetWaitsFor } from '../state/folder-sets.ts';
import { isShuttingDown } from '../state/shutdown.ts';
import type { ClusterState } from '../state/types.ts';
import { cannotFailOver, describeUnlimitedLease, unlimitedHolders } from '../state/unlimited-leases.ts';

// Decides what one slot (a numbered instance of a task) needs; `tasks.ts` acts on the result. `g` is the slot's
// generation, the number of its current assignment. An exclusive slot never gets g+1 while a lease of g may be valid.

/** Why a slot gets a new generation. */
interface Reassignment {
  readonly reason: string;
  readonly cause?: MoveCause | undefined;
  readonly about: NodeId | null;
  readonly close: boolean;
}

/** Assign g+1, and close g in the same batch if `close`. The slot is unchanged if no machine fits. */
interface Placing extends Reassignment {
  readonly kind: 'place';
  readonly drain: boolean;
  /** The slot leaves because of a fault, so it must not go to a machine with one. */
  readonly fromFault?: true;
  /** Its machine owes a final backup, although no move was ordered. */
  readonly handsOver?: boolean;
}

/**
 * Close g, and assign g+1 only after the old replica has stopped or its lease has expired. With `if-placeable`, g is
 * closed only once another machine would take the slot; the replica keeps running until then.
 */
export interface Fencing extends Omit<Placing, 'kind'> {
  readonly kind: 'fence';
  readonly only: 'always' | 'if-placeable';
  /** The slot's machine is alive but cannot run it, so the wait for its final backup is limited. */
  readonly evacuate?: true;
}

/** A provisional replica (started by a caretaker during a partition) becomes g+1 without a restart. */
export interface Adoption extends Reassignment {
  readonly kind: 'adopt';
  readonly replica: ProvisionalReplica;
}

export type Relocation = Placing | Fencing;

export type Need =
  | { readonly kind: 'nothing' }
  /** Nothing can be done now. `reason` is shown to users. */
  | { readonly kind: 'wait'; readonly reason: string }
  /** The slot stays on `node`, which is expected back by `until`. */
  | { readonly kind: 'await'; readonly node: NodeId; readonly awaits: FailoverWait['kind']; readonly until: MonoMs }
  | Relocation
  | Adoption
  /** The committed replica still runs, so provisional ones up to `generation` must stop. */
  | { readonly kind: 'drop'; readonly generation: Generation; readonly reason: string; readonly about: NodeId };

const NOTHING: Need = { kind: 'nothing' };

export interface SlotView {
  readonly state: ClusterState;
  readonly task: TaskRecord;
  readonly slot: SlotRecord;
  readonly condition: (node: NodeId) => Condition;
  readonly facts: NodeFacts | undefined;
  readonly nameOf: (node: NodeId) => string;
  readonly draining: (node: NodeId) => boolean;
  /** Provisional replicas based on the slot's last committed generation. Empty for an exclusive slot. */
  readonly provisional: readonly ProvisionalReplica[];
  /** The cluster's epoch, which each forced recovery raises. */
  readonly epoch: number;
  /** A lease from before a forced recovery may still be valid, for any exclusive slot. */
  readonly barred: boolean;
  /** The slot's machine has been up long enough to have reported its replicas. */
  readonly settled: boolean;
  /** The lease holder has confirmed that the exclusive replica is dead and will not be restarted. */
  readonly released: boolean;
  /** The slot's machine is alive but does not renew its lease, and so counts as lost. */
  readonly unrenewed: boolean;
  /** Its task was updated, and its machine no longer meets the constraints. */
  readonly isMisplaced?: boolean;
  /** Set once the task's runtime has been down on the slot's machine for too long. */
  readonly outage?: string | undefined;
  /** Set once the slot's machine has reported a fault that affects the task. */
  readonly fault?: FaultVerdict | undefined;
  /** The machine on which the slot's previous replica is still stopping, and will then be backed up. */
  readonly leaving: NodeId | undefined;
  /** The machine, unless lost, that owes the slot's final backup. Until then the slot may run only there. */
  readonly unsaved: NodeId | undefined;
}

/** What a machine reports about the replica of the slot's current generation. */
export const replicaOf = (facts: NodeFacts | undefined, task: TaskRecord, slot: SlotRecord): ReplicaFact | undefined =>
  facts?.copies.find(
    (c) => c.taskId === task.id && c.slot === slot.slot && sameGeneration(c.generation, slot.generation),
  );

/** The reason why the machine cannot start the replica. A run that started and then failed does not count. */
export function blockedHere(facts: NodeFacts | undefined, task: TaskRecord, slot: SlotRecord): string | undefined {
  const replica = replicaOf(facts, task, slot);
  if (replica === undefined || replica.state !== 'failed' || replica.startedAt !== null) return undefined;
  return replica.error || 'it cannot start there';
}

export function needOf(view: SlotView): Need {
  const { task, slot } = view;
  const exclusive = isExclusive(task.spec);
  const { state } = slot;
  if (task.desired === 'stopped') return NOTHING;
  switch (state.kind) {
    case 'finished':
    case 'failed':
      return NOTHING;
    case 'pending':
    case 'closed': {
      const about = state.kind === 'closed' ? state.node : null;
      let reason = state.reason || 'it has no machine';
      if (view.leaving !== undefined)
        return { kind: 'wait', reason: `${view.nameOf(view.leaving)} stops it and takes a last backup (${reason})` };
      if (view.unsaved !== undefined) {
        const name = view.nameOf(view.unsaved);
        reason = `${reason}, but ${name} has not taken its last backup`;
        if (view.draining(view.unsaved))
          return {
            kind: 'wait',
            reason: `${reason}; it keeps trying, and its log says why. To resume the task there: task-org node undrain ${name}`,
          };
      }
      // An exclusive slot that was ever assigned may still have a valid lease. So may a new one, if both sides of a
      // forced recovery received its submission.
      const neverHeld = state.kind === 'pending' && state.neverHeld === true;
      const why = { reason, cause: closeCause(view.state, slot) };
      if (exclusive && ((slot.generation.g > 0 && !neverHeld) || view.barred))
        return { kind: 'fence', ...why, about, close: false, only: 'always', drain: false };
      return adopt(view, why, about, false) ?? { kind: 'place', ...why, about, close: false, drain: false };
    }
    case 'assigned':
      return assignedNeed(view, state.node, exclusive, state.move);
  }
}

function assignedNeed(view: SlotView, node: NodeId, exclusive: boolean, wanted: Move | undefined): Need {
  const name = view.nameOf(node);
  const condition = view.condition(node);
  const because = (kind: Exclude<MoveCause['kind'], 'fault'>, detail?: string): Explanation =>
    explainMove({ kind }, name, detail);
  // In a planned move, a replica with data stops before its successor starts, so that no write is lost.
  const move = ({ reason, cause }: Explanation, only: 'always' | 'if-placeable', drain = false): Relocation =>
    exclusive || (view.task.spec.backup !== undefined && only === 'if-placeable')
      ? { kind: 'fence', reason, cause, about: node, close: true, only, drain }
      : { kind: 'place', reason, cause, about: node, close: true, drain };
  const lost = (why: Explanation, mayReturn: boolean): Need => {
    if (view.task.spec.onNodeLoss === 'wait' && mayReturn)
      return { kind: 'wait', reason: `${why.reason}; the task waits for it (${whyItWaits(view.task.spec)})` };
    const heldBack = mayReturn ? whySetWaitsFor(view.state, view.task, node) : undefined;
    if (heldBack !== undefined) return { kind: 'wait', reason: `${why.reason}; ${heldBack}` };
    if (unlimitedHolders(view.state)(view.task, view.slot.slot) !== node)
      return adopt(view, why, node, true) ?? move(why, 'always');
    const wait = cannotFailOver(view.state, view.task.spec, node)
      ? 'the task waits for it'
      : describeUnlimitedLease(view.state, node);
    return { kind: 'wait', reason: `${why.reason}; ${wait}` };
  };
  if (view.unrenewed) return lost(because('unrenewed'), true);
  if (condition.kind === 'lost') {
    const need = lost(because('lost', condition.why), !condition.removed);
    if (need.kind !== 'fence' || condition.trialUntil === undefined) return need;
    // The machine may be rolling back. Closing kills its replica, which gains nothing unless another machine can take over.
    return hostsOf(view.task.spec).length === 0 ? { ...need, only: 'if-placeable' } : NOTHING;
  }
  if (view.provisional.length > 0 && condition.kind === 'ok') return settleProvisional(view, node, name);
  if (exclusive && view.slot.generation.epoch < view.epoch) return move(because('recovered'), 'always');
  if (exclusive && view.released) return move(because('lease-released'), 'always');
  if (condition.kind === 'unsure') {
    const { awaits, until } = condition;
    const hasDeadline = awaits !== undefined && until !== undefined && view.task.spec.onNodeLoss !== 'wait';
    return hasDeadline ? { kind: 'await', node, awaits, until } : NOTHING;
  }
  // A member moves only with its group's owner, and the user of a folder with that.
  if (hostsOf(view.task.spec).length > 0) return NOTHING;
  const bound = whyBoundToMachine(view.task);
  // A machine retries a bound task instead of reporting a failed start. It decides by the spec, which lacks the volumes
  // of the image's VOLUME paths, so for a task with those its report is ignored here.
  const staysWithImageVolumes = bound !== undefined && view.task.imageVolumes !== undefined;
  const fault =
    (staysWithImageVolumes ? undefined : blockedHere(view.facts, view.task, view.slot)) ??
    (bound === undefined ? view.outage : undefined);
  const evacuate = (need: Relocation): Relocation =>
    need.kind === 'fence' && view.task.spec.backup !== undefined ? { ...need, evacuate: true } : need;
  if (fault !== undefined) return evacuate(move(because('cannot-run', fault), 'if-placeable'));
  if (wanted?.diskError) return evacuate({ ...move(because('disk-error'), 'if-placeable'), fromFault: true });
  if (wanted?.outOfMemory) return move(because('out-of-memory'), 'if-placeable');
  // A machine that shuts down asks for the moves of its tasks with data itself.
  if (isShuttingDown(view.state, node) && (wanted !== undefined || view.draining(node)))
    return move(because('drain', 'is shutting down'), 'if-placeable', true);
  if (wanted !== undefined)
    return move(because('operator', wanted.to === null ? '' : view.nameOf(wanted.to)), 'if-placeable');
  if (view.draining(node)) return move(because('drain'), 'if-placeable', true);
  if (view.isMisplaced) return move(because('operator', 'a machine that meets its constraints'), 'if-placeable');
  if (view.outage !== undefined)
    return { kind: 'wait', reason: `${because('cannot-run', view.outage).reason}; ${bound}` };
  if (view.fault === undefined) return NOTHING;

  if (view.fault.stays !== undefined) return { kind: 'wait', reason: `${view.fault.reason}; ${view.fault.stays}` };
  const need = { ...move(view.fault, 'if-placeable'), fromFault: true as const };
  // Unless its storage is faulty, the machine can take a last backup, so the move never goes on without one.
  return view.fault.isStorage ? evacuate(need) : need;
}

/** After a partition, adopts the longest-running provisional replica. Undefined if there is none. */
function adopt(view: SlotView, why: Explanation, about: NodeId | null, close: boolean): Need | undefined {
  const replica = longestRunning(view.provisional);
  if (replica === undefined) return undefined;
  return { kind: 'adopt', replica, ...why, about, close };
}

/** Drops the provisional replicas if the committed one still runs. Otherwise adopts one of them. */
function settleProvisional(view: SlotView, node: NodeId, name: string): Need {
  if (replicaOf(view.facts, view.task, view.slot)?.state === 'running') {
    const highest = view.provisional
      .map((c) => c.fact.generation)
      .sort(compareGeneration)
      .at(-1) as Generation;
    return {
      kind: 'drop',
      generation: highest,
      reason: `the replica on ${name} still runs, and it was committed`,
      about: node,
    };
  }
  if (!view.settled) return NOTHING;
  return adopt(view, explainMove({ kind: 'not-running' }, name), node, true) ?? NOTHING;
}
