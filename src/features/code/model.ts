import { type Static, Type } from 'typebox';
import { ChunkIdSchema, CLOSED, NodeIdSchema, Null, Str, Whole } from '../../model/record-schemas.ts';

export const CODE_SINCE = 8;
export const MIB = 1024 * 1024;

export const CODE_LIMITS = {
  /** Each of source, data and stdin, as uploaded. */
  uploadBytes: 8 * MIB,
  /** A zip's contents, and the working directory after compilation. */
  unpackedBytes: 32 * MIB,
  zipEntries: 5000,
  outputBytes: 8 * MIB,
  unfinishedRuns: 1000,
  finishedRuns: 5000,
  retentionMs: 7 * 86_400_000,
  attempts: 5,
  messageLength: 512,
} as const;

const FINAL_STATUSES = ['success', 'compile-failed', 'run-failed', 'cancelled', 'unknown-error'] as const;
export const STATUSES = ['pending', 'compiling', 'running', 'retrying', ...FINAL_STATUSES] as const;
export const FILE_NAMES = ['source', 'data', 'stdin', 'compile-stdout', 'compile-stderr', 'stdout', 'stderr'] as const;
export type FileName = (typeof FILE_NAMES)[number];

export const oneOf = <const T extends readonly string[]>(values: T) =>
  Type.Unsafe<T[number]>(Type.String({ enum: [...values] }));

export const Phase = Type.Object(
  {
    command: Str(4096),
    timeoutMs: Whole(1),
    memoryBytes: Whole(1),
    processes: Whole(1),
    diskBytes: Whole(1),
    outputBytes: Whole(1),
  },
  CLOSED,
);
export type Phase = Static<typeof Phase>;

export const PhaseResult = Type.Object(
  {
    exitCode: Whole(),
    wallMs: Whole(),
    cpuMs: Null(Whole()),
    peakMemoryBytes: Null(Whole()),
    limit: Null(oneOf(['time', 'memory', 'processes', 'disk', 'output'])),
    cached: Type.Boolean(),
  },
  CLOSED,
);
export type PhaseResult = Static<typeof PhaseResult>;

export const succeeded = (result: PhaseResult): boolean => result.exitCode === 0 && result.limit === null;

const StoredFile = Type.Object(
  { name: oneOf(FILE_NAMES), sizeBytes: Whole(), chunks: Type.Array(ChunkIdSchema, { maxItems: 16 }) },
  CLOSED,
);
export type StoredFile = Static<typeof StoredFile>;

export const Holders = Type.Array(NodeIdSchema, { maxItems: 4 });
/** Files in the chunk store, and the machines that have all of them. */
const FileSet = Type.Object({ files: Type.Array(StoredFile, { maxItems: 4 }), holders: Holders }, CLOSED);
export type FileSet = Static<typeof FileSet>;

export const RunId = Type.String({ pattern: '^[0-9a-f]{16}$' });

export const RunSpec = Type.Object(
  {
    user: Str(128),
    image: Null(Str(512)),
    /** Null when the source is a zip. */
    sourceName: Null(Str(255)),
    compile: Null(Phase),
    execute: Phase,
  },
  CLOSED,
);
export type RunSpec = Static<typeof RunSpec>;

export const Submission = Type.Object({ id: RunId, spec: RunSpec, input: FileSet }, CLOSED);
export const Outcome = Type.Object({ compile: Null(PhaseResult), execute: Null(PhaseResult), output: FileSet }, CLOSED);

export const Run = Type.Object(
  {
    ...Submission.properties,
    ...Outcome.properties,
    /** Log index of the submission: the queue's order. */
    sequence: Whole(),
    status: oneOf(STATUSES),
    attempt: Whole(),
    /** Executor of the latest attempt. */
    node: Null(NodeIdSchema),
    message: Str(CODE_LIMITS.messageLength),
    submittedAt: Type.Number(),
    updatedAt: Type.Number(),
  },
  CLOSED,
);
export type Run = Static<typeof Run>;

export const isAssigned = ({ status }: Run): boolean => status === 'compiling' || status === 'running';
export const isFinished = ({ status }: Pick<Run, 'status'>): boolean => FINAL_STATUSES.some((one) => one === status);
export const chunksOf = (files: readonly StoredFile[]) => [...new Set(files.flatMap((file) => file.chunks))];

/** What a machine offers. */
export const Executor = Type.Object(
  { containers: Type.Boolean(), processes: Type.Boolean(), slots: Whole(), memoryBytes: Whole() },
  CLOSED,
);
export type Executor = Static<typeof Executor>;

export const hasSandboxFor = (executor: Executor, spec: RunSpec): boolean =>
  spec.image === null ? executor.processes : executor.containers;
