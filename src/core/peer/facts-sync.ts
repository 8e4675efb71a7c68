import type { ReplicaFact, EpochFact, LinksFact, NodeFacts } from '#model/facts.ts';
import type { Incarnation, MonoMs, NodeId } from '#model/ids.ts';
import type { FactsDelta, FactsMessage } from '#model/message-schemas.ts';
import type { Rng } from '#model/random.ts';
import type { MemberView } from '../membership/types.ts';
import { createFactsStore } from './facts-store.ts';
import { earlier, factsTo, type PeerContext, later } from './context.ts';
import type { HostFacts } from './types.ts';

// Decides when and how this peer's facts (the state it reports outside the log) are sent: changes at once, load at a
// rate that keeps each peer's incoming traffic independent of cluster size. In a full mesh they are sent directly (one
// packet per peer, where gossip takes several and a signature). Otherwise changes go by gossip and load only to the
// master; the other peers get it by comparing digests (lists of versions) with a neighbour.

/** Without a full mesh, new connections cause a whole digest at most this often: the answer may be all peers' facts. */
const GREETING_DIGEST_MS = 1000;
/** An agent's facts change several times as it starts, before digests have brought the first version to most peers. */
const STARTING_MS = 15_000;

export interface FactsSync {
  readonly all: ReturnType<typeof createFactsStore>['all'];
  /** When facts of a peer last arrived here. */
  heardAt(id: NodeId): MonoMs | undefined;
  setIncarnation(incarnation: Incarnation): void;
  head(head: HostFacts): void;
  /** Publishes the last head (the facts other than replicas) again, with the current epoch and links. */
  restate(): void;
  /** `isUrgent`: they are spread without waiting for further changes. */
  replicasChanged(isUrgent?: boolean): void;
  /** Sends this peer's facts and a digest over a new connection. `isInTouch`: the other peer has missed nothing. */
  greet(peer: NodeId, isInTouch: boolean): void;
  tellLeader(leader: NodeId): void;
  /** Returns the peers whose facts changed. */
  receive(from: NodeId, message: FactsMessage, canReply: boolean): readonly NodeId[];
  forget(): void;
  /** True when replicas were spread in this tick. */
  tick(): boolean;
  nextWake(): MonoMs | undefined;
}

/** Compares everything but the load. Placement depends on these fields, so a change is sent at once. */
function sameMachine(before: NodeFacts | undefined, head: HostFacts): boolean {
  if (before === undefined) return false;
  const keys = [
    'name',
    'addresses',
    'bootProbe',
    'runtimes',
    'problems',
    'faults',
    'canFence',
    'resources',
    'labels',
    'images',
    'emulates',
    'cpuVariant',
    'epoch',
    'links',
    'tieBreaker',
    'standbys',
  ] as const;
  return keys.every((key) => before[key] === head[key] || JSON.stringify(before[key]) === JSON.stringify(head[key]));
}

export function createFactsSync(
  ctx: PeerContext,
  incarnation: Incarnation,
  deps: {
    readonly allowed: (id: NodeId) => boolean;
    readonly replicas: () => readonly ReplicaFact[];
    readonly epoch: () => EpochFact | undefined;
    readonly links: () => LinksFact | undefined;
    readonly tieBreaker: () => NodeFacts['tieBreaker'];
    /** Connected peers. */
    readonly neighbours: () => readonly NodeId[];
    readonly members: () => ReadonlyMap<NodeId, MemberView>;
    readonly rng: Rng;
    readonly firstVersion: number;
  },
): FactsSync {
  const store = createFactsStore(ctx.self, incarnation, deps.firstVersion);
  const heard = new Map<NodeId, MonoMs>();
  let replicasAt: MonoMs | undefined;
  let nextHeadAt = 0;
  let hasRefuted = false;
  let startingUntil: number | undefined;
  let compareAt: MonoMs | undefined;
  /** A new connection whose whole digest had to wait, and the earliest time for the next one. */
  let compareWith: NodeId | undefined;
  let greetingDigestAt = 0;
  let machine: HostFacts | undefined;

  const isLarge = (): boolean => ctx.peerCount() > ctx.config.membership.fullMeshPeers;

  /** Whether some live member is not connected. */
  function lacksFullMesh(): boolean {
    for (const { status, connected } of deps.members().values()) if (status === 'alive' && !connected) return true;
    return false;
  }

  function spread(deltas: readonly FactsDelta[], isChange: boolean, isDirect = false): void {
    if (deltas.length === 0) return;
    const isPartial = !isDirect && lacksFullMesh();
    const leader = ctx.leader();
    const to = isPartial ? (leader === null || leader === ctx.self ? [] : [leader]) : deps.neighbours();
    for (const delta of deltas) {
      const message = { type: 'facts-delta', delta } as const;
      for (const id of to) factsTo(ctx, id, message);
      if (isPartial && isChange) ctx.emit({ type: 'publish', topic: 'members', message });
    }
  }

  /** Anti-entropy: repairs lost deltas, and spreads load where there is no full mesh. */
  function compare(): void {
    if (ctx.peerCount() === 1) {
      compareAt = undefined;
      return;
    }
    if (compareAt !== undefined && compareAt > ctx.now()) return;
    const first = compareAt === undefined;
    const every = Math.max(ctx.config.factsCompareMs, (ctx.peerCount() * ctx.config.factsPerPeerMs) / 10);
    compareAt = later(ctx, every / 2 + deps.rng.int(0, every));
    const neighbour = compareWith ?? (first ? undefined : deps.rng.pick(deps.neighbours()));
    compareWith = undefined;
    if (neighbour !== undefined) factsTo(ctx, neighbour, store.digest(false));
  }

  function lacksFacts(): boolean {
    for (const { id, status } of deps.members().values()) if (status === 'alive' && !store.all.has(id)) return true;
    return false;
  }

  function greetingDigest(peer: NodeId, isInTouch: boolean): FactsMessage {
    if (!isLarge()) return store.digest(false);
    if (!isInTouch || lacksFacts()) {
      if (ctx.now() >= greetingDigestAt) {
        greetingDigestAt = ctx.now() + GREETING_DIGEST_MS;
        return store.digest(false);
      }
      compareWith = peer;
      compareAt = earlier(compareAt, greetingDigestAt as MonoMs);
    }
    // The receiver's entry is always sent: a version that it has not reached shows that its disk was rolled back.
    return store.digestOf(peer);
  }

  /** The stored replicas of the peer that the message describes. */
  function replicasOf(message: FactsMessage): readonly ReplicaFact[] | undefined {
    if (message.type === 'facts-full') return store.all.get(message.facts.nodeId)?.copies;
    return message.type === 'facts-delta' ? store.all.get(message.delta.nodeId)?.copies : undefined;
  }

  const tellLeader = (leader: NodeId): void => {
    const own = store.own();
    if (own && leader !== ctx.self) factsTo(ctx, leader, { type: 'facts-full', facts: own });
  };

  const publishHead = (hostFacts: HostFacts): void => {
    machine = hostFacts;
    const epoch = deps.epoch();
    const links = deps.links();
    const tieBreaker = deps.tieBreaker();
    const head = { ...hostFacts, ...(epoch && { epoch }), ...(links && { links }), ...(tieBreaker && { tieBreaker }) };
    // The store changes only when a delta is sent: a peer that misses a version has to fetch all of these facts.
    const isFirst = store.own() === undefined;
    const isChange = hasRefuted || !sameMachine(store.own(), head);
    if (!isChange && ctx.now() < nextHeadAt) return;
    startingUntil ??= ctx.now() + STARTING_MS;
    // No peer can apply a delta of an incarnation that it does not know, so gossip would cost all and inform none.
    const isForNeighbours = isChange && isLarge() && (hasRefuted || ctx.now() < startingUntil);
    hasRefuted = false;
    nextHeadAt = ctx.now() + Math.max(ctx.config.factsHeadMs, ctx.peerCount() * ctx.config.factsPerPeerMs);
    const deltas = store.updateOwn({ head, quiet: !isChange || (isForNeighbours && !isFirst) });
    spread(deltas, isChange, isForNeighbours);
    // Replicas that this agent found running enter the facts only now, and their backups start from this notice.
    if (isFirst && store.own()?.copies.length) ctx.emit({ type: 'notify', notice: { type: 'replicas-changed' } });
  };

  return {
    all: store.all,
    heardAt: (id) => heard.get(id),
    setIncarnation: (n) => {
      store.setIncarnation(n);
      hasRefuted = true;
    },
    head: publishHead,
    restate: () => {
      if (machine !== undefined) publishHead(machine);
    },
    replicasChanged: (isUrgent) => {
      replicasAt = earlier(replicasAt, later(ctx, isUrgent ? 0 : ctx.config.factsDebounceMs));
    },
    greet: (peer, isInTouch) => {
      tellLeader(peer);
      factsTo(ctx, peer, greetingDigest(peer, isInTouch));
    },
    tellLeader,
    receive: (from, message, canReply) => {
      const before = replicasOf(message);
      const { changed, replies } = store.receive(message, deps.allowed);
      for (const reply of canReply ? replies : []) factsTo(ctx, from, reply);
      for (const id of changed) heard.set(id, ctx.now());
      if (replicasOf(message) !== before) ctx.emit({ type: 'notify', notice: { type: 'remote-replicas-changed' } });
      return changed;
    },
    forget: () => {
      store.forget(deps.allowed);
      for (const id of heard.keys()) if (!deps.allowed(id)) heard.delete(id);
    },
    tick: () => {
      compare();
      if (replicasAt === undefined || replicasAt > ctx.now()) return false;
      replicasAt = undefined;
      const deltas = store.updateOwn({ copies: deps.replicas() });
      spread(deltas, true);
      if (deltas.length > 0) ctx.emit({ type: 'notify', notice: { type: 'replicas-changed' } });
      return deltas.length > 0;
    },
    nextWake: () => earlier(replicasAt, compareAt),
  };
}
