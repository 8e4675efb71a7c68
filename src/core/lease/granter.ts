import { compareGeneration, sameGeneration } from '#model/generation.ts';
import { type MonoMs, monoMs, type NodeId, type Term } from '#model/ids.ts';
import type { LeaseTerms } from '#model/records.ts';
import { dropOldest } from '../drop-oldest.ts';
import { hasGroupMovedFrom } from '../state/groups.ts';
import type { ClusterState } from '../state/types.ts';
import { unlimitedHolders } from '../state/unlimited-leases.ts';
import { granterWaitMs, LEASES_PER_RENEWAL, leaseText, shortLeaseMsOf, slotRecord, slotText } from './keys.ts';
import type { RestartEnds } from './restart-ends.ts';
import { asGranter, shortened } from './terms.ts';
import type { LeaseConfig, LeaseKey, RenewAckMessage, RenewMessage, ShortLease, SlotKey } from './types.ts';

// The master's side of leases (Gray & Cheriton 1989). A slot (one instance of a task) has a generation that rises with
// each assignment, and two generations must never run at once. So a renewal is acknowledged only after a quorum round
// begun after its receipt (ReadIndex, Ongaro's thesis 6.4), and a slot is granted again only when its generation is
// closed and every lease that any master may have acknowledged is expired or released. L is the lease's length, r the
// bound on clock rate error. A `patient` renewal waits for the next heartbeat. README.md has the safety argument.

/** Renewals of one peer that may wait for a quorum round. Beyond this the oldest is dropped; the holder retries. */
const PENDING_PER_NODE = 4;
/** A round not answered for this long is given up (its late answer is ignored) and a new one is begun. */
const READ_TIMEOUT_MS = 1000;
/** Resolution of the clock that counts suspend: a time that a voter reports may be off by this much. */
const CLOCK_STEP_MS = 10;
/** Releases remembered. Forgetting one only makes its slot wait for the lease to expire. */
const RELEASED_KEPT = 8192;

export type GranterEffect =
  /** Hand `read-index` to consensus; its `read-ready` with this id comes back through onReadReady. */
  | { readonly type: 'read-index'; readonly id: number; readonly patient: boolean }
  | { readonly type: 'send'; readonly to: NodeId; readonly message: RenewAckMessage };

export interface LeaseGranter {
  /** L(1+r): no lease that was acknowledged before now outlives this. */
  readonly waitMs: number;
  /** Sets the cluster's lease terms, from its record. Call it before any decision that depends on them. */
  agree(terms: LeaseTerms): void;
  /**
   * Call when this Raft term's no-op is applied. No earlier master confirmed a renewal received after `earlierUntil`,
   * so inherited leases end by `earlierUntil` + L(1+r). Idempotent per term.
   */
  becameMaster(term: Term, earlierUntil: MonoMs, now: MonoMs): void;
  /** Leadership lost or in doubt: nothing is acknowledged until becameMaster. */
  lostMaster(): void;
  onRenew(from: NodeId, message: RenewMessage, now: MonoMs): GranterEffect[];
  /** `state` must be applied up to the round's read index. */
  onReadReady(id: number, ok: boolean, now: MonoMs, state: ClusterState): GranterEffect[];
  /** This master proposes generation `key` in this term: no earlier master can have acknowledged it. Call it when proposing. */
  assigning(key: LeaseKey): void;
  /** Refuses renewals of `key` and older ones from now on. Only `node`'s release can end the wait. Idempotent. */
  close(key: LeaseKey, node: NodeId | null, now: MonoMs): void;
  /** How long to delay closing `key` while `node` still renews it: at most `limitMs` from the first call. */
  stoppingUntil(key: LeaseKey, node: NodeId, limitMs: number, now: MonoMs): MonoMs;
  /** When the lease of `key` will have expired unless it is renewed, counted as an ordinary one. Closes nothing. */
  expiresAt(key: LeaseKey, now: MonoMs): MonoMs;
  /** The same by its own length, which may be short. */
  expiresSoonestAt(key: LeaseKey, now: MonoMs): MonoMs;
  /** When the extended leases that `node` has now will have ended; 0 if it has none. */
  extendedUntil(key: LeaseKey, node: NodeId): MonoMs;
  /** Earliest time at which the slot of a closed key may be granted again; undefined when the key is not closed here. */
  mayGrantAt(key: LeaseKey): MonoMs | undefined;
  /** Takes releases that `from` reported to an earlier master. Idempotent. */
  noteReleased(from: NodeId, keys: readonly LeaseKey[]): void;
  /** Whether the holder reported the replica proven dead, never to start again under this generation. */
  isReleased(key: LeaseKey, node: NodeId): boolean;
}

export interface GranterDeps {
  /** The Raft term that this peer leads, or null. Checked before each answer: a deposed master grants nothing. */
  readonly leading: () => Term | null;
  /** Whether the master's log holds an assignment of this slot beyond the applied index. */
  readonly pendingAssign: (slot: SlotKey) => boolean;
  /** Deadline of a lease of this slot that this machine holds without a renewal (unlimited.ts). */
  readonly heldHereUntil?: (slot: SlotKey) => MonoMs | undefined;
  readonly extensions?: Pick<RestartEnds, 'covering' | 'until'>;
  /** The length of the generation's short lease in the applied records; undefined for an ordinary lease. */
  readonly shortLeaseMs?: (key: LeaseKey) => number | undefined;
  /** Called for each newly released key, so that the master can reconsider the task. */
  readonly onReleased?: (key: LeaseKey, from: NodeId) => void;
}

interface Pending {
  readonly from: NodeId;
  readonly message: RenewMessage;
}

interface Round {
  readonly id: number;
  readonly since: number;
  readonly patient: boolean;
  readonly batch: readonly Pending[];
}

const isPatient = (p: Pending): boolean => p.message.patient === true;

interface Closing {
  readonly key: LeaseKey;
  readonly node: NodeId | null;
  readonly notBefore: MonoMs;
  /** The extended leases that were on record at the closing. A later one extends nothing, since renewals are refused. */
  readonly extensionIds: readonly string[];
}

/** Whether `key` was a removed slot's last assignment. If the slot returns it waits, as receipts count per slot. */
function wasScaledDown(state: ClusterState, key: LeaseKey, node: NodeId): boolean {
  const last = state.tasks.get(key.taskId)?.decisions.findLast((d) => d.slot === key.slot && d.what === 'assigned');
  return last?.node === node && last.generation !== null && sameGeneration(last.generation, key.generation);
}

/** Owns its maps; never keeps a reference to `state`. */
export function createLeaseGranter(config: LeaseConfig, deps: GranterDeps): LeaseGranter {
  let ordinary = config;
  let waitMs = granterWaitMs(config);
  let agreed: LeaseTerms | undefined;
  let term: Term | undefined;
  /** The latest time at which an earlier master may have received a renewal that it acknowledged. */
  let inheritedAt = 0;
  let nextReadId = 1;
  let inFlight: Round | undefined;
  let queue: Pending[] = [];
  let sweptAt = 0;
  /** Highest seq seen per peer. A lower one is reordered or from before the peer's restart, and is ignored. */
  const lastSeq = new Map<NodeId, number>();
  /** When each slot's last renewal arrived, of any generation. Entries well past the wait are swept. */
  const received = new Map<string, number>();
  /** Generations proposed in this term while an earlier master's leases may still run (the first L(1+r) of the term). */
  const assignedHere = new Set<string>();
  /** Per slot: the highest generation closed; it and all before it are refused. */
  const closing = new Map<string, Closing>();
  /** By lease: the end of the time that its replica has for stopping. */
  const stopLimits = new Map<string, number>();
  /** By lease and node, since before a forced recovery another node may have held the same generation number. */
  const released = new Set<string>();
  const releaseText = (key: LeaseKey, from: NodeId): string => `${leaseText(key)} ${from}`;

  const isClosed = (key: LeaseKey): boolean => {
    const closed = closing.get(slotText(key));
    return closed !== undefined && compareGeneration(key.generation, closed.key.generation) <= 0;
  };

  const reset = (): void => {
    inFlight = undefined;
    queue = [];
    received.clear();
    assignedHere.clear();
    closing.clear();
    stopLimits.clear();
    released.clear();
    lastSeq.clear();
  };

  const beginRound = (now: number): GranterEffect[] => {
    if (queue.length === 0) return [];
    const patient = queue.every(isPatient);
    inFlight = { id: nextReadId++, since: now, patient, batch: queue };
    queue = [];
    return [{ type: 'read-index', id: inFlight.id, patient }];
  };

  const sweep = (now: number, state: ClusterState): void => {
    if (now - sweptAt < waitMs) return;
    sweptAt = now;
    for (const [text, at] of received) if (now - at > 2 * waitMs) received.delete(text);
    for (const [text, at] of stopLimits) if (now - at > 2 * waitMs) stopLimits.delete(text);
    if (now - inheritedAt > 2 * waitMs) assignedHere.clear();
    for (const [text, closed] of closing) {
      const slot = slotRecord(state, closed.key);
      if (slot === undefined || compareGeneration(slot.generation, closed.key.generation) > 0) closing.delete(text);
    }
    for (const id of lastSeq.keys()) if (!state.peers.has(id)) lastSeq.delete(id);
  };

  const grantable = (from: NodeId, key: LeaseKey, state: ClusterState): boolean => {
    if (isClosed(key) || released.has(releaseText(key, from))) return false;
    // Granted before a forced recovery (a new epoch): the abandoned epoch may have granted a later one since.
    if (key.generation.epoch < (state.cluster?.epoch ?? 0)) return false;
    const slot = slotRecord(state, key);
    if (deps.pendingAssign(key)) return false;
    if (slot === undefined) return wasScaledDown(state, key, from);
    if (!sameGeneration(slot.generation, key.generation)) return false;
    if (slot.state.kind !== 'assigned' && hasGroupMovedFrom(state, key.taskId, key.slot, from)) return false;
    if (slot.state.kind === 'closed') return slot.state.node === from && slot.state.released !== true;
    // `pending` or `closed` at this very generation: it was stopped or is moved. No master grants the slot again without closing the
    // generation and waiting, so its replica may keep its lease while it stops gracefully.
    return slot.state.kind === 'pending' || (slot.state.kind === 'assigned' && slot.state.node === from);
  };

  /** When every lease of the slot that was acknowledged so far, by any master, has run out. */
  const runsOutAt = (key: LeaseKey, now: number, wait = waitMs): number => {
    const last = received.get(slotText(key));
    const inherited = assignedHere.has(leaseText(key)) ? 0 : inheritedAt + wait;
    return Math.max(last === undefined ? now : last + wait, inherited);
  };

  const answer = (pending: Pending, state: ClusterState): GranterEffect => {
    const acked: LeaseKey[] = [];
    const refused: LeaseKey[] = [...pending.message.released];
    const short: ShortLease[] = [];
    const unlimitedOn = unlimitedHolders(state);
    for (const key of pending.message.leases.slice(0, LEASES_PER_RENEWAL)) {
      const leaseMs = shortLeaseMsOf(state, key);
      const task = state.tasks.get(key.taskId);
      const holder = (task && unlimitedOn(task, key.slot)) ?? pending.from;
      if (holder !== pending.from || !grantable(pending.from, key, state)) refused.push(key);
      else if (leaseMs === undefined) acked.push(key);
      else short.push({ ...key, leaseMs });
    }
    const ack = { type: 'lease-ack', seq: pending.message.seq, acked, refused } as const;
    return { type: 'send', to: pending.from, message: short.length === 0 ? ack : { ...ack, short } };
  };

  const noteReleased = (from: NodeId, keys: readonly LeaseKey[]): void => {
    for (const key of keys) {
      const text = releaseText(key, from);
      if (released.has(text)) continue;
      released.add(text);
      deps.onReleased?.(key, from);
    }
    dropOldest(released, RELEASED_KEPT);
  };

  const granter: LeaseGranter & { waitMs: number } = {
    waitMs,
    agree(terms) {
      if (terms === agreed) return;
      agreed = terms;
      ordinary = asGranter(config, terms);
      waitMs = granterWaitMs(ordinary);
      granter.waitMs = waitMs;
    },
    becameMaster(newTerm, earlierUntil, now) {
      if (term === newTerm) return;
      reset();
      term = newTerm;
      inheritedAt = Math.ceil(Math.min(now, earlierUntil + CLOCK_STEP_MS));
      sweptAt = Math.ceil(now);
    },
    lostMaster() {
      if (term === undefined) return;
      term = undefined;
      reset();
    },
    onRenew(from, message, now) {
      if (term === undefined || deps.leading() !== term) return [];
      // Conservative: every renewal counts as received, even one that is then ignored for its old seq.
      for (const key of message.leases.slice(0, LEASES_PER_RENEWAL)) {
        if (!isClosed(key)) received.set(slotText(key), Math.ceil(now));
      }
      if (message.seq <= (lastSeq.get(from) ?? -1)) return [];
      lastSeq.set(from, message.seq);
      noteReleased(from, message.released.slice(0, LEASES_PER_RENEWAL));
      const mine = queue.filter((p) => p.from === from);
      if (mine.length >= PENDING_PER_NODE) queue.splice(queue.indexOf(mine[0] as Pending), 1);
      queue.push({ from, message });
      if (inFlight !== undefined && now - inFlight.since < READ_TIMEOUT_MS) {
        if (!inFlight.patient || isPatient({ from, message })) return [];
        // This renewal cannot wait for the heartbeat. Start a round now, which also covers the patient ones.
        queue.unshift(...inFlight.batch);
      }
      return beginRound(now);
    },
    onReadReady(id, ok, now, state) {
      if (term === undefined || deps.leading() !== term || inFlight?.id !== id) return [];
      const batch = inFlight.batch;
      inFlight = undefined;
      sweep(now, state);
      // A failed round gets no answer: the holder retries, or its lease expires.
      const effects = ok ? batch.map((p) => answer(p, state)) : [];
      effects.push(...beginRound(now));
      return effects;
    },
    assigning(key) {
      if (term !== undefined) assignedHere.add(leaseText(key));
    },
    close(key, node, now) {
      if (term === undefined || isClosed(key)) return;
      stopLimits.delete(leaseText(key));
      const notBefore = granter.expiresSoonestAt(key, monoMs(Math.ceil(now)));
      closing.set(slotText(key), { key, node, notBefore, extensionIds: deps.extensions?.covering(key, node) ?? [] });
    },
    stoppingUntil(key, node, limitMs, now) {
      if (term === undefined || isClosed(key) || released.has(releaseText(key, node))) return now;
      const limit = stopLimits.get(leaseText(key)) ?? now + limitMs;
      stopLimits.set(leaseText(key), limit);
      return monoMs(Math.min(limit, runsOutAt(key, now)));
    },
    expiresAt: (key, now) => monoMs(runsOutAt(key, now)),
    expiresSoonestAt: (key, now) =>
      monoMs(runsOutAt(key, now, granterWaitMs(shortened(ordinary, deps.shortLeaseMs?.(key))))),
    extendedUntil: (key, node) => deps.extensions?.until(deps.extensions.covering(key, node)) ?? monoMs(0),
    mayGrantAt(key) {
      const closed = closing.get(slotText(key));
      if (closed === undefined || !sameGeneration(closed.key.generation, key.generation)) return undefined;
      if (closed.node !== null && released.has(releaseText(key, closed.node))) return monoMs(0);
      const extendedUntil = deps.extensions?.until(closed.extensionIds) ?? 0;
      return monoMs(Math.max(closed.notBefore, deps.heldHereUntil?.(key) ?? 0, extendedUntil));
    },
    noteReleased,
    isReleased: (key, node) => released.has(releaseText(key, node)),
  };
  return granter;
}
