import type { NodeFacts } from '#model/facts.ts';
import type { MonoMs, NodeId } from '#model/ids.ts';
import type { FactsMessage } from '#model/message-schemas.ts';
import type { Consensus } from '../consensus/consensus.ts';
import type { Membership } from '../membership/membership.ts';
import type { MembershipEvent } from '../membership/types.ts';
import type { TieBreaker } from './tie-breaker.ts';
import type { Caretaking } from './caretaking.ts';
import type { Departure } from './departure.ts';
import type { MemberSync } from './member-sync.ts';
import type { Epochs } from './epochs.ts';
import type { EffectDispatch } from './effect-dispatch.ts';
import type { FactsSync } from './facts-sync.ts';
import { earlier, type PeerContext, replyTo } from './context.ts';
import { createMessageRouter } from './message-router.ts';
import type { LeaderRole } from './leader.ts';
import type { Links } from './links.ts';
import type { Proposals } from './proposals.ts';
import type { Reads } from './reads.ts';
import { clientFailure, type Requests } from './requests.ts';
import type { RestartLease } from './restart-lease.ts';
import type { RollbackDetector } from './rollback.ts';
import type { LeaderSearch } from './leader-search.ts';
import type { Submissions } from './submissions.ts';
import type { Topology } from './topology.ts';
import type { PeerEvent } from './types.ts';
import type { LocalReplicas } from './local-replicas.ts';
import type { Controllers } from './controllers.ts';

// Dispatches each external event to the parts of the peer that handle it: connections, messages, results from the disk
// and the runtimes, and client requests. A tick goes to every part whose timer is due.

/** Traffic other than membership's is passed on as a sign of life at most this often per peer. */
const SIGN_OF_LIFE_MS = 50;

export interface EventRouter {
  receive(event: PeerEvent): void;
  /** When the next tick is due; undefined if no timer is pending. */
  nextWake(): MonoMs | undefined;
}

export function createEventRouter(
  ctx: PeerContext,
  parts: {
    readonly membership: Membership;
    readonly consensus: Consensus;
    readonly topology: Topology;
    readonly memberSync: MemberSync;
    readonly search: LeaderSearch;
    readonly links: Links;
    readonly epochs: Epochs;
    readonly facts: FactsSync;
    readonly leaderRole: LeaderRole;
    readonly localReplicas: LocalReplicas;
    readonly dispatch: EffectDispatch;
    readonly requests: Requests;
    readonly proposals: Proposals;
    readonly submissions: Submissions;
    readonly reads: Reads;
    readonly caretaking: Caretaking;
    readonly controllers: Controllers;
    readonly departure: Departure;
    readonly restartLease: RestartLease;
    readonly rollback: RollbackDetector;
    readonly tieBreaker: TieBreaker;
    readonly memberStep: (event: MembershipEvent) => void;
    readonly onSnapshot: (event: Extract<PeerEvent, { type: 'snapshot-installed' }>) => void;
    /** Starts a ReadIndex round, unless the records are known to be up to date. */
    readonly askCurrent: () => void;
  },
): EventRouter {
  const { membership, consensus, topology, memberSync, search, epochs, facts, leaderRole, localReplicas, dispatch } =
    parts;
  const { requests, proposals, submissions, reads, caretaking, memberStep } = parts;

  /** Without a master, allows an unknown peer whose facts a voter has forwarded: it may be the new leader. */
  function meetNewcomer(from: NodeId, newcomer: NodeFacts): void {
    if (!search.lost() || !(memberSync.voting().includes(from) || topology.isIntroduced(from))) return;
    if (topology.vouch({ id: newcomer.nodeId, addresses: newcomer.addresses })) memberSync.tellAll();
  }

  function onFacts(from: NodeId, message: FactsMessage, canReply: boolean): void {
    if (message.type === 'facts-full') meetNewcomer(from, message.facts);
    const changed = facts.receive(from, message, canReply);
    if (changed.length === 0) return;
    leaderRole.mark({ facts: changed });
    parts.controllers.invalidate();
    caretaking.mark();
    for (const id of changed) epochs.met(id, facts.all.get(id));
    if (ctx.state().cluster?.parents !== undefined || memberSync.voting().length < 3) memberSync.tellHealth();
    const hasMoved = changed.some((id) => topology.hasMoved(ctx.state(), facts.all.get(id)));
    if (hasMoved && topology.refresh(ctx.state(), facts.all)) memberSync.tellTransport();
  }

  const messages = createMessageRouter(ctx, {
    allowed: topology.allowed,
    connected: (id) => membership.view(id)?.connected === true,
    voting: memberSync.voting,
    memberStep,
    heard: (id) => {
      // Heartbeats, appends and renewals replace pings; under load a sample of them is enough.
      const last = membership.view(id)?.lastHeardAt;
      if (last === undefined || ctx.now() - last > SIGN_OF_LIFE_MS) memberStep({ type: 'heard', peer: id });
    },
    onLease: dispatch.lease,
    onFacts,
    proposals,
    submissions,
    caretaking,
    epochs,
  });

  function onTick(lateMs: number): void {
    const now = ctx.now();
    const due = (at: MonoMs | undefined): boolean => at !== undefined && at <= now;
    if (due(membership.nextWake())) memberStep({ type: 'tick', lateMs: lateMs as never });
    if (due(consensus.nextWake())) ctx.stepConsensus({ type: 'tick' });
    if (due(localReplicas.nextWake())) dispatch.localReplicas(localReplicas.tick(now, ctx.wall()));
    if (parts.links.check()) {
      facts.restate();
      leaderRole.mark({ facts: [ctx.self] });
    }
    if (facts.tick()) {
      parts.controllers.invalidate();
      leaderRole.mark({ facts: [ctx.self] });
      caretaking.mark();
    }
    for (const requestId of requests.expired(now))
      replyTo(ctx, requestId, clientFailure('timeout', 'no answer from a master in time; the change may still happen'));
    submissions.tick();
    if (due(epochs.nextWake())) epochs.tick();
    if (due(search.nextWake())) {
      search.tick();
      memberSync.tellTransport();
    }
    if (due(reads.nextWake())) {
      reads.tick();
      parts.askCurrent();
    }
  }

  function nextWake(): MonoMs | undefined {
    let at = earlier(membership.nextWake(), consensus.nextWake());
    at = earlier(at, localReplicas.nextWake());
    at = earlier(at, leaderRole.nextWake());
    at = earlier(at, facts.nextWake());
    at = earlier(at, requests.nextDeadline());
    at = earlier(at, submissions.nextWake());
    at = earlier(at, reads.nextWake());
    at = earlier(at, caretaking.nextWake());
    at = earlier(at, epochs.nextWake());
    at = earlier(at, parts.controllers.nextWake());
    at = earlier(at, parts.departure.nextWake());
    at = earlier(at, parts.restartLease.nextWake());
    at = earlier(at, parts.tieBreaker.nextWake());
    return earlier(at, search.nextWake());
  }

  function receive(event: PeerEvent): void {
    switch (event.type) {
      case 'tick':
        return onTick(event.lateMs);
      case 'message':
        if (topology.allowed(event.from)) parts.rollback.inspect(event);
        return event.channel === 'raft' && parts.tieBreaker.isIsolated() ? undefined : messages.message(event);
      case 'gossip':
        return messages.gossip(event.from, event);
      case 'connected': {
        const isInTouch = membership.isInTouch(event.peer);
        memberStep({ type: 'connected', peer: event.peer });
        facts.greet(event.peer, isInTouch);
        memberSync.arrived(event.peer);
        return memberSync.tellHealth();
      }
      case 'path':
        return parts.links.setPath(event.peer, event.relay);
      case 'disconnected':
        memberStep({ type: 'disconnected', peer: event.peer });
        if (event.peer === ctx.leader()) ctx.stepConsensus({ type: 'leader-lost' });
        return;
      case 'suspended':
        return memberStep(event);
      case 'dial-failed':
        return memberStep({ type: 'dial-failed', peer: event.peer, refused: event.refused });
      case 'boot-ack':
        return memberStep({ type: 'boot-ack', peer: event.peer, attempt: event.attempt });
      case 'persisted':
        return ctx.stepConsensus({ type: 'persisted', persistId: event.persistId });
      case 'store-stalled':
        return ctx.stepConsensus(event);
      case 'state-written':
        return ctx.stepConsensus({ type: 'applied', index: event.index });
      case 'tie-breaker-reply':
        return parts.tieBreaker.reply(event.id, event.reply);
      case 'submission-kept':
        return submissions.kept(event.id);
      case 'host-facts':
        facts.head(event.head);
        parts.controllers.invalidate();
        return leaderRole.mark({ facts: [ctx.self] });
      case 'runtime':
        // The other machines route to a container only once they know its address.
        if (event.event.type === 'started' && event.event.replica.address !== undefined) facts.replicasChanged(true);
        return dispatch.localReplicas(localReplicas.runtimeEvent(event.event, ctx.now(), ctx.wall()));
      case 'proven-dead':
        return dispatch.localReplicas(localReplicas.provenDead(event.keys, ctx.now(), ctx.wall()));
      case 'prefetch-failed':
        return leaderRole.mark({ ahead: { slot: event.slot, node: null } });
      case 'range-reply':
        return epochs.accepts(event.entries)
          ? ctx.stepConsensus({ type: 'committed-entries', ...event.entries })
          : undefined;
      case 'snapshot-installed':
        return parts.onSnapshot(event);
      case 'client-submit':
        return submissions.fromClient(event.requestId, event.submission);
      case 'client-propose':
        return proposals.fromClients([event]);
      case 'client-proposals':
        return proposals.fromClients(event.proposals);
      case 'client-read':
        return reads.fromClient(event.requestId);
      case 'rejoin':
        return epochs.ordered(event.epochId);
      case 'agent-starting':
        return parts.localReplicas.setStarting(event.isStarting);
      case 'depart':
        if (event.kind === 'restart') parts.restartLease.begin();
        return parts.departure.begin(event.kind === 'leave' ? 'restart' : event.kind);
      case 'deadlines-confirmed':
        return parts.restartLease.confirmed(event.kind);
      case 'tasks-moved':
        return parts.departure.moved();
      case 'leave':
        memberStep({ type: 'leave' });
        return ctx.stepConsensus({ type: 'step-down', reason: 'leaving' });
    }
  }

  return { receive, nextWake };
}
