import { type Static, Type } from 'typebox';
import { KEPT_FOR } from '#model/kept-backups.ts';
import { Differs, LastFailoverView, LostWritesView, MissingSeconds } from './schemas-lost-writes.ts';

// The API's words for backups, branches and what would be lost.

export const Nullable = <T extends Parameters<typeof Type.Union>[0][number]>(t: T) => Type.Union([t, Type.Null()]);

const HeldView = Type.Object({
  backup: Type.String(),
  cause: Type.String({ description: 'shrunk | mismatch | rewritten' }),
  offsiteAt: Type.Optional(
    Type.Number({ description: 'epoch ms: it is only in the last off-site snapshot up to then' }),
  ),
  liveFolder: Type.Optional(Type.String({ description: 'whose files were deleted after this backup' })),
  reason: Type.String(),
});

const BackupsSummary = Type.Object({
  count: Type.Number(),
  oldestAt: Type.Number({ description: 'epoch ms' }),
  newestAt: Type.Number({ description: 'epoch ms' }),
  sizeBytes: Type.Number({ description: 'of the data in the largest' }),
});

export const OnlyCopiesView = Type.Object({
  set: Type.String(),
  backups: Type.Optional(BackupsSummary),
  hasVolume: Type.Optional(Type.Boolean({ description: 'the only in-sync copy of its replicated volume' })),
  inTrash: Type.Optional(Type.Boolean()),
});

/** What would survive if the task's machine died now. With several replicas, the worst case. */
export const TaskDataView = Type.Object({
  recoveryPointAt: Nullable(
    Type.Number({ description: 'epoch ms: all that was written before is elsewhere too; null = nothing is' }),
  ),
  final: Type.Optional(
    Type.Boolean({
      description: 'it does not run, and its last machine confirms that the backup has all that it wrote',
    }),
  ),
  overdue: Type.Optional(
    Type.Boolean({ description: 'it runs, and no backup has completed for both three intervals and 2 minutes' }),
  ),
  progress: Type.Optional(
    Type.Object(
      {
        doneBytes: Type.Number(),
        totalBytes: Type.Number(),
        isSending: Type.Optional(
          Type.Boolean({ description: 'all is read; `doneBytes` counts compressed bytes sent' }),
        ),
      },
      { description: 'of a backup that is running and takes long' },
    ),
  ),
  copies: Type.Number({
    description:
      'machines in reach that hold the newest backup, besides the one that runs the task, unless the other live copy of its large volume has none',
  }),
  copiesWanted: Type.Number(),
  excluded: Type.Optional(
    Type.Array(Type.String(), {
      description: 'the machines that its constraints exclude, if they leave none for a copy',
    }),
  ),
  history: Type.Optional(
    Type.String({ description: 'one-machine | offsite, with which the cluster takes no backups; absent for cluster' }),
  ),
  outOfReach: Type.Optional(
    Type.Object(
      { ...BackupsSummary.properties, nodes: Type.Array(Type.String()) },
      { description: 'backups and branches whose holders are all away' },
    ),
  ),
  verifiedAt: Nullable(Type.Number({ description: 'epoch ms of the last trial restore' })),
  verifiedError: Type.String({ description: 'empty: it was as saved' }),
  comparedAt: Type.Optional(Type.Number({ description: 'epoch ms of the last comparison with the live volume' })),
  comparedError: Type.Optional(Type.String({ description: 'how backup and volume differed; absent if they did not' })),
  leftOutDirectories: Type.Optional(
    Type.Array(Type.String(), {
      description: 'mounted directories and subvolumes in its volumes, which no backup has',
    }),
  ),
  held: Type.Optional(
    Type.Array(HeldView, { description: 'backups kept until released, because later ones may be bad' }),
  ),
  spared: Type.Optional(
    Type.Array(Type.String(), {
      description: 'backups from before a loss of old data, which thinning does not remove',
    }),
  ),
  thinned: Type.Optional(
    Type.Object(
      { backups: Type.Number(), oldestAt: Type.Number({ description: 'epoch ms' }) },
      { description: 'backups that the policy would keep, but that were removed for lack of space' },
    ),
  ),
  drilledAt: Nullable(Type.Number({ description: 'epoch ms of the last try TASK --check' })),
  drilledError: Type.String({ description: 'empty: it passed' }),
  recoveryMs: Nullable(
    Type.Number({
      description:
        'expected from the death of its machine to its start elsewhere; after try TASK --check, until it is healthy',
    }),
  ),
  branches: Type.Number({ description: 'undo points and lost writes' }),
  lostWrites: Type.Optional(Type.Array(LostWritesView, { description: 'those not yet marked as seen, oldest first' })),
  lastFailover: Type.Optional(LastFailoverView),
  error: Type.String({ description: 'why there is no newer backup; empty when all is well' }),
});
export type TaskDataView = Static<typeof TaskDataView>;

/** A slot's replicated volume. The optional fields come from the primary, and are absent if it has not reported. */
const HostPathView = Type.Object({
  path: Type.String(),
  node: Type.String(),
  set: Type.String({ description: 'the data set that holds its backups' }),
  isFile: Type.Optional(Type.Boolean()),
  isOff: Type.Optional(Type.Boolean({ description: 'the task has backup: off' })),
  isAway: Type.Optional(Type.Boolean({ description: 'its machine does not answer' })),
  next: Type.Optional(Type.String({ description: 'the command that copies its newest backup to the path' })),
  data: TaskDataView,
});
export type HostPathView = Static<typeof HostPathView>;
export const HostPathBackups = Type.Optional(
  Type.Array(HostPathView, { description: 'the host paths in which it has data' }),
);

export const ReplicationView = Type.Object({
  state: Type.String({ description: 'starting | in-sync | catching-up | degraded' }),
  primary: Nullable(Type.String({ description: 'the machine that mounts the volume, or did so last' })),
  inSync: Type.Array(Type.String(), { description: 'live machines that have every flushed write' }),
  copies: Type.Number({ description: 'copies wanted, including the primary' }),
  minCopies: Type.Number(),
  catchingUp: Type.Array(Type.Object({ node: Type.String(), percent: Type.Number() })),
  connecting: Type.Array(Type.Object({ node: Type.String(), error: Type.String() }), {
    description: 'copies without a connection to the primary, and why the last attempt failed',
  }),
  reason: Type.String({ description: 'why it is degraded; otherwise empty' }),
  isAlone: Type.Optional(Type.Boolean({ description: 'the cluster has no other machine that could hold a copy' })),
  hasLostData: Type.Optional(Type.Boolean({ description: 'no reachable copy has a good version of some data' })),
  writesWaiting: Type.String({ description: 'why writes wait; empty if they are not known to' }),
  stalledMs: Type.Optional(Type.Number({ description: 'how long a write or flush has been waiting' })),
  error: Type.Optional(
    Type.String({ description: "a failure of the primary's disk or file system; empty if there is none" }),
  ),
  differingPieces: Type.Optional(Type.Number({ description: 'pieces of 256 KiB that differ and are not repaired' })),
  repairedPieces: Type.Optional(Type.Number({ description: 'since the primary opened the volume' })),
  sizeBytes: Type.Optional(Type.Number({ description: 'of the file system' })),
  usedBytes: Type.Optional(Type.Number()),
});
export type ReplicationView = Static<typeof ReplicationView>;

export const BackupView = Type.Object({
  id: Type.String(),
  set: Type.String({ description: 'the slot that it is of: TASK.SLOT' }),
  task: Type.String(),
  slot: Type.Number(),
  kind: Type.String({ description: 'backup | branch' }),
  pinned: Type.Boolean({ description: 'it does not expire' }),
  keptFor: Type.Optional(Type.Enum(KEPT_FOR, { description: 'why it is pinned' })),
  newest: Type.Boolean({ description: 'the next replica begins with it' }),
  restored: Type.Optional(Type.Boolean({ description: 'it counts as the newest, although a later one exists' })),
  at: Type.Number({ description: 'epoch ms: all that was written before is in it' }),
  spanMs: Type.Optional(Type.Number({ description: 'writes made up to this long after `at` may be in it too' })),
  source: Type.String({ description: 'machine that ran the task' }),
  holders: Type.Array(Type.String()),
  copies: Type.Number({ description: 'holders in reach, counted like the copies of its task' }),
  copiesWanted: Type.Number(),
  underReplicated: Type.Boolean(),
  files: Type.Number(),
  sizeBytes: Type.Number(),
  newBytes: Type.Number({ description: 'stored for it alone, compressed' }),
  leftOut: Type.Optional(
    Type.Number({ description: 'sockets, devices, mount points and subvolumes; absent: not counted' }),
  ),
  held: Type.Optional(Type.String({ description: 'why it is kept until it is released' })),
  generation: Type.String(),
  reason: Type.String({ description: 'why it is a branch' }),
  restoredAt: Type.Optional(Type.Number({ description: 'epoch ms at which it was last restored' })),
  setAsideAt: Type.Optional(Type.Number({ description: 'epoch ms at which it became a branch' })),
  isUndoPoint: Type.Optional(
    Type.Boolean({ description: 'a branch that a restore replaced; a backup may have the same id' }),
  ),
  replacedBy: Type.Optional(Type.String({ description: 'of an undo point: the backup that was restored' })),
  expiresAt: Type.Optional(Type.Number({ description: 'of an undo point, in epoch ms' })),
  differs: Type.Optional(Differs),
  isSeen: Type.Optional(Type.Boolean({ description: 'of lost writes: they are no longer reported' })),
});
export type BackupView = Static<typeof BackupView>;

/** The data of one slot. */
const Label = Type.String({ description: 'as its owner knows it: the Compose name, ./PATH, or the mount path' });

export const VolumeView = Type.Object({
  id: Type.String({ description: 'TASK.SLOT' }),
  task: Type.String(),
  slot: Type.Number(),
  removed: Type.Boolean({ description: 'its task is gone; the next one of that name finds the data' }),
  volumes: Type.Array(Type.Object({ name: Type.String(), path: Type.String(), label: Type.Optional(Label) })),
  hostPath: Type.Optional(
    Type.Object({ path: Type.String(), node: Type.String() }, { description: 'the host path whose backups these are' }),
  ),
  filesOf: Type.Optional(
    Type.Object({ task: Type.String(), label: Label }, { description: 'for uploaded project files: a mount of them' }),
  ),
  node: Nullable(Type.String({ description: 'where the task runs' })),
  files: Type.Number(),
  sizeBytes: Type.Number(),
  backups: Type.Number(),
  ...TaskDataView.properties,
  replication: Type.Optional(ReplicationView),
  checks: Type.Optional(
    Type.Array(
      Type.Object({
        kind: Type.String({ description: 'what is compared: copies | backup | standby' }),
        node: Type.String(),
        finishedAt: Nullable(Type.Number({ description: 'epoch ms at which it last got through all of the data' })),
        percent: Type.Optional(Type.Number({ description: 'of the pass that is under way' })),
      }),
      { description: 'the background checks that have begun while the task runs on its present machine' },
    ),
  ),
});
export type VolumeView = Static<typeof VolumeView>;

export const DrillView = Type.Object({
  set: Type.String(),
  backup: Type.String(),
  node: Type.String({ description: 'where the temporary replica ran' }),
  at: Type.Number(),
  sizeBytes: Type.Number(),
  restoreMs: Type.Number({ description: 'time to transfer and restore its data' }),
  startMs: Type.Number({ description: 'from its start until it was healthy' }),
  ok: Type.Boolean(),
  error: Type.String(),
});
export type DrillView = Static<typeof DrillView>;

export const VolumeDetail = Type.Object({
  ...VolumeView.properties,
  drill: Nullable(DrillView),
  kept: Type.Array(BackupView),
});
export type VolumeDetail = Static<typeof VolumeDetail>;

export const UnsavedWarnings = Type.Optional(
  Type.Array(Type.String(), { description: 'about last writes that could not be backed up first, and damaged files' }),
);

export const ReplacedData = Type.Object({
  items: Type.Array(
    Type.Object({
      set: Type.String(),
      backup: Type.String(),
      former: Type.Optional(
        Type.String({ description: 'the undo point with the data from before; absent if it was the same' }),
      ),
    }),
  ),
  warnings: UnsavedWarnings,
});
export type ReplacedData = Static<typeof ReplacedData>;

export const RestoreView = Type.Object({
  backup: Type.String({ description: 'the backup that the task continues from' }),
  former: Nullable(Type.String({ description: 'the undo point with the state before; null: nothing differed' })),
  restarted: Type.Boolean(),
  warnings: UnsavedWarnings,
  into: Type.Optional(
    Type.String({
      description: 'TASK.SLOT that holds the volumes now, if they were restored into its data; `former` is its backup',
    }),
  ),
});
export type RestoreView = Static<typeof RestoreView>;

export const LiveCheckView = Type.Object({
  backup: Type.String(),
  node: Type.String({ description: 'where the replica runs' }),
  compared: Type.Number({ description: 'directory entries that had not changed since the backup' }),
  comparedBytes: Type.Number(),
  changed: Type.Number({ description: 'entries not compared, because they may have changed since' }),
  missing: Type.Number({ description: 'entries that the backup should have and lacks' }),
  different: Type.Number(),
  unreadable: Type.Number(),
  examples: Type.Array(Type.String(), { description: 'the first of those that are missing, different or unreadable' }),
  leftOut: Type.Number({ description: 'sockets, devices, mount points and subvolumes' }),
  leftOutExamples: Type.Array(Type.String()),
});
export type LiveCheckView = Static<typeof LiveCheckView>;

export const TrialView = Type.Object({
  set: Type.String(),
  backup: Type.String(),
  node: Type.String({ description: 'where it was restored' }),
  at: Type.Number(),
  sizeBytes: Type.Number(),
  ms: Type.Number({
    description: 'of the restore; 0 if a large replicated volume had no room for it, and its backup was only read',
  }),
  ok: Type.Boolean({ description: 'neither the restore nor the comparison with the live volume found a fault' }),
  error: Type.String(),
  restoreError: Type.Optional(Type.String({ description: 'of the restore alone; empty: it was as saved' })),
  live: Type.Optional(LiveCheckView),
  notCompared: Type.Optional(Type.String({ description: 'why `live` is absent' })),
});
export type TrialView = Static<typeof TrialView>;

export const LossView = Type.Object({
  task: Type.String(),
  stack: Type.Optional(Type.String()),
  slot: Type.Number(),
  runsOn: Nullable(Type.String({ description: 'where it would run; null: it would wait' })),
  reason: Type.String(),
  rejections: Type.Array(Type.String({ description: 'machine: why it will not do' })),
  data: Type.String({
    description:
      'none | ready | held (there already) | elsewhere (fetched first) | only-there (on the lost machine alone) | in-sync (another in-sync copy has every write) | backup-only (no in-sync copy would be left) | shared (on shared storage alone)',
  }),
  hostPaths: Type.Optional(
    Type.Array(Type.String(), { description: 'written on the lost machine, and in no backup elsewhere' }),
  ),
  hostPathBackups: HostPathBackups,
  containerData: Type.Optional(Type.Array(Type.String(), { description: 'in its container there, outside volumes' })),
  dataOwner: Type.Optional(Type.String({ description: 'the task with which the loss of its volumes is reported' })),
  recoveryPointAt: Nullable(Type.Number()),
  isOffsiteOnly: Type.Optional(Type.Boolean({ description: 'its backup.history is offsite' })),
  expectedMs: Nullable(Type.Number()),
  needBytes: Type.Optional(Type.Number({ description: 'its reserved or measured memory; absent if unknown' })),
  replacement: Type.Optional(
    Type.String({ description: 'the variant or fallback architecture that would run there in its place' }),
  ),
});
export type LossView = Static<typeof LossView>;

const YieldView = Type.Object({
  task: Type.String(),
  slot: Type.Number(),
  node: Type.String({ description: 'where it runs now' }),
  yieldsTo: Type.String(),
  runsOn: Nullable(Type.String({ description: 'where it would run then; null: it would wait' })),
  reason: Type.String(),
});

const OutcomeView = Type.Object({
  kind: Type.String({ description: 'chain | strategy' }),
  name: Type.String(),
  architecture: Type.Optional(Type.String({ description: "a strategy's active instance" })),
  state: Type.String({ description: 'healthy | degraded | down' }),
  reason: Type.String({ description: 'why it would not be healthy' }),
  replicas: Type.Array(
    Type.Object({
      name: Type.String({ description: 'of the handler or entity' }),
      variant: Type.Optional(Type.String()),
      node: Nullable(Type.String()),
    }),
  ),
});

export const WhatIfView = Type.Object({
  node: Type.String(),
  majority: Type.Boolean({ description: 'a majority of the voters would be left' }),
  separates: Type.Optional(
    Type.Array(Type.Array(Type.String()), { description: 'groups of machines that only this one connects' }),
  ),
  items: Type.Array(LossView),
  shortfall: Type.Optional(Type.Object({ problem: Type.String() }, { description: 'absent if everything has room' })),
  unpublished: Type.Optional(
    Type.Array(Type.String(), {
      description: 'tasks whose ports no other machine in reach publishes; absent if there are none',
    }),
  ),
  circles: Type.Optional(
    Type.Array(Type.Object({ task: Type.String(), problem: Type.String() }), {
      description: 'what the failover needs from tasks that cannot run before it; absent if there is nothing',
    }),
  ),
  yields: Type.Optional(Type.Array(YieldView, { description: 'replicas on other machines that would be evicted' })),
  plans: Type.Optional(
    Type.Array(OutcomeView, { description: 'chains and strategies that would change, as they would be' }),
  ),
  onlyThere: Type.Array(
    Type.String({ description: 'data of tasks that do not run, which no other machine in reach holds' }),
  ),
  soleImages: Type.Optional(
    Type.Array(Type.Object({ image: Type.String(), tasks: Type.Array(Type.String()) }), {
      description: 'images that neither another machine in reach nor a registry has; absent if there are none',
    }),
  ),
});
export type WhatIfView = Static<typeof WhatIfView>;

export const RestoreReportView = Type.Object(
  {
    source: Type.String({
      description: 'backup | replica (an in-sync copy) | local (data on its machine) | empty (there was no backup)',
    }),
    backup: Nullable(Type.String({ description: 'id of the backup that was restored' })),
    backupAt: Nullable(Type.Number({ description: 'epoch ms' })),
    previousNode: Type.String(),
    missingSeconds: MissingSeconds,
  },
  { description: 'what the replica started from after a failover or a move' },
);
export type RestoreReportView = Static<typeof RestoreReportView>;

export const SpacePlan = Type.Array(
  Type.Object({
    set: Type.String({ description: 'TASK.SLOT' }),
    bytes: Type.Number({ description: 'an upper bound: holes in files count, and compression does not' }),
    isUpload: Type.Boolean({ description: 'false if the cluster has the data already' }),
    machines: Type.Array(
      Type.Object({
        machine: Type.String(),
        holds: Type.Array(Type.Enum(['live', 'backup'])),
        neededBytes: Type.Number(),
        freeBytes: Type.Number({ description: 'after the data sets before this one' }),
      }),
    ),
    fits: Type.Boolean(),
    shortage: Type.Union([Type.Enum(['data', 'copies', 'backups']), Type.Null()]),
    choices: Type.Array(Type.Enum(['history-one-machine', 'history-offsite', 'no-replication', 'backup-off'])),
  }),
  { description: 'the disk space that large data will need on each machine' },
);
export type SpacePlan = Static<typeof SpacePlan>;

/** Of a task: what stays behind with its machine, or makes it wait for that. */
export const MACHINE_LOSS_FIELDS = {
  unprotected: Type.Optional(Type.Array(Type.String(), { description: 'paths of volumes that are not backed up' })),
  notReplicated: Type.Optional(
    Type.Enum(['not-yet', 'machine', 'settings'], {
      description:
        'it would wait for its machine, because its volumes are not converted yet, or that machine or its settings rule replication out',
    }),
  ),
  hostPaths: Type.Optional(
    Type.Array(Type.String(), { description: 'written on its machine, and in no backup elsewhere' }),
  ),
  hostPathBackups: HostPathBackups,
  isTiedToMachine: Type.Optional(
    Type.Boolean({ description: "it uses its machine's devices, Docker or address, and waits for it" }),
  ),
};
