import type { NodeFacts } from '../../model/facts.ts';
import type { MonoMs, NodeId } from '../../model/ids.ts';
import type { FactsMessage } from '../../model/peer-messages.ts';
import type { Consensus } from '../consensus/consensus.ts';
import type { Membership } from '../membership/membership.ts';
import type { MembershipEvent } from '../membership/types.ts';
import type { Caretaking } from './caretaking.ts';
import type { Departure } from './departure.ts';
import type { Electorate } from './electorate.ts';
import type { Epochs } from './epochs.ts';
import type { Errands } from './errands.ts';
import type { FactsDesk } from './facts-desk.ts';
import { earlier, type Hub } from './hub.ts';
import { createMailRoom } from './mail-room.ts';
import type { Office } from './office.ts';
import type { Proposals } from './proposals.ts';
import type { Reads } from './reads.ts';
import { clientFailure, type Requests } from './requests.ts';
import type { Search } from './search.ts';
import type { Submissions } from './submissions.ts';
import type { Topology } from './topology.ts';
import type { PeerEvent } from './types.ts';
import type { Workshop } from './workshop.ts';
import type { Controllers } from './controllers.ts';

// What reaches a peer from outside, and which of its parts is told: connections, messages, what the disk and the runtimes
// report, what clients ask for. A tick goes to every part whose time has come.

/** Other traffic of a peer counts as a sign of life when none was noted for this long. */
const OVERHEARD_MS = 50;

export interface Reception {
  receive(event: PeerEvent): void;
  /** When the next tick is due; undefined: only when an event comes. */
  nextWake(): MonoMs | undefined;
}

export function createReception(
  hub: Hub,
  parts: {
    readonly membership: Membership;
    readonly consensus: Consensus;
    readonly topology: Topology;
    readonly electorate: Electorate;
    readonly search: Search;
    readonly epochs: Epochs;
    readonly facts: FactsDesk;
    readonly office: Office;
    readonly workshop: Workshop;
    readonly errands: Errands;
    readonly requests: Requests;
    readonly proposals: Proposals;
    readonly submissions: Submissions;
    readonly reads: Reads;
    readonly caretaking: Caretaking;
    readonly controllers: Controllers;
    readonly departure: Departure;
    readonly memberStep: (event: MembershipEvent) => void;
    readonly onSnapshot: (event: Extract<PeerEvent, { type: 'snapshot-installed' }>) => void;
    /** Asks whether the records are current, where that is not known. */
    readonly askCurrent: () => void;
  },
): Reception {
  const { membership, consensus, topology, electorate, search, epochs, facts, office, workshop, errands } = parts;
  const { requests, proposals, submissions, reads, caretaking, memberStep } = parts;

  /** Facts of a peer that the records here do not name: without a master, it may be the one that leads. */
  function meetNewcomer(from: NodeId, newcomer: NodeFacts): void {
    if (!search.lost() || !electorate.voting().includes(from)) return;
    if (topology.vouch({ id: newcomer.nodeId, addresses: newcomer.addresses })) electorate.tellAll();
  }

  function onFacts(from: NodeId, message: FactsMessage, canReply: boolean): void {
    if (message.type === 'facts-full') meetNewcomer(from, message.facts);
    const changed = facts.receive(from, message, canReply);
    if (changed.length === 0) return;
    office.mark({ facts: changed });
    parts.controllers.invalidate();
    caretaking.mark();
    for (const id of changed) epochs.met(id, facts.all.get(id));
    if (hub.state().cluster?.parents !== undefined) electorate.tellHealth();
    if (topology.refresh(hub.state(), facts.all)) electorate.tellTransport();
  }

  const mail = createMailRoom(hub, {
    allowed: topology.allowed,
    connected: (id) => membership.view(id)?.connected === true,
    voting: electorate.voting,
    memberStep,
    heard: (id) => {
      // Heartbeats, appends and renewals stand in for pings; under load one in so many is enough.
      const last = membership.view(id)?.lastHeardAt;
      if (last === undefined || hub.now() - last > OVERHEARD_MS) memberStep({ type: 'heard', peer: id });
    },
    onLease: errands.lease,
    onFacts,
    proposals,
    submissions,
    caretaking,
    epochs,
  });

  function onTick(lateMs: number): void {
    const now = hub.now();
    const due = (at: MonoMs | undefined): boolean => at !== undefined && at <= now;
    if (due(membership.nextWake())) memberStep({ type: 'tick', lateMs: lateMs as never });
    if (due(consensus.nextWake())) hub.consense({ type: 'tick' });
    if (due(workshop.nextWake())) errands.workshop(workshop.tick(now, hub.wall()));
    if (facts.tick()) {
      parts.controllers.invalidate();
      office.mark({ facts: [hub.self] });
      caretaking.mark();
    }
    for (const requestId of requests.expired(now)) {
      hub.emit({
        type: 'client-reply',
        requestId,
        result: clientFailure('timeout', 'no answer from a master in time; the change may still happen'),
      });
    }
    submissions.tick();
    if (due(epochs.nextWake())) epochs.tick();
    if (due(search.nextWake())) {
      search.tick();
      electorate.tellTransport();
    }
    if (due(reads.nextWake())) {
      reads.tick();
      parts.askCurrent();
    }
  }

  function nextWake(): MonoMs | undefined {
    let at = earlier(membership.nextWake(), consensus.nextWake());
    at = earlier(at, workshop.nextWake());
    at = earlier(at, office.nextWake());
    at = earlier(at, facts.nextWake());
    at = earlier(at, requests.nextDeadline());
    at = earlier(at, submissions.nextWake());
    at = earlier(at, reads.nextWake());
    at = earlier(at, caretaking.nextWake());
    at = earlier(at, epochs.nextWake());
    at = earlier(at, parts.controllers.nextWake());
    at = earlier(at, parts.departure.nextWake());
    return earlier(at, search.nextWake());
  }

  function receive(event: PeerEvent): void {
    switch (event.type) {
      case 'tick':
        return onTick(event.lateMs);
      case 'message':
        return mail.message(event);
      case 'gossip':
        return mail.gossip(event.from, event);
      case 'connected':
        memberStep({ type: 'connected', peer: event.peer });
        facts.greet(event.peer);
        electorate.arrived(event.peer);
        return electorate.tellHealth();
      case 'disconnected':
        memberStep({ type: 'disconnected', peer: event.peer });
        if (event.peer === hub.leader()) hub.consense({ type: 'leader-lost' });
        return;
      case 'dial-failed':
        return memberStep({ type: 'dial-failed', peer: event.peer, refused: event.refused });
      case 'boot-ack':
        return memberStep({ type: 'boot-ack', peer: event.peer, attempt: event.attempt });
      case 'persisted':
        return hub.consense({ type: 'persisted', persistId: event.persistId });
      case 'state-written':
        return hub.consense({ type: 'applied', index: event.index });
      case 'submission-kept':
        return submissions.kept(event.id);
      case 'host-facts':
        facts.head(event.head);
        parts.controllers.invalidate();
        return office.mark({ facts: [hub.self] });
      case 'runtime':
        return errands.workshop(workshop.runtimeEvent(event.event, hub.now(), hub.wall()));
      case 'proven-dead':
        return errands.workshop(workshop.provenDead(event.keys, hub.now(), hub.wall()));
      case 'laid-ahead':
        return office.mark({ ahead: event });
      case 'range-reply':
        return epochs.accepts(event.entries)
          ? hub.consense({ type: 'committed-entries', ...event.entries })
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
      case 'depart':
        return parts.departure.begin(event.kind);
      case 'leave':
        memberStep({ type: 'leave' });
        return hub.consense({ type: 'step-down', reason: 'leaving' });
    }
  }

  return { receive, nextWake };
}
