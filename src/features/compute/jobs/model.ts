import { type Static, Type } from 'typebox';
import { Closed, ExitCode, NodeIdSchema, Null, Str, TaskIdSchema, WallSchema, Whole } from '#model/record-schemas.ts';
import { TaskSpec } from '#model/task-spec.ts';
import { arrayIndices, JobArray, MAX_ARRAY_JOBS } from './model/array.ts';
import { JobFiles } from './model/files.ts';

export { CONTAINER_WORK_DIRECTORY, inputNameOf, type JobFiles, STDIN_ENTRY } from './model/files.ts';

// The replicated records of batch jobs.

export const JOB_LIMITS = {
  tasksPerJob: 32,
  /** Jobs of an array times tasks per job. */
  arrayTasks: MAX_ARRAY_JOBS,
  dependencies: 64,
  retries: 100,
  /** One job as JSON, defaults included. */
  specBytes: 48 * 1024,
  /** All kept jobs, by `weightOf`. Finished ones are pruned early from three quarters of it. */
  storedBytes: 64 * 1024 ** 2,
  schedules: 256,
  /** Bounds tasks that reserve no CPU. */
  tasksPerCore: 16,
  /** Machines tried for a job that cannot be started. */
  startMachines: 3,
  history: 5,
  reasonChars: 512,
} as const;

export const YEAR_MS = 365 * 86_400_000;
/** Name of the task of a job that was written without `tasks`. */
export const MAIN_TASK = 'main';

export const STRATEGIES = [
  'first-fit',
  'best-fit',
  'first-fit-decreasing',
  'best-fit-decreasing',
  'node-pinned',
  'priority',
] as const;
export const Strategy = Type.Enum(STRATEGIES);
export type Strategy = Static<typeof Strategy>;

export const SchedulerSettings = Closed({
  strategy: Strategy,
  waitTimeMs: Whole(0, 3_600_000),
  /** Waiting this long adds one to a job's priority. */
  ageingMs: Whole(1, YEAR_MS),
  /** How long others may overtake the job at the head of the queue. */
  reserveAfterMs: Whole(0, YEAR_MS),
  maxQueued: Whole(1, 50_000),
  retentionMs: Whole(1000, YEAR_MS),
  maxFinished: Whole(1, 50_000),
});
export type SchedulerSettings = Static<typeof SchedulerSettings>;

export const DEFAULT_SETTINGS: SchedulerSettings = {
  strategy: 'best-fit',
  waitTimeMs: 100,
  ageingMs: 10_000,
  reserveAfterMs: 10_000,
  maxQueued: 20_000,
  retentionMs: 86_400_000,
  maxFinished: 20_000,
};

export const JobName = Type.String({ pattern: '^[a-zA-Z0-9][a-zA-Z0-9_.-]{0,62}$' });
export const JobReason = Str(JOB_LIMITS.reasonChars);

/** Leaves room for the prefix of `sharedTaskName`. */
export const SHARED_NAME_PATTERN = '^[a-zA-Z0-9][a-zA-Z0-9_.-]{0,55}$';

/** `spec.name` is the task's name within the job. */
const JobTask = Closed({
  spec: TaskSpec,
  sidecar: Type.Boolean(),
  /** Tasks with the same name here use the same volumes, one after another. */
  sharedVolumes: Type.Optional(Type.String({ pattern: SHARED_NAME_PATTERN })),
});

export const JobSpec = Closed({
  name: JobName,
  tasks: Type.Array(JobTask, { minItems: 1, maxItems: JOB_LIMITS.tasksPerJob }),
  network: Type.Boolean(),
  priority: Whole(-1000, 1000),
  retries: Whole(0, JOB_LIMITS.retries),
  lossRetries: Whole(0, JOB_LIMITS.retries),
  retryDelayMs: Whole(0, YEAR_MS),
  /** 0: none. */
  timeLimitMs: Whole(0, YEAR_MS),
  array: Null(JobArray),
  dependsOn: Type.Array(Closed({ job: JobName, condition: Type.Enum(['succeeded', 'finished']) }), {
    maxItems: JOB_LIMITS.dependencies,
  }),
  files: Type.Optional(JobFiles),
});
export type JobSpec = Static<typeof JobSpec>;

/** What was submitted: stored once, also for an array. */
export const JobSubmission = Closed({ spec: JobSpec, requestId: Str(64) });
export type JobSubmission = Static<typeof JobSubmission>;

export const OUTCOMES = ['succeeded', 'failed', 'timed-out', 'lost', 'cancelled'] as const;
export type Outcome = (typeof OUTCOMES)[number];
export const JobState = Type.Enum(['queued', 'running', ...OUTCOMES]);

export const Capacity = Closed({ cpus: Type.Number({ minimum: 0 }), memoryBytes: Type.Number({ minimum: 0 }) });
export type Capacity = Static<typeof Capacity>;

const TaskRun = Closed({
  id: TaskIdSchema,
  node: NodeIdSchema,
  /** Of the machine when the job was placed. Dropped once the task moves or ends. */
  capacity: Type.Optional(Capacity),
  cpus: Type.Number(),
  cpuset: Type.Array(Whole()),
  memoryBytes: Whole(),
  state: Type.Enum(['running', 'succeeded', 'failed', 'stopped']),
  exitCode: ExitCode,
  endedAt: Null(WallSchema),
});
export type TaskRun = Static<typeof TaskRun>;

export const PastAttempt = Closed({
  attempt: Whole(),
  outcome: Str(32),
  reason: JobReason,
  at: WallSchema,
  /** The names of the machines that it was placed on. */
  machines: Type.Optional(Type.Array(Type.String())),
});

export const JobRecord = Closed({
  name: JobName,
  submission: JobName,
  /** Log index of the submission. With `arrayIndex`, the order of the queue. */
  index: Whole(),
  arrayIndex: Whole(),
  state: JobState,
  reason: JobReason,
  /** Attempts started. */
  attempt: Whole(),
  failures: Whole(),
  losses: Whole(),
  /** Machines that could not start it. */
  avoid: Type.Array(NodeIdSchema),
  submittedAt: WallSchema,
  notBefore: Whole(),
  /** These describe the latest attempt. */
  strategy: Null(Strategy),
  placedAt: Null(WallSchema),
  startedAt: Null(WallSchema),
  runs: Type.Array(TaskRun),
  finishedAt: Null(WallSchema),
  history: Type.Array(PastAttempt),
  /** The request that last queued it again after it had finished. */
  rerunId: Type.Optional(Str(64)),
});
export type JobRecord = Static<typeof JobRecord>;

export const Timetable = Closed({ cron: Str(128), timezone: Str(64), overlap: Type.Enum(['allow', 'skip']) });
export type Timetable = Static<typeof Timetable>;

export const ScheduleRecord = Closed({
  ...JobSubmission.properties,
  timetable: Timetable,
  nextAt: Null(Whole()),
  lastJob: Null(JobName),
  note: JobReason,
  /** It tells whether an off-site snapshot holds the schedule. */
  addedAt: Type.Optional(Whole()),
});
export type ScheduleRecord = Static<typeof ScheduleRecord>;

export const isFinished = ({ state }: { readonly state: string }): boolean => state !== 'queued' && state !== 'running';

/** The name that `task-org ps` shows. */
export const taskNameOf = (job: string, task: string): string => (task === MAIN_TASK ? job : `${job}_${task}`);

/** Name of the job that a schedule starts at `atMs`: NAME-YYMMDDhhmmss, in UTC. */
export const firingName = (schedule: string, atMs: number): string =>
  `${schedule}-${new Date(Math.min(atMs, 8e15)).toISOString().replace(/\D/g, '').slice(2, 14)}`;

/** The first task name that would not fit in 63 characters. */
export function overlongName({ name, array, tasks }: JobSpec): string | undefined {
  const last = array === null ? name : `${name}.${arrayIndices(array).at(-1)}`;
  return tasks.map(({ spec }) => taskNameOf(last, spec.name)).find((full) => full.length > 63);
}

/** Estimated bytes that a submission and its results take in the records. */
export const weightOf = (spec: JobSpec): number =>
  JSON.stringify(spec).length +
  (spec.array?.count ?? 1) * 250 * (1 + spec.tasks.length * (spec.files?.outputs ? 2 : 1));
