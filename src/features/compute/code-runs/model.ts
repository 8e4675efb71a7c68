import { type Static, Type } from 'typebox';
import { ChunkIdSchema, Closed, NodeIdSchema, Null, Str, Whole } from '#model/record-schemas.ts';

export const MIB = 1024 * 1024;

export const CODE_LIMITS = {
  /** Each of source, data and stdin, as uploaded. */
  uploadBytes: 8 * MIB,
  /** A zip's contents, and the working directory after compilation. */
  unpackedBytes: 32 * MIB,
  zipEntries: 5000,
  outputBytes: 8 * MIB,
  cases: 100,
  /** The time limits of a run's cases, added up. */
  casesMs: 3_600_000,
  outputPatterns: 20,
  outputFiles: 100,
  outputPathBytes: 255,
  /** A run's output files together, and again the stdout and stderr of its cases together. */
  keptBytes: 16 * MIB,
  unfinishedRuns: 1000,
  finishedRuns: 5000,
  retentionMs: 7 * 86_400_000,
  attempts: 5,
  messageLength: 512,
} as const;

const FINAL_STATUSES = ['success', 'compile-failed', 'run-failed', 'cancelled', 'unknown-error'] as const;
export const STATUSES = ['pending', 'compiling', 'running', 'retrying', ...FINAL_STATUSES] as const;
export const TAR_NAMES = ['cases', 'case-outputs', 'outputs'] as const;
export const FILE_NAMES = [
  'source',
  'data',
  'stdin',
  'compile-stdout',
  'compile-stderr',
  'stdout',
  'stderr',
  ...TAR_NAMES,
] as const;
export type FileName = (typeof FILE_NAMES)[number];

const LIMIT_NAMES = ['time', 'memory', 'processes', 'disk', 'output', 'cpu', 'files'] as const;
const VERDICTS = [
  'passed',
  'completed',
  'wrong-answer',
  'runtime-error',
  ...LIMIT_NAMES.map((name) => `${name}-limit` as const),
] as const;
export const COMPARISONS = ['lines', 'exact'] as const;
export type Comparison = (typeof COMPARISONS)[number];

export const oneOf = <const T extends readonly string[]>(values: T) =>
  Type.Unsafe<T[number]>(Type.String({ enum: [...values] }));

export const Phase = Closed({
  command: Str(4096),
  timeoutMs: Whole(1),
  cpuMs: Type.Optional(Whole(1)),
  memoryBytes: Whole(1),
  processes: Whole(1),
  diskBytes: Whole(1),
  outputBytes: Whole(1),
});
export type Phase = Static<typeof Phase>;

export const PhaseResult = Closed({
  exitCode: Whole(),
  wallMs: Whole(),
  cpuMs: Null(Whole()),
  peakMemoryBytes: Null(Whole()),
  limit: Null(oneOf(LIMIT_NAMES)),
  cached: Type.Boolean(),
});
export type PhaseResult = Static<typeof PhaseResult>;

export const succeeded = (result: PhaseResult): boolean => result.exitCode === 0 && result.limit === null;

export const CaseResult = Closed({
  name: Str(64),
  verdict: oneOf(VERDICTS),
  /** Of a wrong answer: the first line that differs. */
  line: Type.Optional(Whole(1)),
  exitCode: Whole(),
  wallMs: Whole(),
  cpuMs: Null(Whole()),
  peakMemoryBytes: Null(Whole()),
  /** Only the start of its stdout or stderr is kept. */
  truncated: Type.Optional(Type.Boolean()),
});
export type CaseResult = Static<typeof CaseResult>;

export const isGoodCase = ({ verdict }: CaseResult): boolean => verdict === 'passed' || verdict === 'completed';

export const OutputFile = Closed({ path: Str(CODE_LIMITS.outputPathBytes), sizeBytes: Whole() });

const StoredFile = Closed({
  name: oneOf(FILE_NAMES),
  sizeBytes: Whole(),
  chunks: Type.Array(ChunkIdSchema, { maxItems: 20 }),
});
export type StoredFile = Static<typeof StoredFile>;

export const Holders = Type.Array(NodeIdSchema, { maxItems: 4 });
/** Files in the chunk store, and the machines that have all of them. */
const FileSet = Closed({ files: Type.Array(StoredFile, { maxItems: 6 }), holders: Holders });
export type FileSet = Static<typeof FileSet>;

export const RunId = Type.String({ pattern: '^[0-9a-f]{16}$' });

export const RunSpec = Closed({
  user: Str(128),
  image: Null(Str(512)),
  /** Null when the source is a zip. */
  sourceName: Null(Str(255)),
  compile: Null(Phase),
  execute: Phase,
  /** Patterns of the files to keep. */
  outputs: Type.Optional(Type.Array(Str(255), { maxItems: CODE_LIMITS.outputPatterns })),
  cases: Type.Optional(Closed({ count: Whole(1), compare: oneOf(COMPARISONS) })),
});
export type RunSpec = Static<typeof RunSpec>;

export const Submission = Closed({ id: RunId, spec: RunSpec, input: FileSet });
export const Outcome = Closed({
  compile: Null(PhaseResult),
  execute: Null(PhaseResult),
  output: FileSet,
  cases: Type.Optional(Type.Array(CaseResult, { maxItems: CODE_LIMITS.cases })),
  outputs: Type.Optional(Type.Array(OutputFile, { maxItems: CODE_LIMITS.outputFiles })),
  message: Type.Optional(Str(CODE_LIMITS.messageLength)),
});
export type Outcome = Static<typeof Outcome>;

export const Run = Closed({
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
});
export type Run = Static<typeof Run>;

export const isAssigned = ({ status }: Run): boolean => status === 'compiling' || status === 'running';
export const isFinished = ({ status }: Pick<Run, 'status'>): boolean => FINAL_STATUSES.some((one) => one === status);
export const chunksOf = (files: readonly StoredFile[]) => [...new Set(files.flatMap((file) => file.chunks))];

/** What a machine offers. */
export const Executor = Closed({
  containers: Type.Boolean(),
  processes: Type.Boolean(),
  slots: Whole(),
  memoryBytes: Whole(),
});
export type Executor = Static<typeof Executor>;

export const hasSandboxFor = (executor: Executor, spec: RunSpec): boolean =>
  spec.image === null ? executor.processes : executor.containers;
