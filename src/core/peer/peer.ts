import type { LogIndex, MonoMs, NodeId, TaskId, Term, WallMs } from '#model/ids.ts';
import { isAffected } from '#model/machine-faults.ts';
import { createRng } from '#model/random.ts';
import { createConsensus } from '../consensus/consensus.ts';
import type { ConsensusEffect, ConsensusEvent, ConsensusView, LogEntry, Membership } from '../consensus/types.ts';
import { type ClusterView, createClusterView } from '../master/cluster-view.ts';
import { hasBetterVoter } from '../master/leadership.ts';
import { shortLeaseMsOf } from '../lease/keys.ts';
import { majorityDelayMs } from '../membership/delay.ts';
import { createMembership } from '../membership/membership.ts';
import { isGone } from '../membership/context.ts';
import type { MemberChange, MembershipEvent, MemberView } from '../membership/types.ts';
import { createCatalog } from '../state/catalog.ts';
import { restoreState } from '../state/snapshot.ts';
import type { ClusterState } from '../state/types.ts';
import { createTieBreaker, type TieBreaker } from './tie-breaker.ts';
import { createCaretaking } from './caretaking.ts';
import type { PeerContext } from './context.ts';
import { createControllers } from './controllers.ts';
import { createDeparture } from './departure.ts';
import { createEffectDispatch, type EffectDispatch } from './effect-dispatch.ts';
import { createEpochs } from './epochs.ts';
import { createEventRouter } from './event-router.ts';
import { createFactsSync } from './facts-sync.ts';
import { createInOrder } from './in-order.ts';
import { createLeaderRole, type LeaderRoleContext } from './leader.ts';
import { createLeaderSearch } from './leader-search.ts';
import { createLinks, type Links } from './links.ts';
import { createLocalReplicas } from './local-replicas.ts';
import { createLogApplier } from './log-applier.ts';
import { publishCommitted } from './log-topic.ts';
import { applyMembershipEffect } from './member-effects.ts';
import { createMemberSync } from './member-sync.ts';
import { createProposals } from './proposals.ts';
import { createReads } from './reads.ts';
import { createRequests } from './requests.ts';
import { createRestartLease, leasesToAdopt, restartLeaseExpiry } from './restart-lease.ts';
import { createRollbackDetector, firstFactsVersion } from './rollback.ts';
import { createSubmissions } from './submissions.ts';
import { createTopology } from './topology.ts';
import type { PeerEffect, PeerEvent } from './types.ts';
import type { PeerOptions } from './options.ts';
import { versionController } from './version-gate.ts';

// A whole peer as a pure state machine: `step` takes an event and the time, and returns effects for the driver or the
// simulator to run. This file creates the parts (membership, consensus, records, leader role, local replicas) and
// connects them; it has no protocol of its own. External events are dispatched by `event-router.ts`.

/** How many neighbours are tried for missing log entries. */
const FETCH_FROM = 3;

export type Peer = ReturnType<typeof createPeer>;

export function createPeer(options: PeerOptions, startedAt: MonoMs) {
  const { self, config, features = [] } = options;
  const rng = createRng(`${options.seed}/peer`);
  let now = startedAt;
  let wall = 0 as WallMs;
  let out: PeerEffect[] = [];
  let leader: NodeId | null = null;
  let started = false;

  const membership = createMembership({
    self,
    incarnation: options.incarnation,
    config: config.membership,
    seed: `${options.seed}/membership`,
    relay: () => leader,
  });
  const consensus = createConsensus(
    {
      self,
      config: config.consensus,
      seed: `${options.seed}/consensus`,
      restore: options.consensus,
      rank: options.rank,
      hasBetterVoter: (voters) =>
        hasBetterVoter({ state, facts: facts.all, members: membership.members() }, self, voters),
      delayMs: (voters) => majorityDelayMs(membership.members(), voters),
    },
    startedAt,
  );
  let state: ClusterState = restoreState(options.state, options.consensus.applied, createCatalog(features));
  const topology = createTopology(self, options.seeds, options.introduced);
  const ctx: PeerContext = {
    self,
    config,
    now: () => now,
    wall: () => wall,
    state: () => state,
    leader: () => leader,
    peerCount: () => topology.ids().length,
    consensus: () => consensus.view(),
    requestDeadline: () => {
      return (now +
        config.requestTimeoutMs +
        2 * majorityDelayMs(membership.members(), consensus.view().membership.voters)) as MonoMs;
    },
    emit: (effect) => void out.push(effect),
    stepConsensus,
  };
  const neighbours = (): NodeId[] => topology.ids().filter((id) => membership.view(id)?.connected === true);
  const epochs = createEpochs(ctx, options.epoch, {
    facts: () => facts.all,
    alive: (id) => membership.view(id)?.status === 'alive',
    resumes: options.adoptedLeases.some(({ deadline }) => deadline > startedAt),
    restate: () => facts.restate(),
  });
  const inOrder = createInOrder<ConsensusEffect>((effect) => onConsensus(effect));
  const search = createLeaderSearch(ctx, startedAt);
  const memberSync = createMemberSync(ctx, {
    topology,
    search: search.among,
    view: (id) => membership.view(id),
    monitored: () => membership.monitored(),
    shares: (id) => epochs.shares(facts.all.get(id)),
    canStore: (id) => !isAffected(facts.all.get(id), 'storage'),
    memberStep,
  });
  const requests = createRequests();
  const leaderRole = createLeaderRole(
    self,
    config,
    () => (consensus.view().role === 'leader' ? consensus.view().term : null),
    (slot) => localReplicas.heldUntil(slot),
  );
  const localReplicas = createLocalReplicas({
    self,
    config,
    seed: `${options.seed}/workshop`,
    incarnation: options.incarnation,
    adopted: leasesToAdopt(options, state, startedAt).map((lease) => ({
      ...lease,
      shortLeaseMs: shortLeaseMsOf(state, lease.key),
    })),
    isOnlyVoter: () => memberSync.voting().every((id) => id === self),
  });
  const tieBreaker: TieBreaker = createTieBreaker(ctx, options, {
    facts: () => facts.all,
    member: membership.view,
    isRetiring: () => departure.progress.isReadyToLeave() || epochs.abstains(),
    factChanged: () => {
      facts.restate();
      leaderRole.mark({ all: true });
    },
  });
  const unconfirmed = (): boolean => epochs.unconfirmed() || tieBreaker.isIsolated();
  const dispatch: EffectDispatch = createEffectDispatch(ctx, { ...epochs, unconfirmed }, () => ({
    leaderRole,
    localReplicas,
    proposals,
    reads,
    facts,
  }));
  const firstVersion = firstFactsVersion(options.seed);
  const links: Links = createLinks(ctx, {
    members: membership.members,
    monitored: membership.monitored,
    facts: () => facts.all,
  });
  const facts = createFactsSync(ctx, options.incarnation, {
    firstVersion,
    allowed: topology.allowed,
    replicas: localReplicas.facts,
    epoch: epochs.own,
    links: links.fact,
    tieBreaker: tieBreaker.fact,
    neighbours,
    members: membership.members,
    rng,
  });
  const proposals = createProposals(ctx, requests, leaderRole, (command): boolean => controllers.gather(command));
  const submissions = createSubmissions(ctx, options.pending, requests, leaderRole);
  const reads = createReads(ctx, requests, {
    lease: (id, ok) => dispatch.leaderRole(leaderRole.onReadReady(id, ok, now, state)),
    current: () => {
      if (topology.forgetVouched()) peersChanged();
      dispatch.localReplicas(localReplicas.setCurrent(state, now, wall));
    },
  });

  const caretaking = createCaretaking(ctx, options.rank, {
    members: () => membership.members(),
    facts: () => facts.all,
    lastTerm: () => consensus.termAt(consensus.view().lastIndex) as Term,
    evidenceOf: leaderRole.evidenceOf,
    carryOut: (orders) => dispatch.localReplicas(localReplicas.orders(state, orders, now, wall)),
    alone: localReplicas.setAlone,
  });

  const { agentDownMs } = config.membership;
  const clusterView = (since: MonoMs, now: MonoMs, wall: WallMs): ClusterView =>
    createClusterView(
      self,
      { state, facts: facts.all, members: membership.members() },
      { since, now, wall, agentDownMs },
    );

  const ownControllers = [versionController, restartLeaseExpiry(leaderRole.restartEnds)];
  const controllers = createControllers(ctx, [...ownControllers, ...features.flatMap((one) => one.controllers ?? [])], {
    prefetch: ({ slot, node }) => {
      leaderRole.mark({ ahead: { slot, node } });
      if (node !== null) ctx.emit({ type: 'notify', notice: { type: 'prefetch', slot, node } });
    },
    context: (since) => ({ ...leaderContext(), ...clusterView(since, now, wall), self }),
    propose: (commands) => proposals.propose(commands, { kind: 'master' }),
  });

  const restartLease = createRestartLease(ctx, {
    id: `${self}-${options.incarnation}-${createRng(`${options.seed}/restart`).int(0, 2 ** 31)}`,
    leases: localReplicas,
    extend: (keys, deadline) => dispatch.localReplicas(localReplicas.extend(keys, deadline, now, wall)),
    report: proposals.report,
  });
  const departure = createDeparture(ctx, {
    hasRestartLease: restartLease.isInPlace,
    proposals,
    isCurrent: localReplicas.current,
    isAlive: (id) => membership.view(id)?.status === 'alive',
    facts: () => facts.all,
    replicas: localReplicas.facts,
    stopReplicas: () => dispatch.localReplicas(localReplicas.shutDown(state, now, wall)),
  });

  const rollback = createRollbackDetector(ctx, firstVersion, {
    membership,
    facts,
    memberSync,
    localReplicas,
    memberStep,
  });

  const records = createLogApplier(
    ctx,
    { leaderRole, proposals, submissions },
    {
      assigned: memberSync.serveDirectly,
      incident: (report) => localReplicas.incidentApplied(report, now),
      ended: (end) =>
        dispatch.localReplicas(localReplicas.endCommitted(end.taskId, end.slot, end.generation, now, wall)),
      peersChanged,
      tasksChanged: (tasks) => {
        dispatch.localReplicas(localReplicas.recordsChanged(state, tasks, now, wall));
        leaderRole.mark({ tasks });
        caretaking.mark();
      },
    },
    options.read,
  );

  function stepConsensus(event: ConsensusEvent): void {
    inOrder(consensus.step(event, now));
  }

  function onConsensus(effect: ConsensusEffect): void {
    switch (effect.type) {
      case 'persist':
        return ctx.emit({ type: 'persist', persistId: effect.persistId, ops: effect.ops });
      case 'send': {
        if (tieBreaker.isIsolated()) return;
        const { epoch } = epochs.epochField();
        const message = epoch === undefined ? effect.message : { ...effect.message, epoch };
        return ctx.emit({ type: 'send', to: effect.to, afterPersist: effect.afterPersist, channel: 'raft', message });
      }
      case 'committed':
        records.apply(effect.entries);
        epochs.recordsChanged();
        return askCurrent();
      case 'proposal':
        return proposals.onProposal(effect);
      case 'role':
        return onRole(effect);
      case 'membership':
        ctx.emit({
          type: 'notify',
          notice: { type: 'voters', membership: effect.membership, committed: effect.committed },
        });
        memberSync.tellAll();
        return leaderRole.mark({ all: true });
      case 'rolled-back':
        return rollback.toldByLeader();
      case 'read-ready':
        return reads.ready(effect.id, effect.ok, effect.index);
      case 'install-snapshot':
        return ctx.emit({ ...effect, type: 'fetch-snapshot' });
      case 'fetch-entries': {
        const peers = rng.shuffle(neighbours()).slice(0, FETCH_FROM);
        return ctx.emit({ type: 'fetch-entries', from: effect.from, to: effect.to, peers });
      }
      case 'publish-committed':
        return publishCommitted(ctx, { ...effect, ...epochs.epochField() });
    }
  }

  function onRole(effect: Extract<ConsensusEffect, { type: 'role' }>): void {
    const was = leader;
    leader = effect.leader;
    epochs.leaderChanged(leader);
    ctx.emit({ type: 'notify', notice: { type: 'role', role: effect.role, term: effect.term, leader } });
    if (effect.role === 'leader') {
      memberSync.tellLearners();
      memberSync.tellHealth();
    }
    if (was === leader) return;
    search.leaderChanged(leader);
    dispatch.localReplicas(localReplicas.setLeader(leader, now, wall));
    if (leader === null) return;
    // A new master needs this machine's facts and the pending submissions at once.
    facts.tellLeader(leader);
    submissions.offer();
    askCurrent();
  }

  const askCurrent = (): void => {
    if (leader !== null && !localReplicas.current()) reads.askCurrent();
  };

  function memberStep(event: MembershipEvent): void {
    const watched = membership.monitored();
    const parts = { facts, leaderRole, localReplicas, changed: memberChanged };
    for (const effect of membership.step(event, now)) applyMembershipEffect(ctx, parts, effect);
    // Stay connected to new ring neighbours. After a `peers` event, the caller updates the transport itself.
    if (event.type !== 'peers' && membership.monitored() !== watched) memberSync.tellTransport();
  }

  function memberChanged(change: MemberChange): void {
    controllers.invalidate();
    caretaking.mark();
    // In a large cluster a learner hears from the leader only every few seconds. If it gave the leader up for an
    // accusation that is then refuted, it would search for one meanwhile. A new leader contacts it at once.
    const keepsAccusedLeader =
      ctx.peerCount() > ctx.config.membership.fullMeshPeers && !memberSync.voting().includes(self);
    if (change.id === leader && (keepsAccusedLeader ? isGone(change.to) : change.to !== 'alive'))
      stepConsensus({ type: 'leader-lost' });
    if (change.to === 'suspect') links.suspected(change.id);
    memberSync.tellHealth();
  }

  function peersChanged(): void {
    dispatch.localReplicas(localReplicas.recordsChanged(state, new Set(), now, wall));
    if (state.peers.size > 0 && !state.peers.has(self)) {
      // A joiner applies records older than its own admission; only after it was once listed does absence mean removal.
      if (topology.listed())
        ctx.emit({ type: 'notify', notice: { type: 'removed', message: 'this peer was removed from the cluster' } });
      return;
    }
    if (topology.refresh(state, facts.all)) {
      facts.forget();
      memberSync.tellMembership();
      memberSync.tellLearners();
      memberSync.tellHealth();
    }
    leaderRole.mark({ all: true });
    memberSync.tellTransport();
  }

  function onSnapshot(event: Extract<PeerEvent, { type: 'snapshot-installed' }>): void {
    // Entries that arrived meanwhile have overtaken the snapshot, and the records must never go back.
    if (event.index <= consensus.view().commit) return;
    state = restoreState(event.pairs, event.index, state.catalog);
    ctx.emit({ type: 'notify', notice: { type: 'records-changed', keys: 'all' } });
    stepConsensus({ type: 'snapshot-installed', index: event.index, term: event.term, membership: event.membership });
    peersChanged();
    epochs.recordsChanged();
    ctx.emit({ type: 'credentials-changed' });
    dispatch.localReplicas(localReplicas.recordsChanged(state, 'all', now, wall));
  }

  const eventRouter = createEventRouter(ctx, {
    membership,
    consensus,
    topology,
    memberSync,
    search,
    links,
    epochs,
    facts,
    leaderRole,
    localReplicas,
    dispatch,
    requests,
    proposals,
    submissions,
    reads,
    caretaking,
    departure,
    restartLease,
    rollback,
    tieBreaker,
    controllers,
    memberStep,
    onSnapshot,
    askCurrent,
  });

  const leaderContext = (): LeaderRoleContext => ({
    state,
    wall,
    members: membership.members(),
    facts: facts.all,
    consensus: consensus.view(),
    pending: submissions.pending,
  });

  function start(): void {
    started = true;
    topology.refresh(state, facts.all);
    memberSync.tellAll();
    dispatch.localReplicas(localReplicas.recordsChanged(state, 'all', now, wall));
  }

  return {
    self,
    /** Handles one event. `at`: monotonic ms since the machine booted; `wallNow`: wall-clock time, for timestamps. */
    step(event: PeerEvent, at: MonoMs, wallNow: WallMs): PeerEffect[] {
      if (records.halted()) return [];
      now = at;
      wall = wallNow;
      if (!started) start();
      eventRouter.receive(event);
      tieBreaker.evaluate();
      dispatch.leaderRole(leaderRole.evaluate(leaderContext(), now));
      caretaking.evaluate();
      restartLease.evaluate();
      departure.evaluate();
      controllers.evaluate();
      const effects = out;
      out = [];
      // Whatever a halted peer decided in this step rests on incomplete records.
      return records.halted() ? effects.filter((effect) => effect.type === 'notify') : effects;
    },
    /** When the next tick is due; undefined if no timer is pending. */
    nextWake: (): MonoMs | undefined => (records.halted() ? undefined : eventRouter.nextWake()),
    state: (): ClusterState => state,
    members: (): ReadonlyMap<NodeId, MemberView> => membership.members(),
    /** For readers outside a step. A machine that this peer has never heard of counts as lost. */
    clusterView: (at: MonoMs, wallNow: WallMs) => clusterView(Number.NEGATIVE_INFINITY as MonoMs, at, wallNow),
    consensus: (): ConsensusView => consensus.view(),
    logEntries: (from: LogIndex, to: LogIndex): readonly LogEntry[] => consensus.entries(from, to),
    termAt: (index: LogIndex): Term | undefined => consensus.termAt(index) as Term | undefined,
    facts: () => facts.all,
    factsAt: (id: NodeId): MonoMs | undefined => facts.heardAt(id),
    pending: () => submissions.pending,
    leader: (): NodeId | null => leader,
    rollbacks: rollback.count,
    ...departure.progress,
    waiting: () => leaderRole.waiting(),
    replicas: () => localReplicas.facts(),
    /** The epoch field for entries and snapshots that are served to other peers. */
    epochField: () => epochs.epochField(),
    /** Set while no majority is reachable: since when, and which peer is this partition's caretaker. */
    side: () => caretaking.side(),
    provisionalDecisions: (task: TaskId) => caretaking.decisions(task),
    /** The voters at an index this peer holds, for a snapshot taken there. */
    membershipAt: (index: LogIndex): Membership => consensus.membershipAt(index),
    sizes: () => ({
      ...requests.sizes(),
      pending: submissions.pending.size,
      reads: reads.size(),
      log: consensus.view().lastIndex - consensus.firstIndex() + 1,
      decisions: leaderRole.inFlight(),
    }),
    topology,
  };
}
