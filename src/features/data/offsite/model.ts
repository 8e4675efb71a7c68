import { type Static, Type } from 'typebox';
import { defineRecord } from '#core/state/descriptors.ts';
import { Bytes, ChunkIdSchema, CLOSED, Closed, NodeIdSchema, Null, Str, Whole } from '#model/record-schemas.ts';
import { NAME_PATTERN } from '#model/task-spec.ts';

// The replicated records of off-site backups. They are not exported: a restored cluster must not write to the target unasked.

/** A runner gives a deletion up this long after it asked whether the run is still its own. */
export const DELETE_TIMEOUT_MS = 30_000;

export const OFFSITE_LIMITS = {
  targets: 16,
  /** The current run and those that wait behind it. */
  runs: 8,
  results: 8,
  /** Location, credentials and recovery key together. */
  sealedBytes: 32 * 1024,
  gaps: 100,
  problems: 10,
  textLength: 300,
  snapshotsPerRemoval: 100,
  rootsPerCommand: 400,
  /** A run that is interrupted this often has failed. */
  interruptions: 5,
  /** Machines that a run is offered to. */
  machines: 8,
} as const;

export const TargetName = Type.String({ pattern: NAME_PATTERN });
const Text = Str(OFFSITE_LIMITS.textLength);
const Problems = Type.Array(Text, { maxItems: OFFSITE_LIMITS.problems });
export const Sealed = Type.Refine(Bytes, (bytes) => bytes.length <= OFFSITE_LIMITS.sealedBytes);

export const Schedule = Type.Union([Closed({ everyMs: Whole(1) }), Closed({ cron: Str(128), timezone: Str(64) })]);
export type Schedule = Static<typeof Schedule>;

const Count = Whole(0, 1000);
/** The newest `last` snapshots, and one each for so many minutes, hours, days, weeks and months. */
export const Keep = Closed({
  last: Whole(1, 1000),
  minutely: Count,
  hourly: Count,
  daily: Count,
  weekly: Count,
  monthly: Count,
});
export type Keep = Static<typeof Keep>;

export const TargetSettings = Closed({
  schedule: Schedule,
  keep: Keep,
  /** Nothing is deleted with the stored credentials. */
  appendOnly: Type.Boolean(),
  images: Type.Boolean(),
  bytesPerSecond: Type.Optional(Whole(1)),
  /** Absent: it follows from the schedule. */
  staleAfterMs: Type.Optional(Whole(1)),
  /** The only machine that may run it. */
  node: Type.Optional(NodeIdSchema),
  /** Absent: no sample is read back on a schedule. */
  verifyEveryMs: Type.Optional(Whole(1)),
  sampleBytes: Whole(1),
});
export type TargetSettings = Static<typeof TargetSettings>;

/** A task, or `schedule/NAME`, whose data in a snapshot is older than the rest, or missing (null). */
const Gap = Closed({ task: Str(80), dataAt: Null(Whole()), reason: Str(120) });

export const Snapshot = Closed({
  at: Whole(),
  /** Whatever existed then and is not among the gaps is at least this new. */
  dataAt: Whole(),
  tasks: Whole(),
  sizeBytes: Whole(),
  sentBytes: Whole(),
  gaps: Type.Array(Gap, { maxItems: OFFSITE_LIMITS.gaps }),
  moreGaps: Type.Optional(Type.Literal(true)),
  /** The snapshot before it had disappeared from the target. */
  hasLostHistory: Type.Optional(Type.Literal(true)),
  /** What should be in it and is not. */
  problems: Problems,
});
export type Snapshot = Static<typeof Snapshot>;

/** What reading back has found. Problems mean damage. */
export const Check = Closed({
  at: Whole(),
  readBytes: Whole(),
  problems: Problems,
  /** The damage is only in older snapshots, so no backup repairs it. */
  isNewestIntact: Type.Optional(Type.Literal(true)),
});
export type Check = Static<typeof Check>;

export const Failure = Closed({ code: Str(32), message: Str(1024), hint: Type.Optional(Text) });
export type Failure = Static<typeof Failure>;

export const RunKind = Type.Enum(['backup', 'verify', 'prune']);
export type RunKind = Static<typeof RunKind>;

export const RunRequest = Closed({
  kind: RunKind,
  /** verify: how much to read. Absent: everything. */
  sampleBytes: Type.Optional(Whole(1)),
  /** prune: these snapshots are removed, instead of those that retention drops. */
  remove: Type.Optional(Type.Array(Str(128), { minItems: 1, maxItems: OFFSITE_LIMITS.snapshotsPerRemoval })),
  /** prune: credentials for this run alone. */
  sealed: Type.Optional(Sealed),
});
export type RunRequest = Static<typeof RunRequest>;

/** One machine's try at a run. `epoch` is the log index of its assignment. */
const Attempt = Closed({
  node: NodeIdSchema,
  epoch: Whole(),
  startedAt: Whole(),
  hasCommitted: Type.Optional(Type.Literal(true)),
  isPruning: Type.Optional(Type.Literal(true)),
});
export type Attempt = Static<typeof Attempt>;

const Run = Closed({
  ...RunRequest.properties,
  /** The log index of its request. */
  id: Whole(),
  interruptions: Whole(),
  /** Machines that could not run it, and why. */
  unable: Type.Optional(Closed({ nodes: Type.Array(NodeIdSchema), error: Failure })),
  attempt: Type.Optional(Attempt),
});
export type Run = Static<typeof Run>;

const Removed = Closed({ snapshots: Whole(), freedBytes: Whole() });

/** What a run that ended without an error has done. */
export const Findings = Closed({ removed: Type.Optional(Removed), check: Type.Optional(Check) });
export type Findings = Static<typeof Findings>;

export const RunResult = Closed({
  id: Whole(),
  kind: RunKind,
  at: Whole(),
  node: Type.Optional(NodeIdSchema),
  error: Type.Optional(Failure),
  ...Findings.properties,
});
export type RunResult = Static<typeof RunResult>;

/** The history of one kind of scheduled run. */
const Series = Closed({
  /** When the last one began, or failed. Absent: a run is due now. */
  lastAt: Type.Optional(Whole()),
  /** In a row. */
  failures: Whole(),
  error: Type.Optional(Failure),
  /** Only pruning failed, so there is no retry before the next scheduled run. */
  hasCommitted: Type.Optional(Type.Literal(true)),
});
export type Series = Static<typeof Series>;

export const Target = Closed({
  name: TargetName,
  /** Without credentials. */
  url: Str(2048),
  endpoint: Type.Optional(Str(255)),
  sealed: Sealed,
  settings: TargetSettings,
  addedAt: Whole(),
  /** The first is the current one. */
  runs: Type.Array(Run, { maxItems: OFFSITE_LIMITS.runs }),
  /** Newest first. */
  results: Type.Array(RunResult, { maxItems: OFFSITE_LIMITS.results }),
  backup: Series,
  verify: Series,
  /** The newest that this cluster has committed. */
  snapshot: Type.Optional(Snapshot),
  /** The `at` of the newest snapshot without problems. */
  completeAt: Type.Optional(Whole()),
  check: Type.Optional(Check),
  /** The epoch of an attempt that was lost while pruning. Its last deletion may still be under way. */
  lostPruner: Type.Optional(Whole()),
  /** The event that it is stale has been written. */
  isReportedStale: Type.Optional(Type.Literal(true)),
});
export type Target = Static<typeof Target>;

export const Roots = Type.Array(ChunkIdSchema, { maxItems: OFFSITE_LIMITS.rootsPerCommand });

export const targets = defineRecord({ prefix: 'offsite-target', schema: Target });
/** The snapshots that an attempt is uploading, by `EPOCH.PART`. No machine collects their chunks. */
export const pins = defineRecord({ prefix: 'offsite-pins', schema: Roots });

/**
 * A target of the cluster from which this one was restored, until it is added again or removed. An export holds each target in this
 * form, without credentials or key.
 */
export const formerTargets = defineRecord({
  prefix: 'offsite-former',
  schema: Type.Pick(Target, ['url'], CLOSED),
  exportedSince: 15,
});

export const attemptOf = (target: Target | undefined): Attempt | undefined => target?.runs[0]?.attempt;
