import { type TSchema, Type } from 'typebox';
import { MoveCause } from './cause.ts';
import { ImagePins } from './image-pin.ts';
import { INCIDENT_KINDS } from './incidents.ts';
import { PIN_CAUSES } from './kept-backups.ts';
import { LIMITS } from './limits.ts';
import {
  Addresses,
  Availability,
  BackupSchema,
  ChunkIdSchema,
  Closed,
  DataSetIdSchema,
  DrillSchema,
  Epoch,
  EpochId,
  Evidence,
  ExitCode,
  GenerationSchema,
  Holders,
  Labels,
  NodeIdSchema,
  NodeList,
  Null,
  PeerName,
  Reason,
  ReplacementId,
  SlotNumber,
  Str,
  TaskIdSchema,
  VerifiedSchema,
  WallSchema,
} from './record-schemas.ts';
import { ClusterSchema, InvitationSchema, PeerSchema, type RefusalCode, SubmissionSchema } from './records.ts';
import type { UnionOf, TypeOf, Without } from './schema-type.ts';
import { SEED_PATTERN, TaskSpec } from './task-spec.ts';

// Intents: what stands in the replicated log. Encoded as dag-cbor {v: 1, ...command}. Applied by core/state, the same on
// every peer. `by` is the proposer, `at` its wall clock, for people only.

export const COMMAND_VERSION = 1;

const InvitationId = Type.String({ pattern: '^[A-Za-z0-9_-]{1,128}$' });
const ROOTS = LIMITS.backupsPerSet + LIMITS.branchesPerSet;
/** The data replacements that a command completes. It is refused unless all are still open. Since version 11. */
const commits = Type.Optional(Type.Array(ReplacementId, { maxItems: 2 }));
const meta = { v: Type.Literal(COMMAND_VERSION), by: NodeIdSchema, at: WallSchema, commits } as const;
const define = <const T extends string, P extends Record<string, TSchema>>(type: T, fields: P) =>
  Closed({ ...meta, type: Type.Literal(type), ...fields });
const slot = { taskId: TaskIdSchema, slot: SlotNumber, generation: GenerationSchema, reason: Reason } as const;

/** `interrupted`: found killed after its machine or engine restarted. */
const RunReport = Closed({ startedAt: WallSchema, interrupted: Type.Boolean() });
export type RunReport = TypeOf<typeof RunReport>;

export const COMMAND_SCHEMAS = {
  /** A command that a feature declared with `defineCommand`; its descriptor validates and applies the body. */
  feature: define('feature', { name: Str(64), body: Type.Unknown() }),
  'cluster.init': define('cluster.init', { cluster: ClusterSchema, founder: PeerSchema }),
  /**
   * `cluster recover --force`: the log goes on in a new epoch, of which the proposer is the only voter at first.
   * `dead`: machines that the operator named dead.
   */
  'cluster.recover': define('cluster.recover', { epoch: Epoch, epochId: EpochId, dead: NodeList }),
  /** These machines of the epochs before can grant nothing there any more. */
  'cluster.account': define('cluster.account', {
    nodes: NodeList,
    how: Type.Union([Type.Literal('named dead'), Type.Literal('of this epoch')]),
  }),
  'peer.admit': define('peer.admit', { peer: PeerSchema, invitationId: Null(InvitationId) }),
  'peer.update': define('peer.update', {
    nodeId: NodeIdSchema,
    patch: Closed({
      name: Type.Optional(PeerName),
      addresses: Type.Optional(Addresses),
      labels: Type.Optional(Labels),
      priority: Type.Optional(PeerSchema.properties.priority),
      availability: Type.Optional(Availability),
      /** Null clears it. */
      maintenance: Type.Optional(Type.Union([Type.Literal('restart'), Type.Literal('shutdown'), Type.Null()])),
    }),
  }),
  'peer.remove': define('peer.remove', { nodeId: NodeIdSchema }),
  'invitation.add': define('invitation.add', { invitation: InvitationSchema }),
  'invitation.remove': define('invitation.remove', { id: InvitationId }),
  'task.submit': define('task.submit', { submission: SubmissionSchema }),
  'task.refuse': define('task.refuse', { id: TaskIdSchema, reason: Reason, expiresAt: WallSchema }),
  /** Refused unless `basis`, if given, is the task's `definitionVersion`. `basis` is since version 9. */
  'task.update': define('task.update', { taskId: TaskIdSchema, spec: TaskSpec, basis: Type.Optional(Str(32)) }),
  'task.desire': define('task.desire', {
    taskId: TaskIdSchema,
    desired: Type.Union([Type.Literal('running'), Type.Literal('stopped')]),
    restart: Type.Boolean(),
    /** With a restart: what the tag `image` resolves to now. */
    repin: Type.Optional(Closed({ image: TaskSpec.properties.image, pins: ImagePins })),
    /** Replaces the task's stop grace for this order. Since version 9, like the next two. */
    graceMs: Type.Optional(TaskSpec.properties.stopGraceMs),
    /** With a restart: the containers keep their files and logs. */
    keepFiles: Type.Optional(Type.Literal(true)),
    /** With a restart: new project files for volumes that have a seed. */
    seeds: Type.Optional(
      Type.Array(Closed({ volume: TaskSpec.properties.name, seed: Type.String({ pattern: SEED_PATTERN }) }), {
        maxItems: LIMITS.volumesPerTask,
      }),
    ),
  }),
  'task.pin': define('task.pin', { taskId: TaskIdSchema, specVersion: Type.Integer({ minimum: 1 }), pins: ImagePins }),
  'task.image-volumes': define('task.image-volumes', {
    taskId: TaskIdSchema,
    specVersion: Type.Integer({ minimum: 1 }),
    volumes: TaskSpec.properties.volumes,
  }),
  /** `data`: the backups of its slots go too; otherwise a later task of that name finds them. `trash`, since version 14: they go there. */
  'task.remove': define('task.remove', {
    taskId: TaskIdSchema,
    data: Type.Optional(Type.Boolean()),
    trash: Type.Optional(Closed({ isUnsaved: Type.Boolean() })),
  }),
  'slot.assign': define('slot.assign', {
    ...slot,
    node: NodeIdSchema,
    /** A provisional replica that runs there goes on as this generation, as it is. */
    adopts: Type.Optional(GenerationSchema),
    /** Slots on that machine that are closed to make room. Since version 9. */
    evicts: Type.Optional(
      Type.Array(Closed({ taskId: TaskIdSchema, slot: SlotNumber, generation: GenerationSchema }), {
        minItems: 1,
        maxItems: LIMITS.victimsPerAssignment,
      }),
    ),
    cause: Type.Optional(MoveCause),
    evidence: Evidence,
  }),
  /** An operator wants an assigned slot to run elsewhere: on `to`, or null: on any other machine. `to` its own: never mind. */
  'slot.move': define('slot.move', {
    taskId: TaskIdSchema,
    slot: SlotNumber,
    to: Null(NodeIdSchema),
    diskError: Type.Optional(Type.Literal(true)),
    /** It is refused while another operation conflicts with it. A move away from a fault or a shutdown never is. Since version 12. */
    canWait: Type.Optional(Type.Literal(true)),
  }),
  /** Provisional replicas up to `generation` have lost: the committed one runs. They stop; what they wrote is kept. */
  'slot.drop': define('slot.drop', { ...slot, evidence: Evidence }),
  'slot.close': define('slot.close', {
    ...slot,
    cause: Type.Optional(MoveCause),
    evidence: Evidence,
    /** Its machine is alive but cannot run it, and is to hand its data over. */
    evacuate: Type.Optional(Type.Literal(true)),
    /** A planned move by the master's own decision: its data leaves only by a hand-over. Since version 9. */
    handOver: Type.Optional(Type.Literal(true)),
  }),
  /** `backup`: the final backup of a planned move. It is committed atomically with the release. */
  'slot.release': define('slot.release', { ...slot, backup: Type.Optional(BackupSchema) }),
  'slot.end': define('slot.end', {
    /** Of tasks that belong to a job. Since version 8. */
    run: Type.Optional(RunReport),
    taskId: TaskIdSchema,
    slot: SlotNumber,
    generation: GenerationSchema,
    outcome: Type.Union([Type.Literal('finished'), Type.Literal('failed')]),
    exitCode: ExitCode,
    error: Str(8192),
  }),
  /** Reported by the replica's machine. `count` similar incidents are summed up; `at` is when the last one happened. */
  'slot.incident': define('slot.incident', {
    ...slot,
    kind: Type.Enum(INCIDENT_KINDS),
    count: Type.Integer({ minimum: 1, maximum: Number.MAX_SAFE_INTEGER }),
  }),
  /** Its chunks are durable on `backup.holders`. Becomes the newest backup of `set`, or a branch with its reason. */
  'backup.commit': define('backup.commit', {
    taskId: TaskIdSchema,
    slot: SlotNumber,
    /** `NAME.SLOT` when the replica was started. It identifies the data set after the task is removed. */
    set: DataSetIdSchema,
    backup: BackupSchema,
    /** An operator imported it (`volume cp`, `volume import`) while no replica runs. It becomes the newest backup. */
    laidIn: Type.Optional(Type.Literal(true)),
    /** Every in-sync copy of the replicated volume with this id has all of its writes. Since records version 15. */
    volumeId: Type.Optional(Str(32)),
  }),
  'backup.verify': define('backup.verify', { set: DataSetIdSchema, verified: VerifiedSchema }),
  /** How the last drill went. */
  'backup.drill': define('backup.drill', { set: DataSetIdSchema, drilled: DrillSchema }),
  /** Who holds a backup or branch now: after repair. */
  'backup.holders': define('backup.holders', { set: DataSetIdSchema, root: ChunkIdSchema, holders: Holders }),
  /** Discards backups and branches. The newest backup of a living task only with `all`, which discards the whole set. */
  'backup.drop': define('backup.drop', {
    set: DataSetIdSchema,
    roots: Type.Array(ChunkIdSchema, { maxItems: ROOTS }),
    all: Type.Boolean(),
  }),
  /** Keeps a backup until it is removed. `cause`, since version 15: nobody asked for it by hand. */
  'backup.pin': define('backup.pin', {
    set: DataSetIdSchema,
    root: ChunkIdSchema,
    cause: Type.Optional(Type.Enum(PIN_CAUSES)),
  }),
  /** The proposer is short of space: removes those of `roots` that only a retention tier keeps. */
  'backup.thin': define('backup.thin', { set: DataSetIdSchema, roots: Type.Array(ChunkIdSchema, { maxItems: ROOTS }) }),
  /** A kept backup or branch becomes the newest; what was the newest gets an undo point. */
  'backup.choose': define('backup.choose', { set: DataSetIdSchema, root: ChunkIdSchema }),
  'setting.set': define('setting.set', {
    key: Type.String({ pattern: '^[A-Za-z0-9][A-Za-z0-9_./-]{0,127}$' }),
    value: Str(4096),
  }),
} as const;

export type Command = Without<UnionOf<typeof COMMAND_SCHEMAS>, 'v'>;
export type CommandType = Command['type'];
export type CommandMeta = Pick<Command, 'by' | 'at'>;
export type FeatureCommand = Omit<Extract<Command, { type: 'feature' }>, keyof CommandMeta>;

/** What applying a command did. Deterministic, so every peer knows it; the proposer hands it to the waiting client. */
export type ApplyResult =
  | { readonly ok: true }
  /** Refused by the state machine (e.g. name in use, stale generation). The entry stands; the state is unchanged. */
  | {
      readonly ok: false;
      readonly code: RefusalCode;
      readonly reason: string;
    };
