import { type TSchema, Type } from 'typebox';
import { decodeCbor, encodeCbor } from './cbor.ts';
import { type Command, COMMAND_SCHEMAS } from './commands.ts';
import { FactsHeadSchema, NodeFactsSchema, ReplicaFactSchema } from './facts.ts';
import { LIMITS } from './limits.ts';
import {
  Bytes,
  type Checked,
  checker,
  checkerByType,
  Closed,
  OptionalEpochId,
  GenerationSchema,
  IncarnationSchema,
  IndexSchema,
  NodeIdSchema,
  Null,
  Reason,
  SlotNumber,
  Str,
  TaskIdSchema,
  TermSchema,
  Whole,
} from './record-schemas.ts';
import { SubmissionSchema } from './records.ts';
import { describeValue } from './schema-check.ts';
import type { UnionOf, TypeOf } from './schema-type.ts';
import { type Channel, type Topic, WIRE_VERSION } from './wire.ts';
import { TieBreakerId } from './tie-breaker.ts';

// Messages between peers as bytes: dag-cbor of [wire version, message]. Everything a peer receives is checked here, once,
// against a compiled schema; what does not fit is a value with a reason, never an exception.

const LEASES = 8192;
/** Removed replicas named in one delta. */
const REMOVED = LIMITS.tasks;

const define = <const T extends string, P extends Record<string, TSchema>>(type: T, fields: P) =>
  Closed({ type: Type.Literal(type), ...fields });
const Literals = <const T extends readonly string[]>(values: T) =>
  Type.Unsafe<T[number]>({ anyOf: values.map((v) => ({ const: v })) } as TSchema);
const list = <T extends TSchema>(item: T, maxItems: number) => Type.Array(item, { maxItems });

// ---- membership ------------------------------------------------------------------------------------------------------

export const MemberUpdateSchema = Closed({
  id: NodeIdSchema,
  status: Literals(['alive', 'suspect', 'agent-down', 'dead', 'left']),
  incarnation: IncarnationSchema,
  accusers: list(NodeIdSchema, LIMITS.peers),
});
// Push-pull carries the whole list; the others a few.
const updates = { updates: list(MemberUpdateSchema, LIMITS.peers) } as const;
const probe = { seq: Whole(), incarnation: IncarnationSchema, ...updates } as const;
export const MEMBERSHIP_MESSAGES = {
  ping: define('ping', probe),
  ack: define('ack', probe),
  'ping-req': define('ping-req', { seq: Whole(), target: NodeIdSchema }),
  /** Answer to ping-req: what the helper's own probe of agent and boot found. */
  'ping-req-ack': define('ping-req-ack', {
    seq: Whole(),
    target: NodeIdSchema,
    agent: Type.Boolean(),
    boot: Type.Boolean(),
  }),
  updates: define('updates', updates),
  /** Anti-entropy when two peers meet; `reply` asks for the other's list. */
  'push-pull': define('push-pull', { reply: Type.Boolean(), ...updates }),
};

// ---- consensus -------------------------------------------------------------------------------------------------------

const Voters = list(NodeIdSchema, 64);
export const MembershipSchema = Closed({
  voters: Voters,
  outgoing: Null(Voters),
  /** Two voters have a tie-breaker, or one has taken over through it (core/tie-breaker). Since version 12. */
  pairing: Type.Optional(TieBreakerId),
});
export const LogEntrySchema = Closed({
  index: IndexSchema,
  term: TermSchema,
  payload: Type.Union([
    Closed({ kind: Type.Literal('command'), bytes: Bytes }),
    Closed({ kind: Type.Literal('noop') }),
    Closed({ kind: Type.Literal('membership'), membership: MembershipSchema }),
  ]),
});
const entries = { entries: list(LogEntrySchema, LIMITS.appendEntries) } as const;
/** Consensus messages carry the epoch of a recovered cluster: logs of different epochs never mix. */
const raft = <const T extends string, P extends Record<string, TSchema>>(type: T, fields: P) =>
  define(type, { ...fields, epoch: OptionalEpochId });
export const RAFT_MESSAGES = {
  'vote-request': raft('vote-request', {
    term: TermSchema,
    preVote: Type.Boolean(),
    transfer: Type.Boolean(),
    lastIndex: IndexSchema,
    lastTerm: TermSchema,
    rank: Type.Number(),
  }),
  'vote-reply': raft('vote-reply', {
    term: TermSchema,
    preVote: Type.Boolean(),
    granted: Type.Boolean(),
    /** With a vote: for how long this peer has answered no leader, nor led. Not said: no time at all. */
    quietMs: Type.Optional(Whole()),
  }),
  append: raft('append', {
    term: TermSchema,
    prevIndex: IndexSchema,
    prevTerm: TermSchema,
    ...entries,
    commit: IndexSchema,
    round: Whole(),
    learner: Type.Boolean(),
    /** The receiver has lost entries that it acknowledged to this leader. */
    rolledBack: Type.Optional(Type.Boolean()),
  }),
  'append-reply': raft('append-reply', {
    term: TermSchema,
    ok: Type.Boolean(),
    /** If `ok`, the last durable match; otherwise the follower's hint of where to try. */
    index: IndexSchema,
    hintTerm: TermSchema,
    round: Whole(),
    applied: IndexSchema,
    mayVote: Type.Boolean(),
  }),
  /** The follower's log is behind the leader's first entry: fetch a snapshot (over the bulk channel), then say so. */
  'snapshot-offer': raft('snapshot-offer', {
    term: TermSchema,
    index: IndexSchema,
    lastTerm: TermSchema,
    membership: MembershipSchema,
  }),
  'timeout-now': raft('timeout-now', { term: TermSchema }),
  /** A follower asks the leader for a read index. */
  'read-request': raft('read-request', { id: Whole() }),
  'read-reply': raft('read-reply', { id: Whole(), index: IndexSchema, ok: Type.Boolean() }),
};
const CommittedEntriesSchema = Closed({
  prevIndex: IndexSchema,
  prevTerm: TermSchema,
  ...entries,
  commit: IndexSchema,
  epoch: OptionalEpochId,
});
export type CommittedEntries = TypeOf<typeof CommittedEntriesSchema>;

// ---- leases ----------------------------------------------------------------------------------------------------------

const REPLICA = { taskId: TaskIdSchema, slot: SlotNumber, generation: GenerationSchema };
const Leases = list(Closed(REPLICA), LEASES);
const ShortLeases = list(Closed({ ...REPLICA, leaseMs: Whole(1) }), LEASES);
export const LEASE_MESSAGES = {
  /** Holder -> master, one for all its exclusive slots. `seq` rises; the holder remembers the send time of each. */
  'lease-renew': define('lease-renew', {
    seq: Whole(),
    leases: Leases,
    /** Replicas the holder proves dead (boot reaped them): the master need not wait for their lease. */
    released: Leases,
    /** All of it was granted before and lasts for a while yet: the answer may come with the master's next heartbeat. */
    patient: Type.Optional(Type.Literal(true)),
  }),
  /**
   * Master -> holder. `acked` are renewed as of the send time of `seq`; `refused` must stop now.
   * `short` are renewed like `acked`, but for their own length; since version 9.
   */
  'lease-ack': define('lease-ack', { seq: Whole(), acked: Leases, refused: Leases, short: Type.Optional(ShortLeases) }),
};

// ---- facts -----------------------------------------------------------------------------------------------------------

/** A part of a peer's facts that changed. Applies on top of `base`; a receiver at another version asks for all. */
const Delta = Closed({
  nodeId: NodeIdSchema,
  incarnation: IncarnationSchema,
  base: Whole(),
  version: Whole(),
  /** Everything but `copies`; null = unchanged. */
  head: Null(FactsHeadSchema),
  /** Replicas, like `copies` in the facts. */
  changedCopies: list(ReplicaFactSchema, LIMITS.tasks),
  /** Keys `TASKID.SLOT.GENERATION` of replicas gone. */
  removedCopies: list(Str(512), REMOVED),
});
export type FactsDelta = TypeOf<typeof Delta>;
const FACTS = {
  'facts-full': define('facts-full', { facts: NodeFactsSchema }),
  'facts-delta': define('facts-delta', { delta: Delta }),
  /** Anti-entropy: the versions I hold; answer with what is newer, and ask for what I have newer. */
  'facts-digest': define('facts-digest', {
    digest: list(Type.Tuple([NodeIdSchema, IncarnationSchema, Whole()]), LIMITS.peers),
    reply: Type.Boolean(),
    /** It says nothing of the peers that it leaves out. Since version 9. */
    partial: Type.Optional(Type.Literal(true)),
  }),
  'facts-want': define('facts-want', { nodes: list(NodeIdSchema, LIMITS.peers) }),
};

// ---- control ---------------------------------------------------------------------------------------------------------

/** Commands as they stand in the log, without its version. */
const CommandMessage = Type.Unsafe<Command>(
  Type.Union(
    Object.values(COMMAND_SCHEMAS).map(({ properties: { v: _v, ...fields } }) =>
      Closed(fields as unknown as Record<string, TSchema>),
    ),
  ),
);
const ApplyResult = Type.Union([
  Closed({ ok: Type.Literal(true) }),
  Closed({
    ok: Type.Literal(false),
    code: Literals(['name_in_use', 'not_found', 'stale', 'already_exists', 'refused', 'limit']),
    reason: Reason,
  }),
]);
/** A replica of a slot under a provisional generation. */
const ProvisionalKey = Closed(REPLICA);
export type ProvisionalKey = TypeOf<typeof ProvisionalKey>;
const CONTROL = {
  /** While no majority is in reach: how fit the sender is to be caretaker of its side (Bully: newest log, then rank). */
  'caretaker-bid': define('caretaker-bid', { term: TermSchema, index: IndexSchema, rank: Type.Number() }),
  /** The caretaker to one machine of its side: replicas to run, and replicas that lost against another of their slot. */
  'caretaker-orders': define('caretaker-orders', {
    starts: list(Closed({ ...REPLICA, reason: Reason }), LIMITS.caretakerOrders),
    drops: list(ProvisionalKey, LIMITS.caretakerOrders),
  }),
  /** A submission handed directly (besides the topic); answered by `submission-verdict` once settled. */
  submission: define('submission', { submission: SubmissionSchema }),
  'submission-verdict': define('submission-verdict', {
    id: TaskIdSchema,
    verdict: Literals(['accepted', 'refused', 'busy']),
    index: IndexSchema,
    reason: Reason,
  }),
  /** Commands forwarded to the master, answered one by one; `requestId` is the sender's. */
  propose: define('propose', { requestId: Whole(), command: CommandMessage }),
  'propose-result': define('propose-result', {
    requestId: Whole(),
    ok: Type.Boolean(),
    index: IndexSchema,
    result: Null(ApplyResult),
    reason: Reason,
  }),
};

// ---- what goes where -------------------------------------------------------------------------------------------------

const CHANNELS = {
  membership: MEMBERSHIP_MESSAGES,
  raft: RAFT_MESSAGES,
  lease: LEASE_MESSAGES,
  facts: FACTS,
  control: CONTROL,
} as const satisfies Record<Channel, Record<string, TSchema>>;
export type ChannelMessage = {
  [C in Channel]: { readonly channel: C; readonly message: UnionOf<(typeof CHANNELS)[C]> };
}[Channel];
export type FactsMessage = UnionOf<typeof FACTS>;
export type ControlMessage = UnionOf<typeof CONTROL>;

const MEMBERS = { updates: MEMBERSHIP_MESSAGES.updates, 'facts-delta': FACTS['facts-delta'] };
export type GossipMessage =
  | { readonly topic: 'tasks'; readonly message: TypeOf<typeof SubmissionSchema> }
  | { readonly topic: 'members'; readonly message: UnionOf<typeof MEMBERS> }
  | { readonly topic: 'log'; readonly message: TypeOf<typeof CommittedEntriesSchema> };

/** Every message by `CHANNEL/TYPE` or `gossip/TOPIC`, to be frozen at a release. The `members` topic reuses channel messages. */
export const MESSAGE_SCHEMAS: Readonly<Record<string, TSchema>> = Object.fromEntries([
  ...Object.entries(CHANNELS).flatMap(([channel, schemas]) =>
    Object.entries(schemas).map(([type, schema]) => [`${channel}/${type}`, schema]),
  ),
  ['gossip/tasks', SubmissionSchema],
  ['gossip/log', CommittedEntriesSchema],
]);

type Check = (value: unknown, sizeBytes: number) => Checked<unknown>;
const byType = (schemas: Record<string, TSchema>): Check => checkerByType(schemas, 'message');
const channelChecks: Readonly<Record<Channel, Check>> = {
  membership: byType(MEMBERSHIP_MESSAGES),
  raft: byType(RAFT_MESSAGES),
  lease: byType(LEASE_MESSAGES),
  facts: byType(FACTS),
  control: byType(CONTROL),
};
const topicChecks: Readonly<Record<Topic, Check>> = {
  tasks: checker(SubmissionSchema),
  members: byType(MEMBERS),
  log: checker(CommittedEntriesSchema),
};

/** The channel is not in the bytes: the transport carries it. */
export function encodeMessage(_channel: Channel, message: object): Uint8Array {
  return encodeCbor([WIRE_VERSION, message]);
}

/** Never throws; bytes over LIMITS.rpcFrameBytes are refused unread. */
export function decodeMessage(channel: Channel, bytes: Uint8Array): Checked<ChannelMessage> {
  const checked = open(bytes, channelChecks[channel]);
  return checked.ok ? { ok: true, value: { channel, message: checked.value } as ChannelMessage } : checked;
}

export function encodeGossip(gossip: { readonly topic: Topic; readonly message: object }): Uint8Array {
  return encodeCbor([WIRE_VERSION, gossip.message]);
}

/**
 * Never throws. The transport holds gossip to LIMITS.gossipFrameBytes; here the limit is that of a frame, since a range of
 * the log is answered in the same form.
 */
export function decodeGossip(topic: Topic, bytes: Uint8Array): Checked<GossipMessage> {
  const checked = open(bytes, topicChecks[topic]);
  return checked.ok ? { ok: true, value: { topic, message: checked.value } as GossipMessage } : checked;
}

function open(bytes: Uint8Array, check: Check): Checked<unknown> {
  const decoded = decodeCbor(bytes, LIMITS.rpcFrameBytes);
  if (!decoded.ok) return decoded;
  if (!Array.isArray(decoded.value) || decoded.value.length !== 2)
    return { ok: false, error: 'is not [version, message]' };
  const [version, message] = decoded.value as [unknown, unknown];
  return version === WIRE_VERSION
    ? check(message, bytes.length)
    : { ok: false, error: `wire version ${describeValue(version)}, this peer speaks ${WIRE_VERSION}` };
}
