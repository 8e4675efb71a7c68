import { Type } from 'typebox';
import { HoldSchema, LiveCheckSchema } from './backup-checks.ts';
import { EndCause, IdleCause, MoveCause } from './cause.ts';
import {
  BackupSchema,
  ChunkIdSchema,
  ClusterSchema,
  DataSetIdSchema,
  DrillSchema,
  GenerationSchema,
  IndexSchema,
  InvitationSchema,
  NodeIdSchema,
  Null,
  PeerSchema,
  Str,
  TaskIdSchema,
  VerifiedSchema,
  WallSchema,
  Whole,
} from './record-schemas.ts';
import { RestoreReportSchema } from './restore-report.ts';
import { TaskSpec } from './task-spec.ts';

// The records of the replicated state as they come from another peer in a snapshot. What does not fit must not reach the
// store: a peer that kept it could not start again. Texts and lists have no limits of their own here; the log had them.

const ended = {
  node: NodeIdSchema,
  exitCode: Null(Type.Integer()),
  error: Type.String(),
  at: WallSchema,
};
const chosen = Type.Optional(Type.Literal(true));
const Backup = Type.Object({ ...BackupSchema.properties, chosen, held: Type.Optional(HoldSchema) });
const Branch = Type.Object({ ...Backup.properties, index: IndexSchema, reason: Type.String() });
const Base = Type.Object({
  root: ChunkIdSchema,
  generation: GenerationSchema,
  sequence: Whole(),
  chosen,
  holders: Type.Array(NodeIdSchema),
  at: WallSchema,
  sizeBytes: Whole(),
});
const move = Type.Optional(Type.Object({ to: Null(NodeIdSchema), diskError: Type.Optional(Type.Literal(true)) }));
const restore = Type.Optional(RestoreReportSchema);
const SlotState = Type.Union([
  Type.Object({
    kind: Type.Literal('pending'),
    reason: Type.String(),
    cause: Type.Optional(IdleCause),
    neverHeld: Type.Optional(Type.Literal(true)),
  }),
  Type.Object({
    kind: Type.Literal('assigned'),
    node: NodeIdSchema,
    at: WallSchema,
    adopted: Type.Optional(GenerationSchema),
    move,
    base: Type.Optional(Base),
    evicts: Type.Optional(Type.Literal(true)),
    previous: Type.Optional(
      Type.Object({ node: NodeIdSchema, generation: GenerationSchema, released: Type.Optional(Type.Literal(true)) }),
    ),
  }),
  Type.Object({
    kind: Type.Literal('closed'),
    node: NodeIdSchema,
    at: WallSchema,
    reason: Type.String(),
    cause: Type.Optional(MoveCause),
    move,
    released: Type.Optional(Type.Literal(true)),
    evacuate: Type.Optional(Type.Literal(true)),
    evicted: Type.Optional(Type.Literal(true)),
  }),
  Type.Object({ kind: Type.Literal('finished'), cause: Type.Optional(IdleCause), ...ended }),
  Type.Object({ kind: Type.Literal('failed'), ...ended }),
]);

export const UpdateStatusSchema = Type.Object({
  revision: Whole(1),
  status: Type.Enum(['updating', 'completed', 'rolling-back', 'rolled-back', 'paused', 'failed', 'superseded']),
  message: Type.String(),
});
const HeldVersion = Type.Object({ specVersion: Whole(), spec: TaskSpec, slots: Type.Array(Whole()) });

export const RECORD_SCHEMAS = {
  cluster: ClusterSchema,
  peer: Type.Object({ ...PeerSchema.properties, admittedAt: IndexSchema }),
  invitation: InvitationSchema,
  setting: Str(4096),
  version: Whole(),
  verdict: Type.Object({
    id: TaskIdSchema,
    verdict: Type.Union([Type.Literal('accepted'), Type.Literal('refused'), Type.Literal('removed')]),
    code: Null(Type.String()),
    index: IndexSchema,
    reason: Type.String(),
    cause: Type.Optional(EndCause),
    forgetAt: WallSchema,
  }),
  data: Type.Object({
    id: DataSetIdSchema,
    taskId: TaskIdSchema,
    backups: Type.Array(Backup),
    branches: Type.Array(Branch),
    verified: Type.Optional(VerifiedSchema),
    drilled: Type.Optional(DrillSchema),
    compared: Type.Optional(LiveCheckSchema),
    lowMark: Type.Optional(Type.Object({ files: Whole(), sizeBytes: Whole(), at: WallSchema })),
  }),
  event: Type.Object({
    index: IndexSchema,
    at: WallSchema,
    type: Type.String(),
    subject: Type.String(),
    message: Type.String(),
    restore,
  }),
  task: Type.Object({
    id: TaskIdSchema,
    spec: TaskSpec,
    specVersion: Whole(),
    highestSpecVersion: Type.Optional(Whole()),
    restarts: Type.Optional(Type.Object({ from: Whole(), to: Whole() })),
    stopOrder: Type.Optional(Type.Object({ graceMs: Whole(), specVersion: Whole() })),
    rollout: Type.Optional(Type.Object({ held: Type.Array(HeldVersion), draining: Type.Array(Whole()) })),
    update: Type.Optional(UpdateStatusSchema),
    amended: Type.Optional(Type.Literal(true)),
    imageVolumes: Type.Optional(TaskSpec.properties.volumes),
    desired: Type.Union([Type.Literal('running'), Type.Literal('stopped')]),
    acceptedAt: WallSchema,
    acceptedIndex: IndexSchema,
    submittedBy: NodeIdSchema,
  }),
  slot: Type.Object({
    slot: Whole(),
    generation: GenerationSchema,
    state: SlotState,
    dropped: Type.Optional(GenerationSchema),
    grewFrom: Type.Optional(GenerationSchema),
    shortLeaseMs: Type.Optional(Whole(1)),
    restore,
  }),
  decision: Type.Object({
    at: WallSchema,
    index: IndexSchema,
    slot: Whole(-1),
    by: NodeIdSchema,
    what: Type.String(),
    generation: Null(GenerationSchema),
    node: Null(NodeIdSchema),
    reason: Type.String(),
    cause: Type.Optional(MoveCause),
    evidence: Type.Array(Type.String()),
    restore,
  }),
};
