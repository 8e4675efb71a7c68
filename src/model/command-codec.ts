import { type TSchema, Type } from 'typebox';
import { ImagePins } from './image-pin.ts';
import { MoveCause } from './cause.ts';
import { decodeCbor, encodeCbor } from './cbor.ts';
import { COMMAND_VERSION, type Command, type CommandType } from './commands.ts';
import { INCIDENT_KINDS } from './incidents.ts';
import { LIMITS } from './limits.ts';
import {
  Addresses,
  Availability,
  BackupSchema,
  type Checked,
  ChunkIdSchema,
  CLOSED,
  ClusterSchema,
  checker,
  DataSetIdSchema,
  DrillSchema,
  EpochFields,
  Evidence,
  ExitCode,
  GenerationSchema,
  Holders,
  InvitationSchema,
  Labels,
  NodeIdSchema,
  NodeList,
  Null,
  PeerName,
  PeerSchema,
  Reason,
  SlotNumber,
  Str,
  SubmissionSchema,
  TaskIdSchema,
  VerifiedSchema,
  WallSchema,
} from './record-schemas.ts';
import { SEED_PATTERN, TaskSpec } from './task-spec.ts';

// Commands as bytes of a log entry: dag-cbor of {v: 1, ...command}.

/** Longest command, bytes: a task document at its limit and what goes with it. */
export const COMMAND_BYTES = LIMITS.gossipFrameBytes;

const InvitationId = Type.String({ pattern: '^[A-Za-z0-9_-]{1,128}$' });
const ROOTS = LIMITS.backupsPerSet + LIMITS.branchesPerSet;
const meta = { v: Type.Literal(COMMAND_VERSION), by: NodeIdSchema, at: WallSchema } as const;
const define = <const T extends CommandType, P extends Record<string, TSchema>>(type: T, fields: P) =>
  Type.Object({ ...meta, type: Type.Literal(type), ...fields }, CLOSED);
const slot = { taskId: TaskIdSchema, slot: SlotNumber, generation: GenerationSchema, reason: Reason } as const;

export const COMMAND_SCHEMAS = {
  feature: define('feature', { name: Str(64), body: Type.Unknown() }),
  'cluster.init': define('cluster.init', { cluster: ClusterSchema, founder: PeerSchema }),
  'cluster.recover': define('cluster.recover', EpochFields),
  'cluster.account': define('cluster.account', {
    nodes: NodeList,
    how: Type.Union([Type.Literal('named dead'), Type.Literal('of this epoch')]),
  }),
  'peer.admit': define('peer.admit', { peer: PeerSchema, invitationId: Null(InvitationId) }),
  'peer.update': define('peer.update', {
    nodeId: NodeIdSchema,
    patch: Type.Object(
      {
        name: Type.Optional(PeerName),
        addresses: Type.Optional(Addresses),
        labels: Type.Optional(Labels),
        priority: Type.Optional(PeerSchema.properties.priority),
        availability: Type.Optional(Availability),
        maintenance: Type.Optional(Type.Union([Type.Literal('restart'), Type.Literal('shutdown'), Type.Null()])),
      },
      CLOSED,
    ),
  }),
  'peer.remove': define('peer.remove', { nodeId: NodeIdSchema }),
  'invitation.add': define('invitation.add', { invitation: InvitationSchema }),
  'invitation.remove': define('invitation.remove', { id: InvitationId }),
  'task.submit': define('task.submit', { submission: SubmissionSchema }),
  'task.refuse': define('task.refuse', { id: TaskIdSchema, reason: Reason, expiresAt: WallSchema }),
  'task.update': define('task.update', { taskId: TaskIdSchema, spec: TaskSpec, basis: Type.Optional(Str(32)) }),
  'task.desire': define('task.desire', {
    taskId: TaskIdSchema,
    desired: Type.Union([Type.Literal('running'), Type.Literal('stopped')]),
    restart: Type.Boolean(),
    repin: Type.Optional(
      Type.Object({ image: TaskSpec.properties.image, pins: ImagePins }, { additionalProperties: false }),
    ),
    graceMs: Type.Optional(TaskSpec.properties.stopGraceMs),
    keepFiles: Type.Optional(Type.Literal(true)),
    seeds: Type.Optional(
      Type.Array(
        Type.Object(
          { volume: TaskSpec.properties.name, seed: Type.String({ pattern: SEED_PATTERN }) },
          { additionalProperties: false },
        ),
        { maxItems: 32 },
      ),
    ),
  }),
  'task.pin': define('task.pin', { taskId: TaskIdSchema, specVersion: Type.Integer({ minimum: 1 }), pins: ImagePins }),
  'task.image-volumes': define('task.image-volumes', {
    taskId: TaskIdSchema,
    specVersion: Type.Integer({ minimum: 1 }),
    volumes: TaskSpec.properties.volumes,
  }),
  'task.remove': define('task.remove', { taskId: TaskIdSchema, data: Type.Optional(Type.Boolean()) }),
  'slot.assign': define('slot.assign', {
    ...slot,
    node: NodeIdSchema,
    adopts: Type.Optional(GenerationSchema),
    evicts: Type.Optional(
      Type.Array(Type.Object({ taskId: TaskIdSchema, slot: SlotNumber, generation: GenerationSchema }, CLOSED), {
        minItems: 1,
        maxItems: LIMITS.victimsPerAssignment,
      }),
    ),
    cause: Type.Optional(MoveCause),
    evidence: Evidence,
  }),
  'slot.move': define('slot.move', {
    taskId: TaskIdSchema,
    slot: SlotNumber,
    to: Null(NodeIdSchema),
    diskError: Type.Optional(Type.Literal(true)),
  }),
  'slot.drop': define('slot.drop', { ...slot, evidence: Evidence }),
  'slot.close': define('slot.close', {
    ...slot,
    cause: Type.Optional(MoveCause),
    evidence: Evidence,
    evacuate: Type.Optional(Type.Literal(true)),
    handOver: Type.Optional(Type.Literal(true)),
  }),
  'slot.release': define('slot.release', { ...slot, backup: Type.Optional(BackupSchema) }),
  'slot.end': define('slot.end', {
    run: Type.Optional(Type.Object({ startedAt: WallSchema, interrupted: Type.Boolean() }, CLOSED)),
    taskId: TaskIdSchema,
    slot: SlotNumber,
    generation: GenerationSchema,
    outcome: Type.Union([Type.Literal('finished'), Type.Literal('failed')]),
    exitCode: ExitCode,
    error: Str(8192),
  }),
  'slot.incident': define('slot.incident', {
    ...slot,
    kind: Type.Enum(INCIDENT_KINDS),
    count: Type.Integer({ minimum: 1, maximum: Number.MAX_SAFE_INTEGER }),
  }),
  'backup.commit': define('backup.commit', {
    taskId: TaskIdSchema,
    slot: SlotNumber,
    set: DataSetIdSchema,
    backup: BackupSchema,
    laidIn: Type.Optional(Type.Literal(true)),
  }),
  'backup.verify': define('backup.verify', { set: DataSetIdSchema, verified: VerifiedSchema }),
  'backup.drill': define('backup.drill', { set: DataSetIdSchema, drilled: DrillSchema }),
  'backup.holders': define('backup.holders', { set: DataSetIdSchema, root: ChunkIdSchema, holders: Holders }),
  'backup.drop': define('backup.drop', {
    set: DataSetIdSchema,
    roots: Type.Array(ChunkIdSchema, { maxItems: ROOTS }),
    all: Type.Boolean(),
  }),
  'backup.pin': define('backup.pin', { set: DataSetIdSchema, root: ChunkIdSchema }),
  'backup.thin': define('backup.thin', { set: DataSetIdSchema, roots: Type.Array(ChunkIdSchema, { maxItems: ROOTS }) }),
  'backup.choose': define('backup.choose', { set: DataSetIdSchema, root: ChunkIdSchema }),
  'setting.set': define('setting.set', {
    key: Type.String({ pattern: '^[A-Za-z0-9][A-Za-z0-9_./-]{0,127}$' }),
    value: Str(4096),
  }),
} as const satisfies Record<CommandType, TSchema>;

const checks = new Map<string, (value: unknown, sizeBytes: number) => Checked<unknown>>(
  Object.entries(COMMAND_SCHEMAS).map(([type, schema]) => [type, checker(schema as TSchema)]),
);

/** Canonical: equal commands give equal bytes. Texts over their limits are cut here, so that a long error is not a lost command. */
export function encodeCommand(command: Command): Uint8Array {
  return encodeCbor({ v: COMMAND_VERSION, ...cutTexts(command), at: Math.max(0, Math.floor(command.at)) });
}

export type DecodedCommand =
  | { readonly ok: true; readonly command: Command }
  | { readonly ok: false; readonly error: string };

/** Never throws. */
export function decodeCommand(bytes: Uint8Array): DecodedCommand {
  const decoded = decodeCbor(bytes, COMMAND_BYTES);
  if (!decoded.ok) return decoded;
  const checked = checkCommand(decoded.value, bytes.length);
  if (!checked.ok) return checked;
  const { v: _v, ...command } = checked.value as unknown as Command & { readonly v: number };
  return { ok: true, command: command as Command };
}

function checkCommand(value: unknown, sizeBytes: number): Checked<unknown> {
  const type =
    typeof value === 'object' && value !== null && 'type' in value && typeof value.type === 'string' ? value.type : '';
  const check = checks.get(type);
  return check === undefined ? { ok: false, error: `unknown command '${type.slice(0, 64)}'` } : check(value, sizeBytes);
}

function cutTexts(command: Command): Command {
  switch (command.type) {
    case 'slot.assign':
    case 'slot.drop':
    case 'slot.close':
      return {
        ...command,
        reason: cut(command.reason, 2048),
        evidence: command.evidence.slice(0, 64).map((e) => cut(e, 1024)),
      };
    case 'slot.release':
    case 'task.refuse':
      return { ...command, reason: cut(command.reason, 2048) };
    case 'slot.end':
      return { ...command, error: cut(command.error, 8192) };
    case 'backup.verify':
      return { ...command, verified: { ...command.verified, error: cut(command.verified.error, 1024) } };
    case 'backup.drill':
      return { ...command, drilled: { ...command.drilled, error: cut(command.drilled.error, 1024) } };
    default:
      return command;
  }
}

const cut = (text: string, max: number): string => (text.length <= max ? text : `${text.slice(0, max - 3)}...`);
