import { type Static, Type } from 'typebox';
import { Closed, NodeIdSchema, Null, Str, WallSchema, Whole } from '#model/record-schemas.ts';
import { TaskSpec } from '#model/task-spec.ts';
import { shippedSeeds } from '#features/data/project-volumes/model.ts';

export { handlersWithFiles } from './model/files.ts';

// Chains as they are stored: units resolved, defaults filled in, handlers in topological order.

export const CHAIN_LIMITS = {
  chains: 256,
  sessionsPerChain: 16,
  handlers: 16,
  variants: 8,
  parameters: 32,
  /** The values of one session, as JSON. */
  valueBytes: 8 * 1024,
  nodeTypes: 16,
  replicas: 64,
  concurrency: 256,
  queue: 4096,
  packetBytes: 16 * 1024 * 1024,
  /** One definition as JSON. It must fit a command together with a plan. */
  specBytes: 40 * 1024,
  /** Measured links of one machine. */
  links: 16,
  timeoutMs: 3_600_000,
} as const;

export const DEFAULT_SESSION = 'main';
/** The key in `time` for node types that are not listed. */
export const ANY_NODE_TYPE = 'default';
/** The machine label that names its node type. */
export const NODE_TYPE_LABEL = 'type';
/** Marks a handler's task with the name of its chain. */
export { CHAIN_LABEL } from '#model/chain-label.ts';

// Chain, session and handler together must leave room in a task's name, and so contain no dot.
const Name = (length: number) =>
  Type.String({
    pattern: `^[a-zA-Z0-9][a-zA-Z0-9_-]{0,${length - 1}}$`,
    expected: `a name of 1 to ${length} letters, digits, _ and -, the first a letter or digit`,
  });
export const ChainName = Name(32);
export const SessionName = Name(8);
export const HandlerName = Name(16);
export const VariantName = Name(32);

const Amount = Type.Number({ minimum: 0 });
const Time = Closed({ nodeType: Str(64), ms: Amount });

export const Variant = Closed({
  name: VariantName,
  accuracy: Type.Number({ minimum: 0, maximum: 1 }),
  /** Declared processing times. Empty: not declared, and it runs on every node type. */
  times: Type.Array(Time, { maxItems: CHAIN_LIMITS.nodeTypes }),
  outputBytes: Whole(),
  port: Whole(1, 65535),
  path: Str(1024),
  concurrency: Whole(1, CHAIN_LIMITS.concurrency),
  /** The template of its tasks, which get their own name, machine and replica count. */
  task: TaskSpec,
});
export type Variant = Static<typeof Variant>;

export const Handler = Closed({
  name: HandlerName,
  /** Empty: it receives the chain's input. */
  after: Type.Array(HandlerName, { maxItems: CHAIN_LIMITS.handlers }),
  /** It produces the packets, and is the only handler without `after`. */
  isSource: Type.Optional(Type.Literal(true)),
  variants: Type.Array(Variant, { minItems: 1, maxItems: CHAIN_LIMITS.variants }),
  maxReplicas: Whole(1, CHAIN_LIMITS.replicas),
  pin: Closed({
    variant: Type.Optional(VariantName),
    node: Type.Optional(Str(128)),
    replicas: Type.Optional(Whole(1, CHAIN_LIMITS.replicas)),
  }),
});
export type Handler = Static<typeof Handler>;

/** The handlers whose outputs are the result. */
export const lastHandlers = (handlers: readonly Handler[]): Handler[] =>
  handlers.filter(({ name }) => !handlers.some(({ after }) => after.includes(name)));

export const SessionValues = Type.Record(Str(64), Str(4096));
export type SessionValues = Static<typeof SessionValues>;

export const ChainSpec = Closed({
  name: ChainName,
  /** Packets per second. */
  rate: Amount,
  /** 0: no bound. */
  latencyMs: Whole(),
  delivery: Type.Enum(['retry', 'drop']),
  queue: Whole(1, CHAIN_LIMITS.queue),
  maxPacketBytes: Whole(1, CHAIN_LIMITS.packetBytes),
  /** How long a packet may be under way. */
  timeoutMs: Whole(1, CHAIN_LIMITS.timeoutMs),
  startTimeoutMs: Whole(1, CHAIN_LIMITS.timeoutMs),
  replanAfterMs: Whole(1, CHAIN_LIMITS.timeoutMs),
  port: Type.Optional(Whole(1, 65535)),
  source: Type.Optional(Str(128)),
  /** Each with its default, or null if it is required. */
  parameters: Type.Optional(Type.Record(Str(64), Null(Str(4096)))),
  /** It has several last handlers. */
  joinsResults: Type.Optional(Type.Literal(true)),
  /** Each comes after its inputs. */
  handlers: Type.Array(Handler, { minItems: 1, maxItems: CHAIN_LIMITS.handlers }),
});
export type ChainSpec = Static<typeof ChainSpec>;

export const seedsOfChain = ({ handlers }: ChainSpec): string[] =>
  shippedSeeds(handlers.flatMap(({ variants }) => variants.map(({ task }) => task)));

export const Measurement = Closed({
  handler: HandlerName,
  variant: VariantName,
  /** Of the variant that was measured; see `variantDigest`. */
  digest: Whole(),
  nodeType: Str(64),
  ms: Amount,
  inputBytes: Whole(),
  outputBytes: Whole(),
});
export type Measurement = Static<typeof Measurement>;
export const Measurements = Type.Array(Measurement, {
  maxItems: CHAIN_LIMITS.handlers * CHAIN_LIMITS.variants * CHAIN_LIMITS.nodeTypes,
});

export const ChainRecord = Closed({
  spec: ChainSpec,
  revision: Whole(1),
  updatedAt: WallSchema,
  measured: Measurements,
});
export type ChainRecord = Static<typeof ChainRecord>;

export const Links = Type.Array(Closed({ to: NodeIdSchema, rttMs: Amount, bytesPerMs: Amount }), {
  maxItems: CHAIN_LIMITS.links,
});
export type Links = Static<typeof Links>;

const CHOICE = {
  handler: HandlerName,
  variant: VariantName,
  node: NodeIdSchema,
  replicas: Whole(1, CHAIN_LIMITS.replicas),
};
/** What the allocator chose for one handler, with its estimates. */
export const Choice = Closed({
  ...CHOICE,
  accuracy: Amount,
  timeMs: Amount,
  timeSource: Type.Enum(['measured', 'declared', 'unknown']),
  /** Transfer time of the input that arrives last. */
  linkMs: Amount,
});
export type Choice = Static<typeof Choice>;

export const Plan = Closed({
  /** One per handler, in their order. */
  choices: Type.Array(Choice, { maxItems: CHAIN_LIMITS.handlers }),
  accuracy: Amount,
  latencyMs: Amount,
  /** False: the nearest to the bounds that the machines allow. */
  meetsBounds: Type.Boolean(),
  explanation: Type.Array(Str(400), { maxItems: 32 }),
  /** Of the chain that it was made for. */
  revision: Whole(),
});
export type Plan = Static<typeof Plan>;

/** A choice that has a task. */
export const Stage = Closed({
  ...CHOICE,
  task: Str(63),
  digest: Whole(),
  port: Variant.properties.port,
  path: Variant.properties.path,
  concurrency: Variant.properties.concurrency,
  /** All its replicas have been ready at least once. */
  started: Type.Boolean(),
  /** Of a source: why it gives no packets, or why they do not complete. */
  problem: Type.Optional(Str(1024)),
  /** Of a source: when the present agent began to read it. */
  reader: Type.Optional(Whole()),
});
export type Stage = Static<typeof Stage>;
const Stages = Type.Array(Stage, { maxItems: CHAIN_LIMITS.handlers });

/** A variant whose replicas did not become ready. */
export const StartFailure = Closed({ handler: HandlerName, variant: VariantName });
export type StartFailure = Static<typeof StartFailure>;

export const SessionState = Type.Enum(['initialized', 'starting', 'running', 'stopped', 'failed']);
export type SessionState = Static<typeof SessionState>;

export const SessionRecord = Closed({
  chain: ChainName,
  name: SessionName,
  state: SessionState,
  /** Why it is in that state, or the reason for the latest plan. */
  message: Str(1024),
  /** Set if that is the reason in `message`. A stored session may lack it, so read it with `startFailureOf`. */
  startFailure: Type.Optional(StartFailure),
  /** The log index of the last change. A decision about an older version is refused. */
  version: Whole(),
  updatedAt: WallSchema,
  plan: Type.Optional(Plan),
  stages: Stages,
  /** Stages of an earlier plan. They serve until their successors are ready. */
  previous: Stages,
  /** The master's worker thread is to search further than the controller may. */
  needsSearch: Type.Boolean(),
  /** `message` says why the plan cannot be repaired. */
  isUnrepaired: Type.Optional(Type.Literal(true)),
  /** Of a profiling session: it keeps its plan, and is deleted at this time at the latest. */
  expiresAt: Type.Optional(WallSchema),
  /** The values that it was given. */
  parameters: Type.Optional(SessionValues),
  /** How often an agent has begun to read its source. */
  readers: Type.Optional(Whole()),
  /** It was stopped by the end of its source's stream. */
  hasEnded: Type.Optional(Type.Literal(true)),
});
export type SessionRecord = Static<typeof SessionRecord>;

export const isActive = ({ state }: SessionRecord): boolean => state === 'starting' || state === 'running';

/** `camera` for the default session, else `camera/night`. */
export const sessionLabel = ({ chain, name }: Pick<SessionRecord, 'chain' | 'name'>): string =>
  name === DEFAULT_SESSION ? chain : `${chain}/${name}`;
