import { type Static, Type } from 'typebox';
import { defineRecord } from '#core/state/descriptors.ts';
import type { ClusterState } from '#core/state/types.ts';
import { ChunkIdSchema, Closed, DataSetIdSchema, NodeIdSchema, Null, Str, Whole } from '#model/record-schemas.ts';
import { COPIES_VERSION as since, TestStackNotes, TrialResult } from '#model/test-stacks.ts';
import { MAX_UPDATE_MS } from '#model/update-policy.ts';
import { StackName } from '#features/applications/compose/model.ts';
import { PointId } from '#features/applications/stack-history/model.ts';

export const TEST_STACK_LIMITS = {
  /** In the whole cluster, at one time. */
  testStacks: 8,
  snapshots: 64,
  parts: 128,
  ports: 32,
  lifetimeMs: 7 * 86_400_000,
  /** A host path or a share of up to this size is copied. */
  hostPathBytes: 2 ** 30,
  /** Results of checks that are kept for each stack. */
  results: 5,
  /** Characters of a failed test stack's output that are kept. */
  logLength: 15_000,
} as const;
export const TEST_STACK_DEFAULTS = { lifetimeMs: 3_600_000, waitTimeoutMs: 300_000 } as const;

/** `look`: for a person. `check` and `update`: the master judges it, and then removes it. */
export const Purpose = Type.Enum(['look', 'check', 'update']);
export type Purpose = Static<typeof Purpose>;

const TestStackSnapshot = Closed({
  /** The real data set that it is a backup of. */
  set: DataSetIdSchema,
  root: ChunkIdSchema,
  at: Whole(),
  /** Of all its files. It is 0 if that is not known. */
  sizeBytes: Whole(),
  /** The machines that held it when the test stack began. The list is empty for an off-site snapshot. */
  holders: Type.Array(NodeIdSchema, { maxItems: 64 }),
  /** The off-site target that has it. */
  target: Type.Optional(Str(128)),
});
export type TestStackSnapshot = Static<typeof TestStackSnapshot>;

/** The part `from` of the snapshot with this index becomes the part `to` of the test stack's task `task`, such as `volume/NAME`. */
const TestStackPart = Closed({ snapshot: Whole(), from: Str(128), task: StackName, to: Str(128) });
export type TestStackPart = Static<typeof TestStackPart>;

/** The records version that has `startedOn` and `ports` in a test stack. */
export const TEST_STACK_PORTS_VERSION = 15;

export const PortNumber = Type.Integer({ minimum: 1, maximum: 65_535 });
const TestStackPort = Closed({
  /** The test stack's task that has the network of `service`. */
  task: StackName,
  service: Str(63),
  container: PortNumber,
  hostIp: Str(45),
  host: PortNumber,
  /** The real service has a reverse proxy in front of this port. */
  isProxied: Type.Boolean(),
});
export type TestStackPort = Static<typeof TestStackPort>;

export const TestStack = Closed({
  /** The test stack's own stack name. */
  name: StackName,
  /** The real stack. */
  stack: StackName,
  purpose: Purpose,
  /** All its tasks run on this machine. */
  node: NodeIdSchema,
  createdAt: Whole(),
  expiresAt: Whole(),
  /** The machines that were down when it began. The failure of any other ends it. */
  absent: Type.Array(NodeIdSchema, { maxItems: 512 }),
  /** The master's term when it began. A check or a trial ends with that term. */
  term: Whole(),
  snapshots: Type.Array(TestStackSnapshot, { maxItems: TEST_STACK_LIMITS.snapshots }),
  parts: Type.Array(TestStackPart, { maxItems: TEST_STACK_LIMITS.parts }),
  notes: TestStackNotes,
  /** The only machine that listens on its `ports`. */
  startedOn: Type.Optional(NodeIdSchema),
  ports: Type.Optional(Type.Array(TestStackPort, { maxItems: TEST_STACK_LIMITS.ports })),
});
export type TestStack = Static<typeof TestStack>;

/** By the test stack's name. The record and its tasks are added and removed together. In stored names, `copy` is a test stack. */
export const testStacks = defineRecord({ prefix: 'stack-copy', schema: TestStack });

/** Which data a test stack starts from. Without any field, the newest backups in the cluster. */
export const DataChoice = Closed({
  point: Type.Optional(PointId),
  atMs: Type.Optional(Type.Integer({ minimum: 0, description: 'the last backups up to this time, in epoch ms' })),
  backups: Type.Optional(
    Type.Array(Str(128), {
      minItems: 1,
      maxItems: TEST_STACK_LIMITS.snapshots,
      description: 'ids of backups or branches',
    }),
  ),
  offsite: Type.Optional(
    Type.Union([Type.Literal(true), Str(128)], { description: 'use off-site snapshots, of any target or this one' }),
  ),
});
export type DataChoice = Static<typeof DataChoice>;

export const CheckRequest = Closed({
  ...DataChoice.properties,
  node: Type.Optional(Type.String({ maxLength: 128, description: 'the machine to use' })),
  waitTimeoutMs: Type.Integer({
    minimum: 1000,
    maximum: MAX_UPDATE_MS,
    description: 'how long the services may take to become healthy',
  }),
});
export type CheckRequest = Static<typeof CheckRequest>;

export const CheckSchedule = Closed({
  ...Type.Pick(CheckRequest, ['offsite', 'node', 'waitTimeoutMs']).properties,
  cron: Str(128),
  timezone: Str(64),
  nextAt: Null(Whole()),
});
export type CheckSchedule = Static<typeof CheckSchedule>;

export const CheckResult = Closed({
  ...TrialResult.properties,
  /** The log index at which the check was requested. */
  id: Whole(),
  isScheduled: Type.Boolean(),
  /** It used older backups that somebody chose, so it says nothing about the newest. */
  isChosen: Type.Optional(Type.Literal(true)),
  isOffsite: Type.Optional(Type.Literal(true)),
});
export type CheckResult = Static<typeof CheckResult>;

const StackChecks = Closed({
  /** Oldest first. */
  results: Type.Array(CheckResult, { maxItems: TEST_STACK_LIMITS.results + 1 }),
  /** The last check of the newest backups that passed. */
  passed: Type.Optional(CheckResult),
});
export type StackChecks = Static<typeof StackChecks>;

export const PendingCheck = Closed({ id: Whole(), at: Whole(), isScheduled: Type.Boolean(), request: CheckRequest });
export type PendingCheck = Static<typeof PendingCheck>;

// The key of each of these tables is the real stack's name.
export const checkSchedules = defineRecord({
  prefix: 'stack-check-schedule',
  schema: CheckSchedule,
  exportedSince: since,
  restorable: true,
});
/** A check that waits for its turn, or runs. */
export const pendingChecks = defineRecord({ prefix: 'stack-checking', schema: PendingCheck });
export const stackChecks = defineRecord({ prefix: 'stack-check', schema: StackChecks });
export const FailureLog = Closed({
  at: Type.Integer({ minimum: 0, description: 'epoch ms' }),
  purpose: Purpose,
  text: Str(TEST_STACK_LIMITS.logLength),
});
/** The output of the last check that failed, and of the last trial, oldest first. */
export const failureLogs = defineRecord({
  prefix: 'stack-copy-log',
  schema: Type.Array(FailureLog, { maxItems: 2 }),
});

/** The last check of the stack's newest backups, whatever its outcome. `status` and alerts report this one. */
export const lastCheck = (state: ClusterState, stack: string): CheckResult | undefined =>
  stackChecks.get(state, stack)?.results.findLast(({ isChosen }) => !isChosen);
