import { Type } from 'typebox';
import { ReplicaCause } from './cause.ts';
import { HOST_ACCESS_LIMITS } from './host-access.ts';
import { LIMITS } from './limits.ts';
import { FAULT_IMPACTS, FAULT_LIMITS } from './machine-faults.ts';
import { Room } from './needs.ts';
import { MAX_EMULATED } from './platform.ts';
import {
  Addresses,
  Closed,
  DataSetIdSchema,
  Epoch,
  EpochId,
  EpochIds,
  ExitCode,
  GenerationSchema,
  IncarnationSchema,
  Labels,
  NodeIdSchema,
  Null,
  SlotNumber,
  Str,
  TaskIdSchema,
  WallSchema,
  Whole,
} from './record-schemas.ts';
import type { TypeOf } from './schema-type.ts';
import { Ipv4 } from './task-spec.ts';
import { TieBreakerFact } from './tie-breaker.ts';

// Observed facts: gossiped, one document per peer, owned by it. Last writer wins per (incarnation, version).

/**
 * What a replica (one container or process of one slot and generation) is doing on its machine.
 * `finished`/`failed` are final for that generation: the restart policy does not start it again.
 */
const ReplicaStateSchema = Type.Union([
  Type.Literal('preparing'),
  Type.Literal('starting'),
  Type.Literal('running'),
  Type.Literal('backoff'),
  Type.Literal('stopping'),
  Type.Literal('stopped'),
  Type.Literal('finished'),
  Type.Literal('failed'),
]);
export type ReplicaState = TypeOf<typeof ReplicaStateSchema>;

const HealthSchema = Type.Union([
  Type.Literal('none'),
  Type.Literal('starting'),
  Type.Literal('healthy'),
  Type.Literal('unhealthy'),
]);

export const isStarted = (state: ReplicaState): boolean => state === 'starting' || state === 'running';

export const ReplicaFactSchema = Closed({
  taskId: TaskIdSchema,
  slot: SlotNumber,
  generation: GenerationSchema,
  /** Absent: 1, or the cluster is below version 8. */
  specVersion: Type.Optional(Whole(1)),
  state: ReplicaStateSchema,
  health: HealthSchema,
  /** It is not healthy now, but this or an earlier run was, or lasted a while without a check. Since version 9. */
  hasServed: Type.Optional(Type.Literal(true)),
  startedAt: Null(WallSchema),
  /** While it is starting or running: of the run before its latest restart. */
  exitCode: ExitCode,
  restarts: Whole(),
  /** Plain words; empty when all is well. */
  error: Str(8192),
  cause: Type.Optional(ReplicaCause),
  /** Engine's id of the container, or `pid:N`. */
  handle: Str(256),
  /** On the service network. Since version 8. */
  address: Type.Optional(Ipv4),
  /** Published ports: container port -> host port as bound. */
  ports: Type.Array(
    Closed({
      container: Whole(0, 65535),
      host: Whole(0, 65535),
      protocol: Type.Union([Type.Literal('tcp'), Type.Literal('udp')]),
    }),
    { maxItems: 256 },
  ),
});
export type ReplicaFact = TypeOf<typeof ReplicaFactSchema>;

/** Up to version 14, at most 256. */
const HostPaths = Type.Array(Str(HOST_ACCESS_LIMITS.pathLength), { maxItems: HOST_ACCESS_LIMITS.reportedPaths });
const ShareReport = Closed({
  path: Str(HOST_ACCESS_LIMITS.pathLength),
  from: Type.Optional(Str(512)),
  isShare: Type.Optional(Type.Boolean()),
  problem: Type.Optional(Str(2048)),
});
const Amount = Type.Number({ minimum: 0 });
const Resources = Closed({
  cpus: Amount,
  memoryBytes: Amount,
  diskBytes: Amount,
  gpus: Type.Array(Closed({ name: Str(256), memoryBytes: Amount }), { maxItems: 64 }),
  /** Device classes present, e.g. `fpga`. */
  devices: Type.Array(Str(128), { maxItems: 256 }),
  /** Exclusive process tasks can run although `canFence` is false. Since version 8. */
  canFenceProcesses: Type.Optional(Type.Literal(true)),
  /** It has the devices, programs and privileges that replicated volumes need. Since version 9. */
  canReplicate: Type.Optional(Type.Literal(true)),
  /** Absent: not measured yet. Since version 12. */
  room: Type.Optional(Room),
  /** Absent: containers may reach nothing of the machine. Since version 8. */
  hostAccess: Type.Optional(
    Closed({
      allow: HostPaths,
      acceptsGrants: Type.Optional(Type.Boolean()),
      grantsIndex: Type.Optional(Type.Integer({ minimum: 0 })),
      paths: HostPaths,
      empty: Type.Optional(HostPaths),
      special: Type.Optional(HostPaths),
      missing: Type.Optional(HostPaths),
      isPartial: Type.Optional(Type.Literal(true)),
      shares: Type.Optional(Type.Array(ShareReport, { maxItems: HOST_ACCESS_LIMITS.paths })),
    }),
  ),
});
export type NodeResources = TypeOf<typeof Resources>;

const Load = Closed({
  /** 0..1 over all cores. */
  cpuUsage: Type.Number(),
  cpuFrequencyMHz: Null(Type.Number()),
  memoryUsedBytes: Type.Number(),
  diskUsedBytes: Type.Number(),
  temperatureC: Null(Type.Number()),
  battery: Null(Closed({ percent: Type.Number(), charging: Type.Boolean() })),
  fansRpm: Type.Array(Type.Number(), { maxItems: 64 }),
  gpus: Type.Array(
    Closed({ usage: Null(Type.Number()), memoryUsedBytes: Null(Type.Number()), temperatureC: Null(Type.Number()) }),
    { maxItems: 64 },
  ),
});
export type NodeLoad = TypeOf<typeof Load>;

const MachineFault = Closed({
  kind: Str(FAULT_LIMITS.kindLength),
  affects: Type.Array(Type.Enum(FAULT_IMPACTS), { maxItems: 16 }),
  cause: Str(FAULT_LIMITS.textLength),
  remedy: Str(FAULT_LIMITS.textLength),
  unreachable: Type.Optional(Type.Array(NodeIdSchema, { maxItems: FAULT_LIMITS.unreachable })),
  stacks: Type.Optional(Type.Array(Type.String({ maxLength: 63 }), { maxItems: FAULT_LIMITS.stacks })),
  recovering: Type.Optional(Type.Literal(true)),
});

/** Of a cluster that was recovered: which epoch a peer is of, and which went before it, oldest first. */
const EpochFact = Closed({
  number: Epoch,
  id: EpochId,
  parents: EpochIds,
  /** It has a master, as far as it knows. */
  led: Type.Boolean(),
  /** It is about to leave for another epoch: nobody is to count on its log. */
  leaving: Type.Optional(Type.Union([Type.Literal('by itself'), Type.Literal('ordered')])),
});
export type EpochFact = TypeOf<typeof EpochFact>;

export const MAX_LINKS = 32;
const LinkPeers = Type.Array(NodeIdSchema, { maxItems: MAX_LINKS });
const LinksFact = Closed({
  /** Members that it is connected to through a relay, or was when it last had a connection. */
  relayed: Type.Array(Closed({ peer: NodeIdSchema, relay: NodeIdSchema }), { maxItems: MAX_LINKS }),
  /** Members that others hear and it does not. */
  unreached: LinkPeers,
  /** From the master: live voters that take none of its entries. */
  behind: LinkPeers,
});
export type LinksFact = TypeOf<typeof LinksFact>;

export const STANDBY_FACTS = { version: 10, max: 64 } as const;
const StandbyFact = Closed({ set: DataSetIdSchema, percent: Whole(1, 100) });
export type StandbyFact = TypeOf<typeof StandbyFact>;

/** How much of a data set's standby a machine has restored. */
export const standbyPercent = (
  machine: { readonly standbys?: readonly StandbyFact[] } | undefined,
  set: string,
): number => machine?.standbys?.find((one) => one.set === set)?.percent ?? 0;

const FACTS_HEAD = {
  nodeId: NodeIdSchema,
  incarnation: IncarnationSchema,
  /** Raised with every change within one incarnation. */
  version: Whole(),
  name: Str(128),
  addresses: Addresses,
  /** UDP address of boot's probe responder, `ip:port` candidates. */
  bootProbe: Addresses,
  agentVersion: Str(64),
  wireVersion: Whole(),
  os: Str(64),
  arch: Str(64),
  /** The highest image variant that its processor runs, such as `v3`. Since version 11. */
  cpuVariant: Type.Optional(Str(8)),
  /** Platforms that it runs through binfmt_misc. Since version 8. */
  emulates: Type.Optional(Type.Array(Str(64), { maxItems: MAX_EMULATED })),
  runtimes: Type.Array(Type.Union([Type.Literal('docker'), Type.Literal('process')]), { maxItems: 8 }),
  /** Why a runtime or exclusive tasks are not to be had here. */
  problems: Type.Array(Str(2048), { maxItems: 64 }),
  /** Absent: none. Since version 9; below it they are among `problems`. */
  faults: Type.Optional(Type.Array(MachineFault, { maxItems: FAULT_LIMITS.perMachine })),
  /** False when the fencing self-test failed: no exclusive tasks here. */
  canFence: Type.Boolean(),
  resources: Resources,
  load: Load,
  labels: Labels,
  priority: Type.Number(),
  witness: Type.Boolean(),
  /** Absent in a cluster that was never recovered. */
  epoch: Type.Optional(EpochFact),
  /** Absent while all its connections are direct and work. Since version 10. */
  links: Type.Optional(LinksFact),
  /** Absent unless it uses a tie-breaker. Since version 12. */
  tieBreaker: Type.Optional(TieBreakerFact),
  /** Its standbys that save a failover noticeable time. Absent: none. Since version 10. */
  standbys: Type.Optional(Type.Array(StandbyFact, { maxItems: STANDBY_FACTS.max })),
  /** Image references present in the local engine (bounded list); `*` first: any other can be pulled there. */
  images: Type.Array(Str(512), { maxItems: 4096 }),
} as const;
export const FactsHeadSchema = Closed(FACTS_HEAD);
/** `copies` are the replicas on this machine. Released peers read this field name. */
export const NodeFactsSchema = Closed({
  ...FACTS_HEAD,
  copies: Type.Array(ReplicaFactSchema, { maxItems: LIMITS.tasks }),
});
export type NodeFacts = TypeOf<typeof NodeFactsSchema>;

/** It does its background work one piece at a time. */
export const isSmallMachine = (memoryBytes = Number.POSITIVE_INFINITY): boolean => memoryBytes <= 2 * 1024 ** 3;
