import { type Static, Type } from 'typebox';
import { NodeIdSchema, TaskIdSchema, Whole } from '#model/record-schemas.ts';

const MIB = 1024 ** 2;

export const LOG_LIMITS = {
  /** How often output is read and copied. */
  intervalMs: 1000,
  /** Rates count the bytes of the runtime's log. */
  bytesPerSecond: MIB / 2,
  burstBytes: 4 * MIB,
  /** Shared by the replicas of a machine that have used up their burst. */
  floodBytesPerSecond: 2 * MIB,
  /** What is never skipped of a job's output. The engine's log needs this much for 1 MiB in 100,000 lines. */
  jobBacklogBytes: { process: MIB + 64 * 1024, docker: 10 * MIB },
  /** At least this much of a run is kept, and at most about twice as much. */
  runBytes: 4 * MIB,
  /** Not for jobs, whose attempts all stay. */
  runsPerSlot: 10,
  runsPerMachine: 50_000,
  bytesPerMachine: 1024 * MIB,
  /** Output that waits in memory while the disk refuses it. */
  unwrittenBytes: 32 * MIB,
  /** After the last output of a task that no longer exists. */
  removedTaskMs: 24 * 3_600_000,
  /** Output in one request or answer. */
  messageBytes: 768 * 1024,
  runsPerMessage: 64,
  endingChars: 200,
} as const;

const Name = Type.String({ maxLength: 128 });
export const JobTask = Type.Object({ name: Name, index: Whole(), attempt: Whole(), position: Whole() });
/** Also a file name. */
export const RunId = Type.String({ pattern: '^[0-9a-f]{32}$' });

export const Ending = Type.Object({
  text: Type.String({ maxLength: LOG_LIMITS.endingChars }),
  isFailure: Type.Boolean(),
});
export type Ending = Static<typeof Ending>;

/** One run of a replica: from one start to its end. */
export const RunInfo = Type.Object({
  id: RunId,
  taskId: TaskIdSchema,
  name: Name,
  slot: Whole(),
  replicaId: Type.String({ maxLength: 256 }),
  runtime: Type.Enum(['docker', 'process']),
  job: Type.Optional(JobTask),
  /** Its task belongs to a test stack, so the run is kept no longer than the task. */
  isTemporary: Type.Optional(Type.Literal(true)),
  /** Those of its task that say where its copy may be. They apply once the task is removed. */
  constraints: Type.Optional(Type.Array(Type.String({ maxLength: 256 }), { maxItems: 32 })),
  node: NodeIdSchema,
  machine: Name,
  /** The task's log index, the epoch and the generation: they order runs whatever the machines' clocks say. */
  order: Type.Array(Whole(), { minItems: 3, maxItems: 3 }),
  startedAt: Whole(),
  /** When it was last seen to write, or to end. */
  updatedAt: Whole(),
  ending: Type.Optional(Ending),
});
export type RunInfo = Static<typeof RunInfo>;

/** Oldest first. */
export const compareRuns = (a: RunInfo, b: RunInfo): number =>
  a.order.map((n, i) => n - (b.order[i] ?? 0)).find((n) => n !== 0) ??
  (a.startedAt - b.startedAt || a.id.localeCompare(b.id));

export interface RunUsage {
  readonly info: RunInfo;
  readonly sizeBytes: number;
  /** It is being written on this machine. */
  readonly isOpen: boolean;
}

/** The runs that a machine no longer keeps. `isWanted`: its job or its task still exists. */
export function expiredRuns<R extends RunUsage>(
  runs: readonly R[],
  isWanted: (info: RunInfo) => boolean,
  now: number,
): R[] {
  const expired = new Set<R>();
  const closed = runs.filter((run) => !run.isOpen);
  const mayOutliveTask = ({ job, isTemporary, updatedAt }: RunInfo): boolean =>
    !job && !isTemporary && now - updatedAt <= LOG_LIMITS.removedTaskMs;
  for (const run of closed) if (!isWanted(run.info) && !mayOutliveTask(run.info)) expired.add(run);
  const ofTasks = runs.filter(({ info }) => !info.job);
  for (const ofSlot of Map.groupBy(ofTasks, ({ info }) => `${info.name} ${info.slot}`).values())
    for (const run of ofSlot.sort((a, b) => compareRuns(a.info, b.info)).slice(0, -LOG_LIMITS.runsPerSlot))
      if (!run.isOpen) expired.add(run);
  let count = runs.length - expired.size;
  let sizeBytes = runs.reduce((sum, run) => sum + (expired.has(run) ? 0 : run.sizeBytes), 0);
  const isOver = (): boolean => count > LOG_LIMITS.runsPerMachine || sizeBytes > LOG_LIMITS.bytesPerMachine;
  if (isOver())
    for (const run of closed.filter((one) => !expired.has(one)).sort((a, b) => a.info.updatedAt - b.info.updatedAt)) {
      if (!isOver()) break;
      expired.add(run);
      count--;
      sizeBytes -= run.sizeBytes;
    }
  return [...expired];
}
