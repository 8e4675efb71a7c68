import type { EpochFact, NodeFacts } from '#model/facts.ts';
import { type MonoMs, monoMs, type NodeId } from '#model/ids.ts';
import type { PeerContext } from './context.ts';
import type { EpochField } from './types.ts';

// An epoch is one history of the log; a forced recovery starts a new one. Logs of different epochs must never mix, so
// consensus messages carry the epoch's id and other epochs ignore them. A peer whose epoch was superseded archives its
// log and rejoins as a learner, unless its own majority still works: then an operator has to choose.
//
// A peer announces that it will leave, waits, and checks again: the target epoch must have a master and a member that
// stays. Otherwise the last peers of two epochs could swap, and no log would be kept. Meanwhile it neither votes nor
// commits: machines that were declared dead may return as a majority, while their tasks already run elsewhere.

/** A peer that has had a master this long does not leave its epoch automatically until it has had none for as long. */
const STABLE_MS = 10_000;
/** From announcing to leaving. Longer than facts take to reach every peer, and than an agent takes to exit. */
const RECHECK_MS = 3000;
/** After seeing a superseding epoch, a peer neither votes nor commits for this long, or until it leaves or stays. */
const ABSTAIN_MS = 30_000;
/** How long a sole voter that has just started waits for the other members' facts. */
const STARTUP_WAIT_MS = 3000;
/** Minimum interval between reports of the same conflict. */
const REPEAT_MS = 60_000;

export interface Epochs {
  /** The epoch field for consensus messages: empty in a cluster that was never recovered. */
  epochField(): EpochField;
  /** False for another epoch's message, or while abstaining. A peer without records adopts the first epoch it sees. */
  accepts(message: EpochField): boolean;
  /** Whether a peer's facts show it in this epoch, so that it can be counted on to store entries. */
  shares(facts: NodeFacts | undefined): boolean;
  /** The epoch was superseded. A sole voter commits without messages, so it must also stop deciding and granting. */
  abstains(): boolean;
  /** A sole voter that has just started cannot know yet whether the others recovered without it. */
  unconfirmed(): boolean;
  /** The epoch that this peer publishes in its facts (the state it reports outside the log). */
  own(): EpochFact | undefined;
  met(peer: NodeId, facts: NodeFacts | undefined): void;
  leaderChanged(leader: NodeId | null): void;
  /** Publishes a new epoch at once: a returning sole voter takes facts without it as proof that nobody recovered. */
  recordsChanged(): void;
  /** An operator has ordered this peer to leave its epoch for another. */
  ordered(epochId: string): void;
  tick(): void;
  nextWake(): MonoMs | undefined;
}

export function createEpochs(
  ctx: PeerContext,
  given: string | undefined,
  deps: {
    readonly facts: () => ReadonlyMap<NodeId, NodeFacts>;
    readonly alive: (id: NodeId) => boolean;
    /** Only the agent restarted: replicas here still hold valid leases. */
    readonly resumes?: boolean;
    /** Publishes the facts again, because the result of `own` has changed. */
    readonly restate: () => void;
  },
): Epochs {
  const startedAt = ctx.now();
  let adoptedEpoch: string | undefined;
  let ledSince: MonoMs | undefined;
  /** When the master was lost; undefined while there is one. */
  let lostAt: MonoMs | undefined = startedAt;
  let leaving: { readonly to: string; readonly ordered: boolean; readonly at: MonoMs } | undefined;
  let hasLeft = false;
  let supersededAt: MonoMs | undefined;
  let checkAt: MonoMs | undefined;
  let publishedEpoch: string | undefined;
  const nextReportAt = new Map<string, number>();

  const current = (): string => {
    if (given !== undefined) return given;
    const cluster = ctx.state().cluster;
    if (cluster === undefined) return adoptedEpoch ?? '';
    return cluster.epoch > 1 ? cluster.epochId : '';
  };

  /** The id under which later epochs list this one in `parents`. */
  const ownId = (): string => given ?? ctx.state().cluster?.epochId ?? '';

  /** Whether this epoch still has a working majority. */
  const hasMajority = (): boolean => {
    if (ledSince === undefined) return false;
    return (lostAt ?? ctx.now()) - ledSince >= STABLE_MS && (lostAt === undefined || ctx.now() - lostAt < STABLE_MS);
  };

  function abstains(): boolean {
    if (hasLeft || leaving?.ordered === false) return true;
    return supersededAt !== undefined && ctx.now() - supersededAt < ABSTAIN_MS && !hasMajority();
  }

  /** Whether this peer should leave for `epoch` without an operator's order. */
  function yields(epoch: EpochFact): boolean {
    if (epoch.id === ownId()) return false;
    if (ctx.state().cluster !== undefined) return epoch.parents.includes(ownId()) && !hasMajority();
    // This peer was sent to an epoch that has no members left, and has no records to lose.
    return (
      given !== undefined &&
      ctx.now() - startedAt >= STABLE_MS &&
      lostAt !== undefined &&
      stayingMember(given) === undefined
    );
  }

  /** A live member of epoch `id` that has a master and will stay. An order overrides another peer's automatic move. */
  function stayingMember(id: string, ordered = false): NodeId | undefined {
    for (const [peer, { epoch }] of deps.facts()) {
      if (peer === ctx.self || epoch?.id !== id || !epoch.led || !deps.alive(peer)) continue;
      if (epoch.leaving === undefined || (ordered && epoch.leaving === 'by itself')) return peer;
    }
    return undefined;
  }

  function leave(to: string, ordered: boolean): void {
    leaving = { to, ordered, at: monoMs(ctx.now() + RECHECK_MS) };
    deps.restate();
  }

  function confirmLeave({ to, ordered }: NonNullable<typeof leaving>): void {
    const from = stayingMember(to, ordered);
    const epoch = from === undefined ? undefined : deps.facts().get(from)?.epoch;
    if (from !== undefined && epoch !== undefined && (ordered || yields(epoch))) {
      hasLeft = true;
      ctx.emit({ type: 'rejoin', epochId: to, from });
      return;
    }
    leaving = undefined;
    checkAt = monoMs(ctx.now() + RECHECK_MS);
    deps.restate();
  }

  /** Leaves for another peer's epoch if appropriate. Returns whether any peer is in an epoch that is no ancestor. */
  function survey(): boolean {
    let others = false;
    for (const [peer, { epoch }] of deps.facts()) {
      if (peer === ctx.self || epoch === undefined || epoch.id === ownId()) continue;
      if (ctx.state().cluster?.parents?.includes(epoch.id) === true) continue;
      others = true;
      if (stayingMember(epoch.id) === undefined || !yields(epoch)) continue;
      leave(epoch.id, false);
      break;
    }
    return others;
  }

  function reportConflict(peer: NodeId, epoch: EpochFact): void {
    const key = `${peer} ${epoch.id}`;
    if (ctx.now() < (nextReportAt.get(key) ?? Number.NEGATIVE_INFINITY)) return;
    nextReportAt.set(key, ctx.now() + REPEAT_MS);
    ctx.emit({ type: 'notify', notice: { type: 'epoch-conflict', peer, epoch, at: ctx.wall() } });
  }

  return {
    abstains,
    unconfirmed: () =>
      ctx.now() - startedAt < STARTUP_WAIT_MS &&
      !deps.resumes &&
      ctx.consensus().membership.voters.length === 1 &&
      [...ctx.state().peers.keys()].some((id) => id !== ctx.self && !deps.facts().has(id)),
    epochField: () => {
      const epoch = current();
      return epoch === '' ? {} : { epoch };
    },
    accepts: (message) => {
      if (abstains()) return false;
      const theirs = message.epoch ?? '';
      if (theirs === current()) return true;
      if (given !== undefined || ctx.state().cluster !== undefined || adoptedEpoch !== undefined || theirs === '')
        return false;
      adoptedEpoch = theirs;
      return true;
    },
    shares: (facts) => current() === '' || facts?.epoch?.id === current(),
    own: () => {
      const cluster = ctx.state().cluster;
      if (cluster?.parents === undefined || (given !== undefined && cluster.epochId !== given)) return undefined;
      const { epoch: number, epochId: id, parents } = cluster;
      const fact = { number, id, parents, led: ctx.leader() !== null };
      return leaving === undefined ? fact : { ...fact, leaving: leaving.ordered ? 'ordered' : 'by itself' };
    },
    met: (peer, facts) => {
      const epoch = facts?.epoch;
      const own = ctx.state().cluster;
      if (hasLeft || leaving !== undefined || epoch === undefined || epoch.id === ownId()) return;
      // The other peer is in an ancestor epoch, and will join this one.
      if (own?.parents?.includes(epoch.id) === true) return;
      checkAt ??= monoMs(ctx.now() + RECHECK_MS);
      if (own !== undefined && epoch.parents.includes(ownId())) supersededAt ??= ctx.now();
      if (stayingMember(epoch.id) !== undefined && yields(epoch)) leave(epoch.id, false);
      else if (own !== undefined) reportConflict(peer, epoch);
    },
    leaderChanged: (leader) => {
      if (leader === null) lostAt ??= ctx.now();
      else {
        if (lostAt !== undefined && ctx.now() - lostAt >= STABLE_MS) ledSince = undefined;
        ledSince ??= ctx.now();
        lostAt = undefined;
      }
      if (ctx.state().cluster?.parents !== undefined) deps.restate();
    },
    recordsChanged: () => {
      const { cluster } = ctx.state();
      if (cluster?.parents === undefined || cluster.epochId === publishedEpoch) return;
      publishedEpoch = cluster.epochId;
      deps.restate();
    },
    ordered: (epochId) => {
      if (!hasLeft) leave(epochId, true);
    },
    tick: () => {
      if (hasLeft) return;
      if (leaving !== undefined) {
        if (ctx.now() >= leaving.at) confirmLeave(leaving);
      } else if (checkAt !== undefined && ctx.now() >= checkAt)
        checkAt = survey() ? monoMs(ctx.now() + RECHECK_MS) : undefined;
    },
    nextWake: () => (hasLeft ? undefined : (leaving?.at ?? checkAt)),
  };
}
