import { type Static, Type } from 'typebox';
import { defineRecord } from '#core/state/descriptors.ts';
import { Bytes, Closed, Null, Str, Whole } from '#model/record-schemas.ts';
import { SEED_PATTERN, TaskSpec } from '#model/task-spec.ts';
import { ChainSpec, seedsOfChain } from '#features/compute/chains/model.ts';
import { ShippedSeed, shippedSeeds } from '#features/data/project-volumes/model.ts';
import { Constraints, InstanceName, Name } from './documents.ts';
import { STRATEGY_LIMITS as LIMITS } from './limits.ts';

export const OneOf = <const T extends readonly string[]>(...values: T) =>
  Type.Unsafe<T[number]>(Type.Union(values.map((value) => Type.Literal(value))));

const Port = Whole(1, 65535);
const Seed = Type.String({ pattern: SEED_PATTERN });
export const EntityName = Str(128);
export const Line = Str(LIMITS.evidenceLength);
export const Evidence = Type.Array(Line, { maxItems: LIMITS.evidenceLines });
export const Phase = OneOf('deploy', 'serve');
export type Phase = Static<typeof Phase>;

export const Architecture = Closed({
  name: Name,
  description: Str(200),
  kind: OneOf('tasks', 'stack', 'chain'),
  parameters: Type.Array(Str(64), { maxItems: LIMITS.parameters }),
  /** The document as JSON, encrypted because it may hold passwords. */
  sealed: Bytes,
  /** The shipped files that the document names. */
  seeds: Type.Optional(Type.Array(ShippedSeed, { maxItems: 256 })),
});
export type Architecture = Static<typeof Architecture>;

/** The files of each phase are a seed of the mounts feature. */
export const DataSet = Closed({
  architecture: Name,
  name: Name,
  deploy: Type.Optional(Seed),
  serve: Type.Optional(Seed),
});
export type DataSet = Static<typeof DataSet>;

/** An HTTP GET to a replica, or a command in it. `field` selects a part of a JSON answer. Port 0: a handler's own. */
const Check = Type.Union([
  Closed({ port: Whole(0, 65535), path: Str(1024), field: Str(128) }),
  Closed({ command: Type.Array(Str(4096), { minItems: 1, maxItems: 256 }), field: Str(128) }),
]);
export type Check = Static<typeof Check>;

const Reference = Closed({
  instance: InstanceName,
  entity: EntityName,
  /** Null: the entity's output. */
  port: Null(Port),
  /** It lists every replica, by DNS name or by relay port, and does not wait for them. */
  replicas: Type.Optional(OneOf('dns', 'relay')),
});
export type Reference = Static<typeof Reference>;

const Entity = Closed({
  name: EntityName,
  phase: Phase,
  spec: TaskSpec,
  storageBytes: Whole(),
  dataPath: Null(Str(256)),
  /** What it sees there in place of the whole data set. */
  dataPart: Type.Optional(Str(256)),
  /** Values that are known only at run time. The spec has a placeholder for each. */
  references: Type.Array(Reference, { maxItems: LIMITS.referencesPerEntity }),
  /** `stdout`: its last line, once the entity has completed. */
  output: Null(Type.Union([Type.Literal('stdout'), Check])),
});
export type Entity = Static<typeof Entity>;

/** Whether one of these references makes its entity start after that one, and stop before it. */
export const waitsFor = (references: readonly Reference[], instance: string, entity: string): boolean =>
  references.some((one) => one.instance === instance && one.entity === entity && one.replicas === undefined);

const Probe = Closed({
  entity: EntityName,
  check: Check,
  intervalMs: Whole(1),
  timeoutMs: Whole(1),
  window: Whole(1, 100),
  errorRate: Type.Number(),
  latencyMs: Null(Whole()),
  min: Null(Type.Number()),
  max: Null(Type.Number()),
});
export type Probe = Static<typeof Probe>;

/** An architecture with its parameters filled in. It does not change while its instance is deployed. */
export const Configuration = Closed({
  name: InstanceName,
  architecture: Name,
  entities: Type.Array(Entity, { maxItems: 2 * LIMITS.entities }),
  /** A chain has no entities. It has the instance's name, and the chains feature makes its tasks. */
  chain: Null(Closed({ spec: ChainSpec, storageBytes: Whole(), dataPath: Null(Str(256)) })),
  endpoint: Null(Closed({ entity: EntityName, port: Port })),
  probes: Type.Array(Probe, { maxItems: LIMITS.probes }),
});
export type Configuration = Static<typeof Configuration>;

/** The verdict of one probe on one start of one replica. */
export const Report = Closed({
  probe: Whole(0, LIMITS.probes),
  slot: Whole(0, LIMITS.probedReplicas),
  start: Str(256),
  ok: Type.Boolean(),
  text: Line,
});
export type Report = Static<typeof Report>;

export const Values = Type.Record(Str(256), Str(2 * LIMITS.outputBytes));
export const InstanceState = OneOf('configured', 'associated', 'deployed', 'serving', 'undeploying', 'undeployed');

const Instance = Closed({
  name: InstanceName,
  strategy: Null(Name),
  state: InstanceState,
  /** Log index of its last deployment. */
  deployment: Whole(),
  constraints: Constraints,
  data: Null(Name),
  /** While undeploying: how long its tasks keep running for open requests. */
  drainMs: Whole(),
  /** What its references resolve to, by `referenceKey`. */
  values: Values,
  /** By entity, encrypted. */
  outputs: Values,
  /** By entity: why its output could not be read. */
  outputErrors: Values,
  reports: Type.Array(Report),
});
export type Instance = Static<typeof Instance>;

export const Member = Closed({ name: Name, instance: InstanceName, data: Null(Name) });
export type Member = Static<typeof Member>;

export const StrategyDefinition = Closed({
  name: Name,
  port: Port,
  protocol: OneOf('http', 'tcp'),
  /** The main architecture, then its replacements in order. */
  alternatives: Type.Array(Member, { minItems: 1, maxItems: LIMITS.replacements + 1 }),
  auxiliaries: Type.Array(Member, { maxItems: LIMITS.auxiliaries }),
  watch: Closed({
    graceMs: Whole(),
    settleMs: Whole(),
    drainMs: Whole(),
    startTimeoutMs: Whole(),
    backoffMs: Whole(),
    backoffCapMs: Whole(),
  }),
});
export type StrategyDefinition = Static<typeof StrategyDefinition>;

export const WatcherEvent = OneOf('start', 'needs-replacement', 'main-ready', 'replacement-ready');
export type WatcherEvent = Static<typeof WatcherEvent>;

/** `from` and `to` are instances. */
const Switch = Closed({
  event: WatcherEvent,
  from: Null(InstanceName),
  to: InstanceName,
  /** The two do not fit together. */
  stopFirst: Type.Boolean(),
  at: Whole(),
  evidence: Evidence,
});

export const HistoryEntry = Closed({
  at: Whole(),
  /** The master's name. */
  by: Str(128),
  event: WatcherEvent,
  outcome: OneOf('switched', 'abandoned', 'kept', 'recovered'),
  from: Null(InstanceName),
  to: Null(InstanceName),
  /** Since the event was raised, by the masters' clocks. */
  tookMs: Whole(),
  evidence: Evidence,
});
export type HistoryEntry = Static<typeof HistoryEntry>;

export const StrategyState = OneOf('defined', 'started', 'serving', 'stopping');

const Strategy = Closed({
  ...StrategyDefinition.properties,
  state: StrategyState,
  /** Log index of its last change. A step that was decided on another revision is refused. */
  revision: Whole(),
  /** The instance behind the stable name. */
  active: Null(InstanceName),
  switching: Null(Switch),
  /** It needs a replacement, and none can run. */
  holding: Type.Boolean(),
  /** Recent failures by instance. */
  failures: Type.Record(Str(64), Closed({ count: Whole(1), at: Whole() })),
  history: Type.Array(HistoryEntry, { maxItems: LIMITS.history }),
});
export type Strategy = Static<typeof Strategy>;

export const architectures = defineRecord({ prefix: 'architecture', schema: Architecture, exportedSince: 8 });
/** By `ARCHITECTURE.NAME`. */
export const dataSets = defineRecord({ prefix: 'architecture-data', schema: DataSet, exportedSince: 8 });
export const configurations = defineRecord({
  prefix: 'architecture-configuration',
  schema: Configuration,
  exportedSince: 8,
});
export const instances = defineRecord({ prefix: 'architecture-instance', schema: Instance, exportedSince: 8 });
export const strategies = defineRecord({ prefix: 'strategy', schema: Strategy, exportedSince: 8 });

/** What needs files or disk space: each entity, or the chain as a whole. */
export const consumersOf = ({
  entities,
  chain,
}: Configuration): Pick<Entity, 'name' | 'phase' | 'dataPath' | 'storageBytes'>[] =>
  chain === null ? entities : [{ ...chain, name: WHOLE_CHAIN, phase: 'deploy' }];
export const WHOLE_CHAIN = 'chain';

export const seedsOf = ({ entities, chain }: Configuration): string[] =>
  chain === null ? shippedSeeds(entities.map(({ spec }) => spec)) : seedsOfChain(chain.spec);

export const isUp = ({ state }: Instance): boolean => state === 'deployed' || state === 'serving';
export const hasTasks = (instance: Instance): boolean => isUp(instance) || instance.state === 'undeploying';
export const isRunning = ({ state }: Strategy): boolean => state === 'started' || state === 'serving';
export const membersOf = ({ alternatives, auxiliaries }: StrategyDefinition): Member[] => [
  ...alternatives,
  ...auxiliaries,
];
export const sorted = <T extends { readonly name: string }>(all: ReadonlyMap<string, T>): T[] =>
  [...all].sort(([a], [b]) => (a < b ? -1 : 1)).map(([, value]) => value);

/** The mounts project that holds the files of one phase of a data set. No Compose project can have this name. */
export const dataProject = (architecture: string, name: string, phase: Phase): string =>
  `a.${architecture}.${name}.${phase}`;
