import { type Static, type TSchema, Type } from 'typebox';
import type { EndCause, MoveCause, ReplicaCause } from '#model/cause.ts';
import { LastOutput } from '#model/last-output.ts';
import { OffsiteCoverageView } from '#model/offsite-views.ts';
import { OUTAGE_PHASES } from '#model/outage.ts';
import { Slowness } from '#model/slowness.ts';
import {
  MACHINE_LOSS_FIELDS,
  Nullable,
  OnlyCopiesView,
  ReplicationView,
  RestoreReportView,
  TaskDataView,
} from './schemas-data.ts';
import { BACKUP_REASONS, PROBLEM_FIELDS } from './schemas-problems.ts';
import { CopyOfField } from '#model/test-stack-views.ts';

// The API's words: stable field names, one schema for validation, the OpenAPI document and the client's types.

const FaultView = Type.Object({
  kind: Type.String({ description: 'the check that found it' }),
  affects: Type.Array(Type.String({ description: 'service-network | published-ports | storage' })),
  cause: Type.String(),
  remedy: Type.String(),
  stacks: Type.Optional(Type.Array(Type.String(), { description: 'the adopted stacks that it concerns' })),
  recovering: Type.Optional(Type.Literal(true, { description: 'its check passes again, but not yet for long enough' })),
});
export type FaultView = Static<typeof FaultView>;

/** Open, so that later releases can add kinds and fields. */
const CauseView = <T>(description: string) =>
  Type.Optional(Type.Unsafe<T>(Type.Object({ kind: Type.String() }, { additionalProperties: true, description })));

export const NodeView = Type.Object({
  id: Type.String(),
  name: Type.String(),
  status: Type.String({ description: 'alive | suspect | agent-down | dead | left | unknown' }),
  role: Type.String({ description: 'master | voter | learner | witness' }),
  availability: Type.String({ description: 'active | drain' }),
  address: Type.String(),
  version: Type.String(),
  cpus: Type.Number(),
  memoryBytes: Type.Number(),
  labels: Type.Record(Type.String(), Type.String()),
  os: Type.String(),
  arch: Type.String(),
  runtimes: Type.Array(Type.String()),
  condition: Type.Optional(
    Type.String({ description: 'ok, or what keeps it from running tasks; empty unless it is alive' }),
  ),
  problems: Type.Array(Type.String()),
  faults: Type.Optional(Type.Array(FaultView, { description: "found by the machine's own checks" })),
  copies: Type.Number({ description: 'running replicas' }),
  onlyCopies: Type.Optional(
    Type.Array(OnlyCopiesView, { description: 'data that no other member has; in lists, only while it is away' }),
  ),
  priority: Type.Number(),
  incarnation: Type.Number(),
  factAgeMs: Nullable(Type.Number({ description: 'age of the newest fact about it; null if there is none' })),
  load: Nullable(Type.Unknown()),
  resources: Nullable(Type.Unknown()),
});
export type NodeView = Static<typeof NodeView>;

const FailoverWaitView = Type.Object(
  {
    slot: Type.Number(),
    node: Type.String(),
    kind: Type.String({ description: 'restart: its peer announced one. upgrade: it tries a new release' }),
    until: Type.Number({ description: "epoch ms, by the master's clock" }),
  },
  { description: 'the slot waits for its silent machine, and fails over at the deadline' },
);

const OUTAGE_FIELDS = {
  kind: Type.String({ description: 'failover | move' }),
  previousNode: Type.String(),
};

export const SlotView = Type.Object({
  slot: Type.Number(),
  node: Nullable(Type.String()),
  nodeId: Nullable(Type.String()),
  state: Type.String(),
  generation: Type.String(),
  startedAt: Nullable(Type.Number({ description: 'epoch ms' })),
  health: Type.String(),
  exitCode: Nullable(Type.Number()),
  lastExitCode: Type.Optional(Type.Number({ description: 'of the run before, once it has been restarted' })),
  restarts: Type.Number(),
  error: Type.String(),
  cause: CauseView<ReplicaCause>(
    'of the error: image-transfer | image-missing | unhealthy | frozen | port-in-use | dependency | queued | filling | fill-failed',
  ),
  handle: Type.String(),
  fault: Type.Optional(FaultView),
  failoverWait: Type.Optional(FailoverWaitView),
  waitsFor: Type.Optional(Type.String({ description: 'its last machine, if that is away and no other has taken it' })),
  unsavedData: Type.Optional(
    Type.Object(
      { problem: Type.String(), next: Type.String() },
      { description: 'set if it waits for that machine, because no other has its newest writes' },
    ),
  ),
  outage: Type.Optional(
    Type.Object(
      { ...OUTAGE_FIELDS, seconds: Type.Number({ description: 'so far' }) },
      { description: 'from the loss of its replica until a successor is healthy, as this peer has seen it' },
    ),
  ),
  containerData: Type.Optional(
    Type.Array(Type.String(), {
      description: 'where its container has data outside volumes, which no other machine has',
    }),
  ),
  restore: Type.Optional(RestoreReportView),
  replication: Type.Optional(ReplicationView),
  ports: Type.Array(
    Type.Object({
      container: Type.Number(),
      host: Type.Number(),
      protocol: Type.String(),
      hostIp: Type.Optional(Type.String()),
    }),
  ),
});
export type SlotView = Static<typeof SlotView>;

const SHARE_FIELDS = {
  shares: Type.Optional(
    Type.Array(Type.Object({ target: Type.String(), share: Type.String() }), {
      description: 'its mounts on shared storage',
    }),
  ),
  shareProblems: Type.Optional(
    Type.Array(Type.String(), { description: 'machine: a share that hangs, fails or is not mounted there' }),
  ),
};

export const TaskView = Type.Object({
  id: Type.String(),
  name: Type.String(),
  image: Type.String(),
  newerImage: Type.Optional(
    Type.String({ description: 'the digest of a newer image that a check found under its tag' }),
  ),
  imageMissingOn: Type.Optional(
    Type.Array(Type.String(), {
      description: 'machines with an in-sync copy or a standby of its data that are yet to get its image',
    }),
  ),
  command: Type.Array(Type.String()),
  runtime: Type.String(),
  node: Type.String({ description: 'node of slot 0, or of all slots, comma-separated' }),
  state: Type.String({ description: 'pending | starting | running | degraded | stopped | finished | failed' }),
  generation: Type.String(),
  desired: Type.String(),
  error: Type.String(),
  startedAt: Nullable(Type.Number()),
  acceptedAt: Type.Number(),
  specVersion: Type.Number(),
  update: Type.Optional(
    Type.Object(
      {
        revision: Type.Number(),
        status: Type.String({ description: 'updating | completed | rolling-back | rolled-back | paused | failed' }),
        message: Type.String(),
        updated: Type.Number({ description: 'replicas that were given this revision' }),
      },
      { description: 'the latest update' },
    ),
  ),
  onPartition: Type.String(),
  mode: Type.Optional(Type.String({ description: 'global: one replica on every machine' })),
  group: Type.Optional(Type.String({ description: 'the task whose machine and volumes it shares' })),
  stack: Type.Optional(Type.String({ description: 'the stack that it belongs to' })),
  copyOf: CopyOfField,
  job: Type.String({ description: 'empty: of none' }),
  labels: Type.Record(Type.String(), Type.String()),
  endpoints: Type.Optional(
    Type.Array(Type.String(), { description: 'floating address and ingress ports, such as *:8080->80/tcp' }),
  ),
  publishedOn: Type.Optional(
    Type.Array(Type.String(), {
      description: 'the only machines at which its ingress ports answer; absent if all publish them',
    }),
  ),
  domains: Type.Optional(
    Type.Array(Type.String(), { description: 'where it is served over HTTPS: NAME or NAME/PATH' }),
  ),
  managed: Type.Optional(Type.Boolean({ description: 'the cluster runs it for the domains or its address' })),
  slots: Type.Array(SlotView),
  data: Nullable(TaskDataView),
  imageVolumes: Type.Optional(
    Type.Array(Type.Object({ name: Type.String(), path: Type.String() }), {
      description: "adopted from the image's VOLUME paths",
    }),
  ),
  ...MACHINE_LOSS_FIELDS,
  noDataYet: Type.Optional(Type.Boolean({ description: 'it has never run, so its volumes hold nothing' })),
  ...SHARE_FIELDS,
  offsite: Type.Optional(OffsiteCoverageView),
  backInMs: Type.Optional(
    Type.Number({
      description:
        'if its machine were lost, by the CPU time of its start and those before it; absent if that is little',
    }),
  ),
  lacksRoom: Type.Optional(Type.Boolean({ description: 'if its machine were lost, it would wait for room' })),
  need: Type.Optional(
    Type.Object(
      { memoryBytes: Type.Number(), usualBytes: Type.Number(), cpus: Type.Number() },
      {
        description: 'as measured for one replica: its recent peak of memory, its usual memory, and its mean CPU usage',
      },
    ),
  ),
  readyInMs: Type.Optional(Type.Number({ description: 'the estimate while it waits for its turn to start' })),
});
export type TaskView = Static<typeof TaskView>;

/** What an answer cannot know is said with it: how many peers' facts it rests on, and the age of the oldest. */
export const Knowledge = Type.Object({
  peers: Type.Number(),
  of: Type.Number(),
  appliedIndex: Type.Number(),
  hasQuorum: Type.Boolean(),
});
export const itemsOf = <T extends TSchema>(item: T) => Type.Object({ items: Type.Array(item) });
export const listOf = <T extends TSchema>(item: T) =>
  Type.Object({ items: Type.Array(item), seenBy: Knowledge, oldestFactMs: Type.Number() });

export const TaskList = Type.Object({ ...listOf(TaskView).properties, ...PROBLEM_FIELDS });
export type TaskList = Static<typeof TaskList>;

export const ClusterView = Type.Object({
  clusterId: Type.String(),
  name: Type.String(),
  epoch: Type.Number(),
  self: Type.String(),
  master: Nullable(Type.String()),
  masterName: Nullable(Type.String()),
  term: Type.Number(),
  quorum: Type.Object({ needed: Type.Number(), alive: Type.Number(), ok: Type.Boolean() }),
  voters: Type.Array(Type.String()),
  voting: Type.Object({
    hasMajority: Type.Boolean({ description: 'enough voters are in reach, with or without a master' }),
    outgoing: Nullable(Type.Array(Type.String(), { description: 'the previous voters, during a change' })),
    catchingUp: Type.Array(Type.String(), { description: 'voters whose log was lost or rolled back' }),
    cutOff: Type.Optional(
      Type.Array(Type.String(), {
        description: 'live voters that receive no records; without a master, those that this peer does not reach',
      }),
    ),
    shrink: Type.Boolean({ description: 'the setting shrinkVoters' }),
  }),
  soleRelays: Type.Optional(
    Type.Array(
      Type.Object({
        name: Type.String(),
        separates: Type.Array(Type.Array(Type.String()), { description: 'the groups that its loss would leave' }),
        majority: Type.Boolean({ description: 'one of them would have a majority of the voters' }),
      }),
      { description: 'machines that are the only connection between others' },
    ),
  ),
  defaultReplication: Type.Optional(Type.String({ description: 'sync or none, if cluster configure has set it' })),
  commit: Type.Number(),
  applied: Type.Number(),
  peers: Type.Array(
    Type.Object({ id: Type.String(), name: Type.String(), status: Type.String(), seenBy: Type.Array(Type.String()) }),
  ),
  pendingSubmissions: Type.Number(),
  epochId: Type.String(),
  /** Peers in reach that are of an epoch which does not follow from this one: an operator must choose. */
  conflicts: Type.Array(Type.Object({ peer: Type.String(), epoch: Type.Number(), epochId: Type.String() })),
  /** After a recovery by force: voters of the epoch before that may still grant leases. */
  unaccounted: Type.Array(Type.String()),
  /** Null while a majority is in reach. `waiting`: why slots (`TASKID.SLOT`) have no replica on this side, by its caretaker. */
  side: Nullable(
    Type.Object({
      sinceMs: Type.Number(),
      caretaker: Nullable(Type.String()),
      waiting: Type.Record(Type.String(), Type.String()),
    }),
  ),
  /** The records version in use, the highest that this peer supports, and the machines that must be upgraded or come online first. */
  version: Type.Object({ current: Type.Number(), supported: Type.Number(), waitingFor: Type.Array(Type.String()) }),
  /** Machines that this peer refused within the last hour, as too old or as a duplicate of a member. */
  rejected: Type.Array(Type.Object({ peer: Type.String(), address: Type.String(), reason: Type.String() })),
  /** Members of whom this peer drops messages, or which it keeps away (`heldOffMs` > 0). */
  misconduct: Type.Array(
    Type.Object({ peer: Type.String(), what: Type.String(), dropped: Type.Number(), heldOffMs: Type.Number() }),
  ),
  ...PROBLEM_FIELDS,
  oldestFactMs: Type.Number(),
});
export type ClusterView = Static<typeof ClusterView>;

export const RecoveryView = Type.Object({
  epoch: Type.Number(),
  /** False: the cluster had been recovered already, and the named machines were taken for dead. */
  started: Type.Boolean(),
});
export type RecoveryView = Static<typeof RecoveryView>;

export const DecisionView = Type.Object({
  at: Type.Number({ description: 'epoch ms' }),
  index: Type.Number(),
  slot: Type.Number({ description: '-1 = the whole task' }),
  by: Type.String(),
  what: Type.String(),
  generation: Nullable(Type.String()),
  node: Nullable(Type.String()),
  reason: Type.String(),
  cause: CauseView<MoveCause>('why the slot left a machine, such as lost, fault, drain or operator'),
  evidence: Type.Array(Type.String()),
  restore: Type.Optional(RestoreReportView),
  outage: Type.Optional(
    Type.Object(
      {
        ...OUTAGE_FIELDS,
        phases: Type.Array(
          Type.Object({ phase: Type.String({ description: OUTAGE_PHASES.join(' | ') }), ms: Type.Number() }),
        ),
      },
      { description: 'of `recovered`: how long the replica was away' },
    ),
  ),
});
export type DecisionView = Static<typeof DecisionView>;

/** Why slots have no machine, as the master found at its last try. */
export const WaitingView = Type.Object({
  reason: Type.String(),
  slots: Type.Array(Type.Number()),
  rejections: Type.Array(Type.Object({ node: Type.String(), filter: Type.String(), reason: Type.String() })),
});
export type WaitingView = Static<typeof WaitingView>;

export const TaskDetail = Type.Object({
  ...TaskView.properties,
  spec: Type.Unknown({ description: 'the task document with every default filled in' }),
  decisions: Type.Array(DecisionView),
  waiting: Nullable(WaitingView),
});
export type TaskDetail = Static<typeof TaskDetail>;

export const WhyView = Type.Object({
  id: Type.String(),
  name: Type.String(),
  now: Type.String({ description: 'state, and its error if any' }),
  rejections: Type.Array(Type.String({ description: 'machine: why it will not do' })),
  faults: Type.Optional(
    Type.Array(Type.String(), { description: 'machine: cause and remedy of a fault that affects it' }),
  ),
  failoverWaits: Type.Optional(Type.Array(FailoverWaitView)),
  noMajority: Type.Optional(Type.String({ description: 'why this peer has no majority, and the effect on the task' })),
  ...BACKUP_REASONS,
  replication: Type.Optional(Type.Array(Type.String(), { description: 'the state of its replicated volumes' })),
  git: Type.Optional(Type.Array(Type.String(), { description: "its stack's commit, and what waits or has failed" })),
  ...SHARE_FIELDS,
  slowness: Type.Optional(Slowness),
  decisions: Type.Array(DecisionView),
  lastOutput: Type.Optional(LastOutput),
});
export type WhyView = Static<typeof WhyView>;

/** A committed change. */
export const EndsHistory = Type.Optional(
  Type.Array(Type.String(), { description: 'of a change of tasks: those warnings that are about the loss of backups' }),
);

export const ChangeView = Type.Object({
  index: Type.Number({ description: 'log index of the change' }),
  copies: Type.Number({ description: 'machines known to hold it; 1 = this one change would die with its machine' }),
  changed: Type.Boolean({ description: 'false: everything was so already, nothing was committed' }),
  warnings: Type.Optional(Type.Array(Type.String())),
  endsHistory: EndsHistory,
});
export type ChangeView = Static<typeof ChangeView>;

export const VerdictView = Type.Object({
  id: Type.String(),
  verdict: Type.String({ description: 'accepted | refused | removed | pending | unknown' }),
  reason: Type.String(),
  cause: CauseView<EndCause>('how a task with autoRemove ended: finished | stopped | failed'),
});
export type VerdictView = Static<typeof VerdictView>;

export const TokenView = Type.Object({
  token: Type.String(),
  expiresAt: Type.Number({ description: 'epoch ms' }),
  uses: Type.Number(),
});
export const SettingView = Type.Object({
  key: Type.String(),
  value: Type.String(),
  origin: Type.String({ description: 'default | file | env | flag' }),
});

export const EventView = Type.Object({
  index: Type.Number(),
  at: Type.Number(),
  type: Type.String(),
  subject: Type.String(),
  message: Type.String(),
  role: Type.Optional(Type.String({ description: "of a role event: the peer's new role, such as leader" })),
  restore: Type.Optional(RestoreReportView),
});
export type EventView = Static<typeof EventView>;

export const SubmitView = Type.Object({
  id: Type.String(),
  name: Type.String(),
  status: Type.String({ description: 'accepted | published' }),
  warnings: Type.Optional(Type.Array(Type.String())),
  replicationWarnings: Type.Optional(Type.Array(Type.String(), { description: 'those of warnings about replication' })),
  endsHistory: EndsHistory,
  index: Type.Number(),
});
export type SubmitView = Static<typeof SubmitView>;

/** What a replica uses. Peers exchange these fields too. */
export const USAGE = {
  cpuCores: Type.Number(),
  memoryBytes: Type.Number(),
  memoryLimitBytes: Nullable(Type.Number()),
  networkRxBytes: Type.Number(),
  networkTxBytes: Type.Number(),
  diskReadBytes: Type.Number(),
  diskWriteBytes: Type.Number(),
  pids: Type.Number(),
};
export const StatsView = Type.Object({ task: Type.String(), slot: Type.Number(), node: Type.String(), ...USAGE });
export type StatsView = Static<typeof StatsView>;

const MissingGrant = Type.Object({
  entry: Type.String(),
  nodes: Type.Array(Type.String()),
  stack: Type.Optional(Type.String({ description: 'the stack to grant it to' })),
  task: Type.Optional(Type.String({ description: 'or the task; with neither, it takes a grant for every task' })),
});
export const MissingGrants = Type.Array(MissingGrant, {
  description: 'allow-list entries that the tasks need, with the machines that lack them; absent if there are none',
});
export type MissingGrants = Static<typeof MissingGrants>;

export const ErrorView = Type.Object({
  error: Type.Object({
    code: Type.String(),
    kind: Type.Optional(Type.String({ description: 'tells apart some failures that have the same code' })),
    message: Type.String(),
    hint: Type.Optional(Type.String()),
    missingGrants: Type.Optional(MissingGrants),
    details: Type.Array(
      Type.Object({
        path: Type.String(),
        message: Type.String(),
        file: Type.Optional(Type.String()),
        line: Type.Optional(Type.Number()),
        column: Type.Optional(Type.Number()),
      }),
    ),
  }),
});
export type ErrorView = Static<typeof ErrorView>;
