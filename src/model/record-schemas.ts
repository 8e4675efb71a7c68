import { type Static, type TSchema, Type } from 'typebox';
import { Build } from 'typebox/schema';
import { Errors } from 'typebox/value';
import { CLOSED, Closed } from './closed.ts';
import type { Brand, ClusterId, Incarnation, LogIndex, NodeId, TaskId, Term, WallMs } from './ids.ts';
import { LIMITS } from './limits.ts';
import { RetentionTiers } from './retention.ts';

// The parts that the schemas of records, commands, facts and messages share.

export { CLOSED, Closed };

const MAX = Number.MAX_SAFE_INTEGER;

export const Whole = (minimum = 0, maximum: number = MAX) => Type.Integer({ minimum, maximum });
export const Str = (maxLength: number) => Type.String({ maxLength });
export const Null = <T extends TSchema>(schema: T) => Type.Union([schema, Type.Null()]);
export const Bytes = Type.Refine(
  Type.Unsafe<Uint8Array>(Type.Unknown()),
  (v) => v instanceof Uint8Array,
  () => 'must be bytes',
);
const Id = <T>(pattern: string) => Type.Unsafe<T>(Type.String({ pattern }));
const Num = <T>(minimum = 0) => Type.Unsafe<T>(Type.Integer({ minimum, maximum: MAX }));

export const NodeIdSchema = Id<NodeId>('^[A-Za-z0-9_.-]{1,128}$');
export const TaskIdSchema = Id<TaskId>('^[A-Za-z0-9_.-]{1,64}$');
export const ReplacementId = Type.String({ pattern: '^[0-9a-f]{32}$' });
export const ClusterIdSchema = Id<ClusterId>('^[A-Za-z0-9_.-]{1,128}$');
export const TermSchema = Num<Term>();
export const IndexSchema = Num<LogIndex>();
export const IncarnationSchema = Num<Incarnation>();
export const WallSchema = Num<WallMs>();
export const SlotNumber = Whole(0, LIMITS.replicasPerTask - 1);

export const GenerationSchema = Closed({
  epoch: Whole(0, 999_999_999),
  g: Whole(0, 999_999_999_999_999),
  provisional: Type.Optional(Closed({ caretaker: NodeIdSchema, n: Whole(0, 999_999_999) })),
});

export const DataSetIdSchema = Id<Brand<string, 'DataSetId'>>('^[a-zA-Z0-9][a-zA-Z0-9_.-]{0,62}\\.[0-9]{1,3}$');
export const ChunkIdSchema = Id<Brand<string, 'ChunkId'>>('^[A-Za-z0-9]{1,128}$');
export const Holders = Type.Array(NodeIdSchema, { minItems: 1, maxItems: LIMITS.holdersPerBackup });

const DataSizeSchema = Closed({ files: Whole(), sizeBytes: Whole() });

export const DataLossSchema = Closed({
  /** Files that had been unchanged for long, and whose content was overwritten or removed. */
  lost: DataSizeSchema,
  /** Those of them that were overwritten, or replaced under another name. */
  rewritten: DataSizeSchema,
  /** Other files whose content was overwritten or removed. */
  youngFiles: Whole(),
  /** The bytes of the lost files that were not rewritten, each file counting for at most 1 % of the data. Since version 15, like the next. */
  removedBytes: Type.Optional(Whole()),
  /** The lower quartile of the lost files' modification times. */
  modifiedAt: Type.Optional(Whole()),
  /** By how much logs, caches and queues have shrunk. `files` includes those that a database has deleted. */
  transient: Type.Optional(DataSizeSchema),
});

/** The host path whose backups a data set holds. Since version 15. */
export const HostPathSchema = Closed({
  node: NodeIdSchema,
  path: Str(4096),
  /** Of the file system that had it at the last backup. */
  mountPoint: Str(4096),
  isFile: Type.Optional(Type.Literal(true)),
  policy: Closed({
    everyMs: Whole(),
    copies: Whole(1),
    keep: Whole(1),
    tiers: Type.Optional(RetentionTiers),
  }),
});

export const BackupSchema = Closed({
  /** The root of the snapshot's tree. All other chunks are reachable from it. */
  root: ChunkIdSchema,
  /** The replica's generation, and the snapshot's number in it, from 1. The highest pair is the newest backup. */
  generation: GenerationSchema,
  sequence: Whole(1),
  /** The id of the generation's epoch. Separate recoveries may have issued the same generation number. */
  epochId: Type.Optional(Str(128)),
  /** The committed backup that the data descends from: the replica's last one or its `base`. Null if none. */
  parent: Null(ChunkIdSchema),
  at: WallSchema,
  /** Writes made up to this long after `at` may be in the snapshot too. Absent if that is brief, or unknown. */
  spanMs: Type.Optional(Whole()),
  /** The machine that ran the replica. */
  source: NodeIdSchema,
  /** Machines on which every chunk is durable. May include the source. */
  holders: Holders,
  files: Whole(),
  /** The size of the data, and the stored size of the chunks that this snapshot added. */
  sizeBytes: Whole(),
  newBytes: Whole(),
  /** The number of sockets, devices, mount points and subvolumes that were skipped. Absent if they were not counted. */
  leftOut: Type.Optional(Whole()),
  /** The part of `files` and `sizeBytes` that is process memory. */
  memory: Type.Optional(DataSizeSchema),
  /** What it lost of its parent's files. Absent if nothing, or if that was not measured. Since version 14. */
  loss: Type.Optional(DataLossSchema),
});

export const VerifiedSchema = Closed({
  root: ChunkIdSchema,
  at: WallSchema,
  by: NodeIdSchema,
  sizeBytes: Whole(),
  /** Duration of the restore, excluding the comparison. 0 if the backup was only read. */
  ms: Whole(),
  /** Empty if the restored files match the snapshot. */
  error: Str(1024),
});

export const DrillSchema = Closed({
  root: ChunkIdSchema,
  at: WallSchema,
  by: NodeIdSchema,
  sizeBytes: Whole(),
  restoreMs: Whole(),
  /** Time from the start request until the replica was healthy or had exited successfully. */
  startMs: Whole(),
  /** Empty if the drill passed. */
  error: Str(1024),
});

const LABELS = 256;
export const Labels = Type.Record(Str(128), Str(1024), { maxProperties: LABELS });
export const PeerName = Type.String({ pattern: '^[^\\u0000-\\u001f/]{1,128}$' });
export const Addresses = Type.Array(Str(512), { maxItems: 64 });
export const Availability = Type.Union([Type.Literal('active'), Type.Literal('drain')]);
/** A sentence for people, and the facts a decision rests on. */
export const Reason = Str(2048);
export const Evidence = Type.Array(Str(1024), { maxItems: 64 });

export const EpochId = Str(128);
export const Epoch = Whole(0, 999_999_999);
export const EpochIds = Type.Array(EpochId, { maxItems: LIMITS.epochs });
export const NodeList = Type.Array(NodeIdSchema, { maxItems: LIMITS.peers });
/** The epoch of a consensus message; absent where the cluster was never recovered. */
export const OptionalEpochId = Type.Optional(EpochId);

export const ExitCode = Null(Type.Integer({ minimum: -2_147_483_648, maximum: 4_294_967_295 }));

export type Checked<T> = { readonly ok: true; readonly value: T } | { readonly ok: false; readonly error: string };

/** Larger values are refused without a reason: to find it takes some 0.8 us a byte, half a second for a frame. */
const EXPLAINED_BYTES = 16 * 1024;

/** Compiled on first use: what a peer never receives costs it nothing. `sizeBytes`: of the value as it came. */
export function checker<S extends TSchema>(schema: S): (value: unknown, sizeBytes?: number) => Checked<Static<S>> {
  let compiled: { Check(value: unknown): boolean } | undefined;
  return (value, sizeBytes = 0) => {
    // `Compile` would also keep the fragments of the generated code, 3 MiB for a peer's schemas.
    compiled ??= Build(schema).Evaluate();
    if (compiled.Check(value)) return { ok: true, value: value as Static<S> };
    if (sizeBytes > EXPLAINED_BYTES) return { ok: false, error: 'does not fit its schema' };
    const first = Errors(schema, value)[0];
    return {
      ok: false,
      error: first === undefined ? 'does not fit its schema' : `${first.instancePath || 'message'} ${first.message}`,
    };
  };
}

/** Checks a value against the schema that its `type` names. `what` names such values in the error for an unknown type. */
export function checkerByType(
  schemas: Readonly<Record<string, TSchema>>,
  what: string,
): (value: unknown, sizeBytes: number) => Checked<unknown> {
  const checks = new Map(Object.entries(schemas).map(([type, schema]) => [type, checker(schema)]));
  return (value, sizeBytes) => {
    const type =
      typeof value === 'object' && value !== null && 'type' in value && typeof value.type === 'string'
        ? value.type
        : '';
    return checks.get(type)?.(value, sizeBytes) ?? { ok: false, error: `unknown ${what} '${type.slice(0, 64)}'` };
  };
}
