import { Type } from 'typebox';
import { InstantMark } from './instants.ts';
import { RetentionTiers } from './retention.ts';
import { StreamedSchema, WatchSchema } from './rewrites.ts';
import { HoldSchema, LiveCheckSchema } from './backup-checks.ts';
import { EndCause, IdleCause, MoveCause } from './cause.ts';
import { FailoverSchema } from './failovers.ts';
import type { IncidentKind } from './incidents.ts';
import { MeasuredNeed } from './needs.ts';
import { OutageReportSchema } from './outage.ts';
import {
  Addresses,
  Availability,
  BackupSchema,
  ChunkIdSchema,
  Closed,
  ClusterIdSchema,
  DataSetIdSchema,
  DrillSchema,
  HostPathSchema,
  Epoch,
  EpochId,
  EpochIds,
  GenerationSchema,
  IndexSchema,
  Labels,
  NodeIdSchema,
  NodeList,
  Null,
  PeerName,
  Str,
  TaskIdSchema,
  VerifiedSchema,
  WallSchema,
  Whole,
} from './record-schemas.ts';
import { RestoreReportSchema } from './restore-report.ts';
import type { TypeOf } from './schema-type.ts';
import { TaskSpec } from './task-spec.ts';

// Replicated records: the same on every peer at the same applied index (core/state), mirrored into LevelDB.
//
// Their schemas also check what comes from another peer in a snapshot. What does not fit must not reach the store: a peer that
// kept it could not start again. Texts and lists that no command carries whole have no limits here; the log had them.

/** What a lease is worth: L, and r, by which clocks may run apart. */
const LeaseTerms = Closed({ leaseMs: Whole(), clockRateError: Type.Number({ minimum: -1, maximum: 1 }) });
export type LeaseTerms = TypeOf<typeof LeaseTerms>;

export const ClusterSchema = Closed({
  clusterId: ClusterIdSchema,
  epoch: Epoch,
  /** Random id of the epoch: logs of different epochs never mix. */
  epochId: EpochId,
  name: Str(128),
  /** The records version that every member supports (cluster-version.ts). Absent: 7. */
  version: Type.Optional(Whole()),
  /** As the founder's settings have it, for good. Absent: the usual terms. */
  lease: Type.Optional(LeaseTerms),
  /** Ids of the epochs before this one, oldest first. Absent in a cluster that was never recovered. */
  parents: Type.Optional(EpochIds),
  /**
   * After a recovery: the machines of the epochs before, and those of them that can grant no lease there any more (they are of
   * this epoch now, or an operator named them dead). Gone once that is all of them.
   */
  unsettled: Type.Optional(Closed({ machines: NodeList, accounted: NodeList })),
});
export type ClusterRecord = TypeOf<typeof ClusterSchema>;

/** Why a peer stops. `restart`: its tasks stay and wait for it. `shutdown`: its machine goes off, and it stops them first. */
const Maintenance = Type.Union([Type.Literal('restart'), Type.Literal('shutdown')]);
export type Maintenance = TypeOf<typeof Maintenance>;

/** A peer as it asks to be admitted. */
export const PeerSchema = Closed({
  nodeId: NodeIdSchema,
  name: PeerName,
  addresses: Addresses,
  labels: Labels,
  priority: Type.Integer({ minimum: -1_000_000, maximum: 1_000_000 }),
  witness: Type.Boolean(),
  /** `drain`: keeps what it must finish moving, gets nothing new. */
  availability: Availability,
  /** Announced by the peer before it stops, and cleared by it when it is back. Since version 8. */
  maintenance: Type.Optional(Maintenance),
});
/** An admitted peer: the allow-list. */
const PeerRecord = Type.Object({ ...PeerSchema.properties, admittedAt: IndexSchema });
export type PeerRecord = TypeOf<typeof PeerRecord>;

export const InvitationSchema = Closed({
  /** Public id of the invitation key, carried by the token. */
  id: Type.String({ pattern: '^[A-Za-z0-9_-]{1,128}$' }),
  /** The invitation key, base64url, 32 bytes. Known to admitted peers only. */
  key: Str(128),
  expiresAt: WallSchema,
  usesLeft: Whole(0, 1_000_000),
});
export type InvitationRecord = TypeOf<typeof InvitationSchema>;

/** A submission as it travels on the `tasks` topic and over RPC. */
export const SubmissionSchema = Closed({
  /** Client's own id or CID of (spec, nonce, expiry). */
  id: TaskIdSchema,
  spec: TaskSpec,
  nonce: Str(128),
  expiresAt: WallSchema,
  /** The peer that took it in (whose signature vouches for it). */
  from: NodeIdSchema,
});
export type Submission = TypeOf<typeof SubmissionSchema>;

const ended = {
  node: NodeIdSchema,
  exitCode: Null(Type.Integer()),
  error: Type.String(),
  at: WallSchema,
};
const chosen = Type.Optional(Type.Literal(true));
const Base = Type.Object({
  root: ChunkIdSchema,
  generation: GenerationSchema,
  sequence: Whole(),
  chosen,
  holders: Type.Array(NodeIdSchema),
  at: WallSchema,
  sizeBytes: Whole(),
});

const Move = Type.Object({
  /** Null: to any other machine. */
  to: Null(NodeIdSchema),
  /** Not an operator but its machine asks for it, because the disk of its replicated volume fails. Since version 9. */
  diskError: Type.Optional(Type.Literal(true)),
  /** Its machine asks for it, because it keeps killing the replica for lack of memory. Since version 12. */
  outOfMemory: Type.Optional(Type.Literal(true)),
});
export type Move = TypeOf<typeof Move>;

/** The replica that a slot with data was taken from. */
const PreviousReplica = Type.Object({
  node: NodeIdSchema,
  generation: GenerationSchema,
  /** It was handed over with all its writes. */
  released: Type.Optional(Type.Literal(true)),
});
export type PreviousReplica = TypeOf<typeof PreviousReplica>;

const restore = Type.Optional(RestoreReportSchema);

/** A slot's assignment states. They move forward only, within one generation. */
const SlotState = Type.Union([
  /** No open assignment; waits for the scheduler. */
  Type.Object({
    kind: Type.Literal('pending'),
    reason: Type.String(),
    cause: Type.Optional(IdleCause),
    /** No generation of it was ever given away, high as its number is: there is no lease to wait for. */
    neverHeld: Type.Optional(Type.Literal(true)),
  }),
  /** Node holds generation. */
  Type.Object({
    kind: Type.Literal('assigned'),
    node: NodeIdSchema,
    at: WallSchema,
    /** The replica that runs there was started under this provisional generation and adopted as it ran: it keeps that name. */
    adopted: Type.Optional(GenerationSchema),
    /** An operator wants it elsewhere. */
    move: Type.Optional(Move),
    /** The newest backup at that moment. Absent: the task has no backup, or there is no data yet. */
    base: Type.Optional(Base),
    /** Others were evicted for it, and it starts when they have stopped. Since version 9. */
    evicts: Type.Optional(Type.Literal(true)),
    /** Since version 9. */
    previous: Type.Optional(PreviousReplica),
  }),
  /** Closed by the master: renewed only while its replica stops; may be granted again once the lease has run out. */
  Type.Object({
    kind: Type.Literal('closed'),
    node: NodeIdSchema,
    at: WallSchema,
    reason: Type.String(),
    cause: Type.Optional(MoveCause),
    /** Why it was closed: it goes there, if that is still possible. */
    move: Type.Optional(Move),
    /** Its machine has handed it over: the replica is gone, and all that it wrote is in the newest backup. */
    released: Type.Optional(Type.Literal(true)),
    /** Its machine cannot run it: the hand-over is awaited for a limited time only. */
    evacuate: Type.Optional(Type.Literal(true)),
    /** It made room for a higher priority. Since version 9. */
    evicted: Type.Optional(Type.Literal(true)),
  }),
  /** The run ended by itself and is not to be repeated. */
  Type.Object({ kind: Type.Literal('finished'), cause: Type.Optional(IdleCause), ...ended }),
  Type.Object({ kind: Type.Literal('failed'), ...ended }),
]);
export type SlotState = TypeOf<typeof SlotState>;

const SlotRecord = Type.Object({
  slot: Whole(),
  /** Highest generation ever committed for this slot; g = 0 before the first assignment. */
  generation: GenerationSchema,
  state: SlotState,
  /** Provisional generations up to this one (of the same base) have lost against the committed replica. */
  dropped: Type.Optional(GenerationSchema),
  /**
   * Of a task with backup: the provisional generation that became this one. Data written under either name is one history,
   * also after the assignment is over.
   */
  grewFrom: Type.Optional(GenerationSchema),
  /** The length of this generation's lease, if it is shorter than the cluster's. It never changes. Since version 9. */
  shortLeaseMs: Type.Optional(Whole(1)),
  /** How long this generation's floating address may outlast its short lease. It never changes. Since version 11. */
  addressExtensionMs: Type.Optional(Whole()),
  /** This generation has stopped, and all its writes are backed up. Only for a task that waits for its machine. Since version 11. */
  saved: Type.Optional(Type.Literal(true)),
  /** What this generation started from, after a failover or a move. Since version 9. */
  restore,
});
export type SlotRecord = TypeOf<typeof SlotRecord>;

type DecisionKind =
  | IncidentKind
  | 'accepted'
  | 'assigned'
  | 'closed'
  | 'dropped'
  | 'finished'
  | 'failed'
  | 'waiting'
  | 'stopped'
  | 'updated'
  | 'restarted'
  | 'restored'
  | 'recovered';

/** One recorded decision with its evidence: what `task-org why` prints. */
const Decision = Type.Object({
  at: WallSchema,
  index: IndexSchema,
  slot: Whole(-1),
  /** The peer that decided (the master of that term). */
  by: NodeIdSchema,
  what: Type.Unsafe<DecisionKind>(Type.String()),
  generation: Null(GenerationSchema),
  node: Null(NodeIdSchema),
  reason: Type.String(),
  /** Of `closed`, and of the `assigned` that follows. */
  cause: Type.Optional(MoveCause),
  /** Facts the decision rests on, already in plain words and ids: suspecters, confirmers, scores of candidates. */
  evidence: Type.Array(Type.String()),
  /** Of `restored`. Since version 9. */
  restore,
  /** Of `recovered`. Since version 11. */
  outage: Type.Optional(OutageReportSchema),
});
export type Decision = TypeOf<typeof Decision>;

export const UpdateStatusSchema = Type.Object({
  revision: Whole(1),
  status: Type.Enum(['updating', 'completed', 'rolling-back', 'rolled-back', 'paused', 'failed', 'superseded']),
  message: Type.String(),
});
export type UpdateStatus = TypeOf<typeof UpdateStatusSchema>;

/** An earlier spec, and the slots that a rolling update has not yet taken from it. */
const HeldVersion = Type.Object({ specVersion: Whole(), spec: TaskSpec, slots: Type.Array(Whole()) });
export type HeldVersion = TypeOf<typeof HeldVersion>;

/** The replica that runs a task's `preStart` steps, or has run them. Read it through core/state/pre-start.ts. */
const PreStartRun = Type.Object({
  slot: Whole(),
  generation: GenerationSchema,
  specVersion: Whole(),
  hasSucceeded: Type.Boolean(),
  node: NodeIdSchema,
  at: WallSchema,
  index: IndexSchema,
});
export type PreStartRun = TypeOf<typeof PreStartRun>;

const StoredTask = Type.Object({
  id: TaskIdSchema,
  spec: TaskSpec,
  /** Raised by a restart order and by every update of more than `backup`; a replica of an older version is replaced. */
  specVersion: Whole(),
  /** Set when a rollback lowers `specVersion`. */
  highestSpecVersion: Type.Optional(Whole()),
  /** Spec versions that differ only by restarts which keep the containers' files. Void unless `to` is current. Since version 9. */
  restarts: Type.Optional(Type.Object({ from: Whole(), to: Whole() })),
  /** The stop grace that the last stop or restart named, and the spec version after it. Since version 9. */
  stopOrder: Type.Optional(Type.Object({ graceMs: Whole(), specVersion: Whole() })),
  /** Present during a rolling update; read it through task-update.ts. */
  rollout: Type.Optional(Type.Object({ held: Type.Array(HeldVersion), draining: Type.Array(Whole()) })),
  /** The latest update. Absent: there was none. */
  update: Type.Optional(UpdateStatusSchema),
  /** The document was changed after it was accepted, without a new version, so replicas keep running. */
  amended: Type.Optional(Type.Literal(true)),
  /** A service that was started again after this definition of it had completed. Since version 15. */
  hasCompleted: Type.Optional(Type.Literal(true)),
  /** Adopted from the image's VOLUME paths, as reported by a machine that ran it. Absent: none. */
  imageVolumes: Type.Optional(TaskSpec.properties.volumes),
  /** The CPU time that a replica used until it was ready, as last measured. Absent: little, or unknown. Since version 12. */
  startCpuMs: Type.Optional(Whole()),
  /** The latest one, or that of each slot of a global task. Since version 15. */
  preStartRuns: Type.Optional(Type.Array(PreStartRun)),
  /** Absent: it was never measured. Since version 12. */
  need: Type.Optional(MeasuredNeed),
  desired: Type.Union([Type.Literal('running'), Type.Literal('stopped')]),
  acceptedAt: WallSchema,
  acceptedIndex: IndexSchema,
  submittedBy: NodeIdSchema,
});
/** Slots and decisions are stored as records of their own. */
export interface TaskRecord extends TypeOf<typeof StoredTask> {
  readonly slots: readonly SlotRecord[];
  /** Newest last; bounded by LIMITS.decisionsPerTask. */
  readonly decisions: readonly Decision[];
}

/** Why the state machine refuses a command. */
export type RefusalCode = 'name_in_use' | 'not_found' | 'stale' | 'already_exists' | 'refused' | 'limit';

/** The verdict on a submission id, remembered for twice the expiry so that nothing removed comes back. */
const SubmissionVerdict = Type.Object({
  id: TaskIdSchema,
  verdict: Type.Union([Type.Literal('accepted'), Type.Literal('refused'), Type.Literal('removed')]),
  /** Of a refusal: so that whoever asks again is answered as the first time. */
  code: Null(Type.Unsafe<RefusalCode>(Type.String())),
  index: IndexSchema,
  reason: Type.String(),
  /** Of a task that was removed because it ended. */
  cause: Type.Optional(EndCause),
  forgetAt: WallSchema,
});
export type SubmissionVerdict = TypeOf<typeof SubmissionVerdict>;

const ClusterEvent = Type.Object({
  index: IndexSchema,
  at: WallSchema,
  type: Type.String(),
  subject: Type.String(),
  message: Type.String(),
  /** Of `slot.restored`. Since version 9. */
  restore,
});
export type ClusterEvent = TypeOf<typeof ClusterEvent>;

const Backup = Type.Object({
  ...BackupSchema.properties,
  chosen,
  held: Type.Optional(HoldSchema),
  instants: Type.Optional(Type.Array(InstantMark)),
  restoredAt: Type.Optional(WallSchema),
});
const Branch = Type.Object({
  ...Backup.properties,
  index: IndexSchema,
  reason: Type.String(),
  setAsideAt: Type.Optional(WallSchema),
  isUndoPoint: Type.Optional(Type.Literal(true)),
  replacedBy: Type.Optional(ChunkIdSchema),
  endedHold: Type.Optional(HoldSchema),
  differs: Type.Optional(Type.Object({ files: Whole(), sizeBytes: Whole() })),
  isSeen: Type.Optional(Type.Literal(true)),
});

export const RECORD_SCHEMAS = {
  cluster: ClusterSchema,
  peer: PeerRecord,
  invitation: InvitationSchema,
  setting: Str(4096),
  version: Whole(),
  verdict: SubmissionVerdict,
  data: Type.Object({
    id: DataSetIdSchema,
    taskId: TaskIdSchema,
    backups: Type.Array(Backup),
    branches: Type.Array(Branch),
    failovers: Type.Optional(Type.Array(FailoverSchema)),
    replaced: Type.Optional(Type.Array(Type.Object({ generation: GenerationSchema, by: ChunkIdSchema }))),
    verified: Type.Optional(VerifiedSchema),
    drilled: Type.Optional(DrillSchema),
    compared: Type.Optional(LiveCheckSchema),
    lowMark: Type.Optional(Type.Object({ files: Whole(), sizeBytes: Whole(), at: WallSchema })),
    watch: Type.Optional(WatchSchema),
    streamed: Type.Optional(StreamedSchema),
    heldOffsite: Type.Optional(Type.Object({ ...HoldSchema.properties, root: BackupSchema.properties.root })),
    thinned: Type.Optional(Type.Object({ tiers: RetentionTiers, times: Type.Array(WallSchema) })),
    importedAt: Type.Optional(WallSchema),
    hasImportedImageVolumes: Type.Optional(Type.Literal(true)),
    constraints: Type.Optional(Type.Array(Type.String())),
    hostPath: Type.Optional(HostPathSchema),
  }),
  event: ClusterEvent,
  task: StoredTask,
  slot: SlotRecord,
  decision: Decision,
};

export const hasEnded = ({ slots }: TaskRecord): boolean =>
  slots.every(({ state }) => state.kind === 'finished' || state.kind === 'failed');

/** It runs or is about to. A job that has ended does not. */
export const isActive = (task: TaskRecord | undefined): boolean => task?.desired === 'running' && !hasEnded(task);
