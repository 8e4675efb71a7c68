import type { ReplicaFact, NodeFacts } from '#model/facts.ts';
import { formatGeneration } from '#model/generation.ts';
import type { Incarnation, NodeId } from '#model/ids.ts';
import type { FactsDelta, FactsMessage } from '#model/message-schemas.ts';
import type { HostFacts } from './types.ts';

// Facts are what a machine reports outside the log: a head (its own properties and load) and its replicas (`copies`).
// Each peer writes only its own document; the highest (incarnation, version) wins, and the incarnation rises with each
// restart. Changes travel as deltas, a peer that misses one requests the whole document, and digests repair the rest
// (Demers et al. 1987, push-pull anti-entropy).

export const replicaKey = (replica: Pick<ReplicaFact, 'taskId' | 'slot' | 'generation'>): string =>
  `${replica.taskId}.${replica.slot}.${formatGeneration(replica.generation)}`;

/** Replicas in one delta: a replica fact is at most about 600 bytes, a gossip frame 64 KiB. */
const REPLICAS_PER_DELTA = 64;

const newer = (incarnation: number, version: number, than: NodeFacts | undefined): boolean =>
  than === undefined || incarnation > than.incarnation || (incarnation === than.incarnation && version > than.version);

const sameReplica = (a: ReplicaFact, b: ReplicaFact): boolean =>
  a.state === b.state &&
  a.specVersion === b.specVersion &&
  a.health === b.health &&
  a.hasServed === b.hasServed &&
  a.startedAt === b.startedAt &&
  a.exitCode === b.exitCode &&
  a.restarts === b.restarts &&
  a.error === b.error &&
  a.cause?.kind === b.cause?.kind &&
  a.handle === b.handle &&
  a.ports.length === b.ports.length;

/** Most deltas change only the machine's own facts, not its replicas. */
function differences(
  before: readonly ReplicaFact[],
  now: readonly ReplicaFact[],
): { readonly changed: readonly ReplicaFact[]; readonly removed: readonly string[] } {
  if (before === now) return { changed: [], removed: [] };
  const old = new Map(before.map((replica) => [replicaKey(replica), replica]));
  const changed = now.filter((replica) => {
    const key = replicaKey(replica);
    const previous = old.get(key);
    old.delete(key);
    return previous === undefined || !sameReplica(previous, replica);
  });
  return { changed, removed: [...old.keys()] };
}

function changedBy(
  { changedCopies, removedCopies }: FactsDelta,
  replicas: readonly ReplicaFact[],
): readonly ReplicaFact[] {
  if (changedCopies.length === 0 && removedCopies.length === 0) return replicas;
  const removed = new Set(removedCopies);
  const changed = new Map(changedCopies.map((replica) => [replicaKey(replica), replica]));
  const after: ReplicaFact[] = [];
  for (const replica of replicas) {
    const key = replicaKey(replica);
    if (removed.has(key)) continue;
    after.push(changed.get(key) ?? replica);
    changed.delete(key);
  }
  after.push(...changed.values());
  return after;
}

export interface FactsStore {
  readonly all: ReadonlyMap<NodeId, NodeFacts>;
  own(): NodeFacts | undefined;
  /**
   * Updates this peer's head or replicas. Returns the deltas to send, in order, each fitting one gossip frame. `quiet`:
   * the head may not reach every peer, so the next delta must also apply without it.
   */
  updateOwn(change: {
    readonly head?: HostFacts;
    readonly copies?: readonly ReplicaFact[];
    readonly quiet?: boolean;
  }): readonly FactsDelta[];
  setIncarnation(incarnation: Incarnation): void;
  /** Applies a message. `changed` lists the nodes whose facts changed; `replies` go back to the sender. */
  receive(
    message: FactsMessage,
    allowed: (id: NodeId) => boolean,
  ): { readonly changed: readonly NodeId[]; readonly replies: readonly FactsMessage[] };
  digest(reply: boolean): FactsMessage;
  /** A partial digest, with this one peer's version. */
  digestOf(id: NodeId): FactsMessage;
  forget(keep: (id: NodeId) => boolean): void;
}

export function createFactsStore(self: NodeId, startIncarnation: Incarnation, firstVersion = 0): FactsStore {
  const all = new Map<NodeId, NodeFacts>();
  let incarnation = startIncarnation;
  let version = firstVersion;
  /** The last version that was sent to all peers. */
  let lastSentVersion = firstVersion;
  /** Adopted replicas can be reported before the first head. */
  let replicas: readonly ReplicaFact[] = [];

  const updateOwn: FactsStore['updateOwn'] = (change) => {
    const before = all.get(self);
    const head = change.head ?? before;
    replicas = change.copies ?? replicas;
    if (!head) return [];
    const { changed, removed } = differences(before?.copies ?? [], replicas);
    if (!change.head && changed.length === 0 && removed.length === 0) return [];
    const parts = Math.max(1, Math.ceil(Math.max(changed.length, removed.length) / REPLICAS_PER_DELTA));
    const first = version;
    const base = lastSentVersion;
    version += parts;
    if (change.quiet !== true) lastSentVersion = version;
    const facts: NodeFacts = { ...head, nodeId: self, incarnation, version, copies: replicas };
    all.set(self, facts);
    const { copies: _replicas, ...rest } = facts;
    return Array.from({ length: parts }, (_, i) => ({
      nodeId: self,
      incarnation,
      base: i === 0 ? base : first + i,
      version: first + i + 1,
      head: i === 0 && (change.head || base !== first) ? rest : null,
      changedCopies: changed.slice(i * REPLICAS_PER_DELTA, (i + 1) * REPLICAS_PER_DELTA),
      removedCopies: removed.slice(i * REPLICAS_PER_DELTA, (i + 1) * REPLICAS_PER_DELTA),
    }));
  };

  const applyDelta = (delta: FactsDelta): 'applied' | 'old' | 'gap' => {
    const known = all.get(delta.nodeId);
    if (!newer(delta.incarnation, delta.version, known)) return 'old';
    if (!known || known.incarnation !== delta.incarnation || known.version < delta.base) return 'gap';
    all.set(delta.nodeId, {
      ...(delta.head ?? known),
      nodeId: delta.nodeId,
      incarnation: delta.incarnation,
      version: delta.version,
      copies: changedBy(delta, known.copies),
    });
    return 'applied';
  };

  const receive: FactsStore['receive'] = (message, allowed) => {
    const changed: NodeId[] = [];
    const replies: FactsMessage[] = [];
    switch (message.type) {
      case 'facts-full': {
        const doc = message.facts;
        const known = all.get(doc.nodeId);
        if (doc.nodeId === self || !allowed(doc.nodeId) || !newer(doc.incarnation, doc.version, known)) break;
        // Mostly the load alone has changed. Readers rebuild their routes when `copies` is another array.
        const isSame =
          known?.incarnation === doc.incarnation && JSON.stringify(known.copies) === JSON.stringify(doc.copies);
        all.set(doc.nodeId, isSame ? { ...doc, copies: known.copies } : doc);
        changed.push(doc.nodeId);
        break;
      }
      case 'facts-delta': {
        const delta = message.delta;
        if (delta.nodeId === self || !allowed(delta.nodeId)) break;
        const outcome = applyDelta(delta);
        if (outcome === 'applied') changed.push(delta.nodeId);
        else if (outcome === 'gap') replies.push({ type: 'facts-want', nodes: [delta.nodeId] });
        break;
      }
      case 'facts-digest': {
        const theirs = new Map(message.digest.map(([id, inc, v]) => [id, [inc, v] as const]));
        for (const doc of message.partial ? message.digest.flatMap(([id]) => all.get(id) ?? []) : all.values()) {
          const remote = theirs.get(doc.nodeId);
          if (!remote || doc.incarnation > remote[0] || (doc.incarnation === remote[0] && doc.version > remote[1]))
            replies.push({ type: 'facts-full', facts: doc });
        }
        const want = message.digest
          .filter(([id, inc, v]) => id !== self && allowed(id) && newer(inc, v, all.get(id)))
          .map(([id]) => id);
        if (want.length > 0) replies.push({ type: 'facts-want', nodes: want });
        break;
      }
      case 'facts-want':
        for (const id of message.nodes) {
          const doc = all.get(id);
          if (doc) replies.push({ type: 'facts-full', facts: doc });
        }
        break;
    }
    return { changed, replies };
  };

  return {
    all,
    own: () => all.get(self),
    updateOwn,
    setIncarnation: (n) => {
      incarnation = n;
      const own = all.get(self);
      if (own) {
        version += 1;
        lastSentVersion = version;
        all.set(self, { ...own, incarnation, version });
      }
    },
    receive,
    digest: (reply) => ({
      type: 'facts-digest',
      reply,
      digest: [...all.values()].map((f) => [f.nodeId, f.incarnation, f.version] as const),
    }),
    digestOf: (id) => {
      const f = all.get(id);
      return { type: 'facts-digest', reply: false, partial: true, digest: f ? [[id, f.incarnation, f.version]] : [] };
    },
    forget: (keep) => {
      for (const id of all.keys()) if (id !== self && !keep(id)) all.delete(id);
    },
  };
}
