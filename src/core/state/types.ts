import type { TSchema } from 'typebox';
import type { DataSetId, DataSetRecord } from '#model/backups.ts';
import type { DecodedCommand } from '#model/command-codec.ts';
import type { ApplyResult, Command, CommandMeta, FeatureCommand } from '#model/commands.ts';
import type { LogIndex, NodeId, TaskId, WallMs } from '#model/ids.ts';
import type {
  ClusterEvent,
  ClusterRecord,
  InvitationRecord,
  PeerRecord,
  SlotRecord,
  SubmissionVerdict,
  TaskRecord,
} from '#model/records.ts';
import type { Checked } from '#model/record-schemas.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { Heap } from '../heap.ts';
import type { Refusal } from './results.ts';
import type { OperationKind } from '#model/operations.ts';

// Types of the replicated state machine: `apply(state, index, command)` mutates the maps and returns what changed. It
// is deterministic: the same log gives the same state, puts and results on every peer.

export interface ClusterState {
  cluster: ClusterRecord | undefined;
  readonly peers: Map<NodeId, PeerRecord>;
  readonly invitations: Map<string, InvitationRecord>;
  readonly tasks: Map<TaskId, TaskRecord>;
  /** Task ids by name. */
  readonly taskNames: Map<string, TaskId>;
  /** The backups and branches of each slot, including those of removed tasks. */
  readonly dataSets: Map<DataSetId, DataSetRecord>;
  /** The outcome of each submission (accepted, refused or removed), remembered so that a retry changes nothing. */
  readonly verdicts: Map<TaskId, SubmissionVerdict>;
  readonly settings: Map<string, string>;
  /** Ring of the newest cluster events, oldest first; bounded by LIMITS.eventsKept. */
  readonly events: ClusterEvent[];
  /** Features' records by prefix, then id. Read and written through their descriptors. */
  readonly tables: Map<string, Map<string, unknown>>;
  readonly catalog: Catalog;
  applied: LogIndex;

  // Indexes over the records above, updated by every change so that no event needs a scan of all tasks. Not stored.

  /** Slots assigned to each node. No entry for a node without any. */
  readonly assignments: Map<NodeId, Map<SlotText, SlotRef>>;
  /** All assigned slots. */
  readonly openSlots: Map<SlotText, SlotRef>;
  /** Pending slots of running tasks, which the scheduler has to place. */
  readonly pendingSlots: Map<SlotText, SlotRef>;
  /** Closed slots of running tasks, which may be reassigned once their lease has expired. */
  readonly closedSlots: Map<SlotText, SlotRef>;
  /** Data sets of which each node holds a backup or a branch. No entry for a node without any. */
  readonly dataSetsByHolder: Map<NodeId, Set<DataSetId>>;
  readonly peerNames: Map<string, NodeId>;
  /** Refused and removed verdicts by the time they may be forgotten. */
  readonly forgetting: Heap<SubmissionVerdict>;
}

/** Collects what one command changes while it is applied. `by` and `at` are the command's proposer and timestamp. */
export interface Change {
  readonly state: ClusterState;
  readonly index: LogIndex;
  readonly by: NodeId;
  readonly at: WallMs;
  /** Last value per key wins. */
  readonly puts: Map<string, unknown>;
  readonly events: ClusterEvent[];
  readonly tasks: Set<TaskId>;
  readonly dataSets: Set<DataSetId>;
  peersChanged: boolean;
  /** The command changes several tasks, and has run `featureRefusal` on their final state already. */
  readonly isChecked?: true;
  /** Set by `openTrash`: the specs of the removed tasks, and the function that adds a record to their entry. */
  trash?: { readonly specs: readonly TaskSpec[]; keep(prefix: string, id: string, value: unknown): void } | undefined;
}

export interface RecordDescriptor {
  /** Its keys are `PREFIX/ID`. */
  readonly prefix: string;
  /** Set if `backup export --all` includes it: the first records version at which `cluster restore` can import it. */
  readonly exportedSince: number | undefined;
  readonly schema: TSchema;
  check(value: unknown): Checked<unknown>;
}

export interface CommandDescriptor<T = unknown> {
  readonly name: string;
  /** Refused when another peer forwards it: only the leader's controllers may decide it. */
  readonly leaderOnly: boolean;
  /** Slots that wait may fit a machine afterwards, so the master tries them again. */
  readonly affectsPlacement?: true;
  readonly schema: TSchema;
  check(body: unknown): Checked<unknown>;
  /** Deterministic, and must not throw. A refusal must leave the state unchanged, so check everything first. */
  apply(change: Change, body: T): ApplyResult;
  /** The operation that the command begins, if any. The command is refused while another conflicts with that. */
  begins?(state: ClusterState, body: T, by: NodeId): Claim | undefined;
  create(meta: CommandMeta, body: T): CommandMeta & FeatureCommand;
}

/** Runs after each successful command, in the same change, to keep a feature's records in step with others. Must be cheap. */
export interface ApplyHook {
  /** Entries before this records version are applied without the hook. */
  readonly since: number;
  run(change: Change, command: Command): void;
  /** May adjust the record of an accepted update that would replace the task's replicas, before it is stored. */
  onTaskUpdate?(change: Change, before: TaskRecord, after: TaskRecord): TaskRecord;
  /** May refuse a new or updated task before anything changes. */
  checkTask?(state: ClusterState, id: TaskId, spec: TaskSpec): Refusal | undefined;
  /** Names the part of this feature that listens on a TCP port of every machine, such as `strategy web`. */
  portOwner?(state: ClusterState, port: number): string | undefined;
  /** The running batch job that a task belongs to. */
  jobOf?(state: ClusterState, id: TaskId): BatchJob | undefined;
  /** Whether this feature forbids evicting the task. */
  neverYields?(task: TaskRecord): boolean;
  /** The shipped files that this feature's records name, whether or not a task mounts them now. */
  seedsInUse?(state: ClusterState): readonly string[];
  /** Lists this feature's records that need secrets or configs even while they have no task, such as `job backup`. */
  secretUsers?(state: ClusterState): { name: string; specs: Pick<TaskSpec, 'secrets' | 'configs' | 'shares'>[] }[];
  /** While a machine tries a new release: how long the tasks that would lose data by moving wait for its peer. */
  trialMs?(state: ClusterState, node: NodeId): number | undefined;
  /** Why the slot stays with a machine that is down on purpose, instead of starting elsewhere without its newest data. */
  awaitsMachine?(state: ClusterState, slot: TaskSlot, isUp: (node: NodeId) => boolean): string | undefined;
  /** Why no replica of the task may be placed on the machine. It continues a sentence about that machine. */
  whyBarred?(state: ClusterState, spec: TaskSpec, node: NodeId): string | undefined;
  /** Whether the machine is at another site than the one where the task was deployed. */
  isAway?(state: ClusterState, spec: TaskSpec, node: NodeId): boolean;
  /** The machine was switched off after its last backups, and has not returned since. */
  isOffAndSaved?(state: ClusterState, node: NodeId): boolean;
  /** This feature's long operations. Listing them must take time in proportion to their number. */
  readonly operations?: { readonly kind: OperationKind; list(state: ClusterState): Operation[] };
  /** An update of the task's stack to an image with one of these fingerprints has failed. */
  hasFailed?(state: ClusterState, spec: TaskSpec, fingerprints: readonly string[]): boolean;
  /** What an export holds of this feature's records that cannot be imported as they are. Its restore hook must own these keys. */
  exportedRecords?(state: ClusterState): { readonly key: string; readonly value: unknown }[];
  /** The machine may run an earlier release than its facts say, now or soon. */
  holdsVersion?(state: ClusterState, node: NodeId): boolean;
}

/** What an operation needs for itself. */
export interface Claim {
  readonly kind: OperationKind;
  /** An operation does not conflict with itself. */
  readonly id?: string;
  readonly stack?: string;
  readonly tasks?: readonly TaskId[];
  readonly machines?: readonly NodeId[];
  /** The machine that carries it out, and whose loss ends it. Absent: whichever is master. */
  readonly driver?: NodeId;
}

/** A long operation. It is read from the records of its own state machine, so it cannot outlast them. */
export interface Operation extends Claim {
  /** `KIND:NAME`. */
  readonly id: string;
  /** For people, such as `update of stack shop`, as are `phase` and `ifCancelled`. */
  readonly what: string;
  readonly phase: string;
  /** Until then it prepares or waits, and keeps nothing out. */
  readonly hasBegun: boolean;
  /** Its present phase must not be interrupted, as while a new version may be converting data. */
  readonly isCritical?: boolean;
  /** It waits for a person's decision. */
  readonly isPaused?: boolean;
  /** Clients are shut out. */
  readonly isClosed?: boolean;
  readonly ifCancelled: string;
  /** Absent if the fastest way to a whole state is to go on. */
  cancel?(change: Change): ApplyResult;
}

export interface BatchJob {
  readonly name: string;
  readonly priority: number;
  /** The tasks that stop when one of them is evicted. Undefined: the attempt continues, and its task moves like a service. */
  readonly requeuedTasks: readonly TaskId[] | undefined;
}

export interface Catalog {
  readonly records: ReadonlyMap<string, RecordDescriptor>;
  readonly commands: ReadonlyMap<string, CommandDescriptor>;
  readonly hooks: readonly ApplyHook[];
}

/** `TASKID/SLOT` */
export type SlotText = string;
export interface SlotRef {
  readonly taskId: TaskId;
  readonly slot: number;
}

/** A durable change: the driver writes these and the applied index in one batch. `null` deletes. Values are plain records. */
export interface StatePut {
  /** `cluster`, `data/ID`, `peer/ID`, `invitation/ID`, `task/ID` and so on, as built in keys.ts. */
  readonly key: string;
  readonly value: unknown;
}

export interface TaskSlot {
  readonly task: TaskRecord;
  readonly slot: SlotRecord;
}

export type CommandOf<T extends Command['type']> = Extract<Command, { type: T }>;

export type ReadCommand = (bytes: Uint8Array) => DecodedCommand;

export interface Applied {
  readonly index: LogIndex;
  readonly command: Command | UnreadableCommand;
  readonly result: ApplyResult;
  readonly puts: readonly StatePut[];
  readonly events: readonly ClusterEvent[];
  /** Tasks whose record changed (removed ones too). */
  readonly tasks: readonly TaskId[];
  /** Data sets whose record changed (dropped ones too). */
  readonly dataSets: readonly DataSetId[];
  readonly peersChanged: boolean;
}

/** Represents a log entry that could not be decoded. Every peer applies it as a no-op. */
export interface UnreadableCommand {
  readonly type: 'unreadable';
  readonly error: string;
}
