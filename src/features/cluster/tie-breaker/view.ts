import { isPaired } from '#core/consensus/take-over.ts';
import type { Peer } from '#core/peer/peer.ts';
import { dataLocation } from '#core/state/data-location.ts';
import { peerName } from '#core/state/peer-name.ts';
import { tieBreakerOf } from '#core/state/tie-breaker.ts';
import type { ClusterState } from '#core/state/types.ts';
import { storeOf } from '#core/tie-breaker/procedures.ts';
import { formatTime } from '#model/dates.ts';
import { shortList } from '#model/short-list.ts';
import type { NodeId } from '#model/ids.ts';
import { SET_TIE_BREAKER, type TieBreakerFact, type TieBreakerView } from '#model/tie-breaker.ts';
import { isThere } from '#services/api/task-data.ts';

// Describes the state of the tie-breaker to the user, as this machine sees it.

type PeerView = Pick<Peer, 'self' | 'state' | 'facts' | 'members' | 'consensus'>;
type Report = Omit<TieBreakerView, 'location'>;

interface Machine {
  readonly id: NodeId;
  readonly name: string;
  /** Its last report about the tie-breaker. */
  readonly fact: TieBreakerFact | undefined;
}

/** Two machines with a tie-breaker. */
interface Pair {
  readonly self: Machine;
  readonly partner: Machine;
  readonly store: { readonly id: string; readonly url: string };
}

const RECOVER = 'task-org cluster recover';

/** Why the store keeps this machine from taking over, if it does. */
function storeProblem({ name, fact }: Machine, url: string): Report | undefined {
  const failing = (problem: string, next: string): Report => ({
    state: 'failing',
    message: `the tie-breaker ${url} ${problem}, so ${name} cannot take over`,
    next,
  });
  switch (fact?.state) {
    case 'failing':
      return failing(
        `fails (${fact.error})`,
        `check the store from ${name}, or run ${SET_TIE_BREAKER} again if its credentials have changed`,
      );
    case 'missing':
      return failing(
        'is empty or not mounted',
        `mount it on ${name}; if it was emptied or restored, run ${SET_TIE_BREAKER} again`,
      );
    case 'overwrites':
      return failing('has overwritten a record', `choose another store with ${SET_TIE_BREAKER}`);
    case 'rolled-back':
      return failing('was rolled back', 'the machines repair that when both are up');
    default:
      return undefined;
  }
}

/** Reports a rollback of the store for a while after a new pairing has repaired it. */
function rollbackNotice(machines: readonly Machine[], url: string): Report | undefined {
  if (!machines.some(({ fact }) => fact?.wasRolledBack)) return undefined;
  return {
    state: 'failing',
    message: `the tie-breaker ${url} was rolled back, and has been repaired`,
    next: 'leave its folder out when you restore that server; this notice ends after 2 minutes',
  };
}

/** Why this machine has stopped, if it has. */
function stopReason({ self, partner, store }: Pair): Report | undefined {
  if (self.fact?.state === 'conflict')
    return {
      state: 'failing',
      message: `both machines have run alone, because the tie-breaker ${store.url} lost its decision; ${self.name} has stopped`,
      next: `on the machine whose data is to stay: ${RECOVER}`,
      atStake: `all that ${partner.name} has done while it ran alone`,
    };
  if (self.fact?.state === 'superseded')
    return {
      state: 'waiting',
      message: `${self.name} has stopped, because ${partner.name} has recovered the cluster without it`,
      next: `start or reconnect ${partner.name}, which ${self.name} then joins`,
      atStake: `all that ${partner.name} has done since its recovery`,
    };
  return undefined;
}

/** The partner is down or unreachable, and this machine may not continue without it. */
function reportWaiting(peer: PeerView, { self, partner, store }: Pair): Report {
  const { membership, mayVote } = peer.consensus();
  const lostAt = self.fact?.pairing === membership.pairing ? self.fact?.lostAt : undefined;
  const since = lostAt ? `since ${formatTime(lostAt, { unit: 'second' })}` : 'since they last met';
  const next = `start or reconnect ${partner.name}; if it is gone for good: ${RECOVER}`;
  const atStake = `all that ${partner.name} has done ${since}: changes of tasks, their writes to volumes, and backups`;
  const mayTakeOver = isPaired(membership) && membership.outgoing === null && self.fact?.state !== 'lost' && mayVote;
  if (!mayTakeOver) {
    const message = `${self.name} waits for ${partner.name}, which has had the only vote ${since} and may have newer data`;
    return { state: 'waiting', message, next, atStake };
  }
  const problem = storeProblem(self, store.url);
  if (problem !== undefined) return { ...problem, next: `${problem.next}; or ${next}`, atStake };
  const message = `${self.name} misses ${partner.name}, and asks the tie-breaker`;
  return { state: 'waiting', message, next: 'wait for 15 s' };
}

function reportPartnerDown(peer: PeerView, pair: Pair): Report {
  const { self, partner, store } = pair;
  const { voters, outgoing } = peer.consensus().membership;
  const hasOnlyVote = voters.length === 1 && voters[0] === self.id && outgoing === null;
  if (!hasOnlyVote) return reportWaiting(peer, pair);
  const message = `${self.name} runs alone; ${partner.name} must catch up before it can take over`;
  return storeProblem(self, store.url) ?? rollbackNotice([self], store.url) ?? { state: 'alone', message };
}

/** The names of the other machine's tasks whose data `node` should hold, but does not hold yet. */
function tasksWithoutData(state: ClusterState, node: NodeId): string[] {
  const lacking = [...state.tasks.values()].filter((task) =>
    task.slots.some((slot) => {
      const { backup, replication } = task.spec;
      if (backup === undefined || slot.state.kind !== 'assigned' || slot.state.node === node) return false;
      const data = dataLocation(state, task, slot);
      if (data.kind === 'replicated') return replication?.copies !== 1 && !data.intact.includes(node);
      return backup.history === undefined && backup.copies > 0 && !data.places?.holders.includes(node);
    }),
  );
  return state.peers.get(node)?.witness ? [] : lacking.map(({ spec }) => spec.name).sort();
}

/** Either machine could take over the vote. It also needs the data of the other's tasks. */
function reportPaired(state: ClusterState, url: string): Report {
  const withoutData = [...state.peers.values()]
    .map(({ nodeId, name }) => ({ node: name, tasks: tasksWithoutData(state, nodeId) }))
    .filter(({ tasks }) => tasks.length > 0);
  if (withoutData.length === 0)
    return { state: 'ready', message: `either machine can take over, through the tie-breaker ${url}` };
  const gaps = withoutData.map(({ node, tasks }) => `${node} cannot take over ${shortList(tasks, 1)}`);
  return { state: 'pairing', message: `${gaps.join(', and ')} until the data is copied`, withoutData };
}

function reportBothUp(peer: PeerView, { self, partner, store }: Pair): Report {
  const { parents, epochId } = peer.state().cluster ?? {};
  const wasRecovered = parents !== undefined;
  if (wasRecovered && peer.facts().get(partner.id)?.epoch?.id !== epochId)
    return {
      state: 'pairing',
      message: `${partner.name} has not joined the recovered cluster yet`,
      next: `if that lasts for a minute, run on ${partner.name}: task-org cluster rejoin --epoch ${epochId}`,
    };
  const both = [self, partner];
  const problem = storeProblem(self, store.url) ?? storeProblem(partner, store.url) ?? rollbackNotice(both, store.url);
  if (problem !== undefined) return problem;

  const { pairing = '', voters, outgoing } = peer.consensus().membership;
  const areReady = both.every(({ fact }) => fact?.pairing === pairing && fact.state === 'ready');
  if (areReady && voters.length === 2 && outgoing === null && storeOf(pairing) === store.id)
    return reportPaired(peer.state(), store.url);
  const voter = onlyVoterName(peer);
  const risk = voter === undefined ? 'a failover waits' : `the loss of ${voter} stops every task with data`;
  const next = 'this takes seconds once both machines are healthy; see task-org node ls';
  return { state: 'pairing', message: `the tie-breaker is not ready yet, so ${risk}`, next };
}

function onlyVoterName(peer: PeerView): string | undefined {
  const { voters } = peer.consensus().membership;
  return voters.length === 1 ? peerName(peer.state(), voters[0] as NodeId) : undefined;
}

export function viewTieBreaker(peer: PeerView): TieBreakerView {
  const state = peer.state();
  const store = tieBreakerOf(state);
  const location = store?.url ?? null;
  const partner = [...state.peers.keys()].find((id) => id !== peer.self);
  if (state.peers.size !== 2 || partner === undefined) {
    const message = `only two machines use a tie-breaker, and this cluster has ${state.peers.size}`;
    return { location, state: 'unused', message };
  }
  const isPartnerUp = isThere(peer)(partner);
  if (store === undefined)
    return {
      location,
      state: 'none',
      message: `two machines and no tie-breaker: the loss of ${onlyVoterName(peer) ?? 'either'} stops every task with data, on both`,
      next: `${isPartnerUp ? '' : 'when both are up: '}${SET_TIE_BREAKER} LOCATION (a folder on a NAS, sftp://… or s3://…)`,
    };
  const machine = (id: NodeId): Machine => ({ id, name: peerName(state, id), fact: peer.facts().get(id)?.tieBreaker });
  const pair = { self: machine(peer.self), partner: machine(partner), store };
  const report = stopReason(pair) ?? (isPartnerUp ? reportBothUp(peer, pair) : reportPartnerDown(peer, pair));
  return { location, ...report };
}
