import type { ImagePin } from './image-pin.ts';
import type { ChunkId, DataSetId, Drill, TakenBackup, VerifiedRestore } from './backups.ts';
import type { MoveCause } from './cause.ts';
import type { Generation } from './generation.ts';
import type { NodeId, TaskId, WallMs } from './ids.ts';
import type { Incident } from './incidents.ts';
import type { ClusterRecord, InvitationRecord, Maintenance, PeerRecord, Submission, RefusalCode } from './records.ts';
import type { TaskSpec } from './task-spec.ts';

// Intents: what stands in the replicated log. Encoded as dag-cbor {v: 1, ...command}. Applied by core/state, the same on
// every peer. `by` is the proposer, `at` its wall clock, for people only.

export const COMMAND_VERSION = 1;

export interface CommandMeta {
  readonly by: NodeId;
  readonly at: WallMs;
}

/** A command that a feature declared with `defineCommand`; its descriptor validates and applies the body. */
export interface FeatureCommand {
  readonly type: 'feature';
  readonly name: string;
  readonly body: unknown;
}

export interface RunReport {
  readonly startedAt: WallMs;
  /** Found killed after its machine or engine restarted. */
  readonly interrupted: boolean;
}

export type Command = CommandMeta &
  (
    | FeatureCommand
    | {
        readonly type: 'cluster.init';
        readonly cluster: ClusterRecord;
        readonly founder: Omit<PeerRecord, 'admittedAt'>;
      }
    /** `cluster recover --force`: the log goes on in a new epoch, of which the proposer is the only voter at first. */
    | {
        readonly type: 'cluster.recover';
        readonly epoch: number;
        readonly epochId: string;
        /** Machines that the operator named dead. */
        readonly dead: readonly NodeId[];
      }
    /** These machines of the epochs before can grant nothing there any more. */
    | {
        readonly type: 'cluster.account';
        readonly nodes: readonly NodeId[];
        readonly how: 'named dead' | 'of this epoch';
      }
    | {
        readonly type: 'peer.admit';
        readonly peer: Omit<PeerRecord, 'admittedAt'>;
        readonly invitationId: string | null;
      }
    | {
        readonly type: 'peer.update';
        readonly nodeId: NodeId;
        readonly patch: Partial<Pick<PeerRecord, 'name' | 'addresses' | 'labels' | 'priority' | 'availability'>> & {
          /** Null clears it. */
          readonly maintenance?: Maintenance | null;
        };
      }
    | { readonly type: 'peer.remove'; readonly nodeId: NodeId }
    | { readonly type: 'invitation.add'; readonly invitation: InvitationRecord }
    | { readonly type: 'invitation.remove'; readonly id: string }
    | { readonly type: 'task.submit'; readonly submission: Submission }
    | { readonly type: 'task.refuse'; readonly id: TaskId; readonly reason: string; readonly expiresAt: WallMs }
    | {
        readonly type: 'task.update';
        readonly taskId: TaskId;
        readonly spec: TaskSpec;
        /** Refused unless this is the task's `definitionVersion`. Since version 9. */
        readonly basis?: string;
      }
    | {
        readonly type: 'task.desire';
        readonly taskId: TaskId;
        readonly desired: 'running' | 'stopped';
        readonly restart: boolean;
        /** With a restart: what the tag `image` resolves to now. */
        readonly repin?: { readonly image: string; readonly pins: ImagePin[] };
        /** Replaces the task's stop grace for this order. Since version 9, like the next two. */
        readonly graceMs?: number;
        /** With a restart: the containers keep their files and logs. */
        readonly keepFiles?: true;
        /** With a restart: new project files for volumes that have a seed. */
        readonly seeds?: { readonly volume: string; readonly seed: string }[];
      }
    | { readonly type: 'task.pin'; readonly taskId: TaskId; readonly specVersion: number; readonly pins: ImagePin[] }
    | {
        readonly type: 'task.image-volumes';
        readonly taskId: TaskId;
        readonly specVersion: number;
        readonly volumes: TaskSpec['volumes'];
      }
    /** `data`: the backups of its slots go too; otherwise a later task of that name finds them. */
    | { readonly type: 'task.remove'; readonly taskId: TaskId; readonly data?: boolean }
    | {
        readonly type: 'slot.assign';
        readonly taskId: TaskId;
        readonly slot: number;
        readonly generation: Generation;
        readonly node: NodeId;
        /** A provisional replica that runs there goes on as this generation, as it is. */
        readonly adopts?: Generation;
        /** Slots on that machine that are closed to make room. Since version 9. */
        readonly evicts?: readonly {
          readonly taskId: TaskId;
          readonly slot: number;
          readonly generation: Generation;
        }[];
        readonly reason: string;
        readonly cause?: MoveCause;
        readonly evidence: readonly string[];
      }
    /** Provisional replicas up to `generation` have lost: the committed one runs. They stop; what they wrote is kept. */
    | {
        readonly type: 'slot.drop';
        readonly taskId: TaskId;
        readonly slot: number;
        readonly generation: Generation;
        readonly reason: string;
        readonly evidence: readonly string[];
      }
    | {
        readonly type: 'slot.close';
        /** Its machine is alive but cannot run it, and is to hand its data over. */
        readonly evacuate?: true;
        /** A planned move by the master's own decision: its data leaves only by a hand-over. Since version 9. */
        readonly handOver?: true;
        readonly cause?: MoveCause;
        readonly taskId: TaskId;
        readonly slot: number;
        readonly generation: Generation;
        readonly reason: string;
        readonly evidence: readonly string[];
      }
    /** An operator wants an assigned slot to run elsewhere: on `to`, or null: on any other machine. `to` its own: never mind. */
    | {
        readonly type: 'slot.move';
        readonly taskId: TaskId;
        readonly slot: number;
        readonly to: NodeId | null;
        readonly diskError?: true;
      }
    | {
        readonly type: 'slot.release';
        readonly taskId: TaskId;
        readonly slot: number;
        readonly generation: Generation;
        readonly reason: string;
        /** The final backup of a planned move. It is committed atomically with the release. */
        readonly backup?: TakenBackup;
      }
    | {
        readonly type: 'slot.end';
        /** Of tasks that belong to a job. Since version 8. */
        readonly run?: RunReport;
        readonly taskId: TaskId;
        readonly slot: number;
        readonly generation: Generation;
        readonly outcome: 'finished' | 'failed';
        readonly exitCode: number | null;
        readonly error: string;
      }
    /** Reported by the replica's machine. `count` similar incidents are summed up; `at` is when the last one happened. */
    | (Incident & { readonly type: 'slot.incident'; readonly count: number })
    /** Its chunks are durable on `backup.holders`. Becomes the newest backup of `set`, or a branch with its reason. */
    | {
        readonly type: 'backup.commit';
        readonly taskId: TaskId;
        readonly slot: number;
        /** `NAME.SLOT` when the replica was started. It identifies the data set after the task is removed. */
        readonly set: DataSetId;
        readonly backup: TakenBackup;
        /** An operator imported it (`volume cp`, `volume import`) while no replica runs. It becomes the newest backup. */
        readonly laidIn?: true;
      }
    | { readonly type: 'backup.verify'; readonly set: DataSetId; readonly verified: VerifiedRestore }
    /** How the last drill went. */
    | { readonly type: 'backup.drill'; readonly set: DataSetId; readonly drilled: Drill }
    /** Who holds a backup or branch now: after repair. */
    | {
        readonly type: 'backup.holders';
        readonly set: DataSetId;
        readonly root: ChunkId;
        readonly holders: readonly NodeId[];
      }
    /** Discards backups and branches. The newest backup of a living task only with `all`, which discards the whole set. */
    | {
        readonly type: 'backup.drop';
        readonly set: DataSetId;
        readonly roots: readonly ChunkId[];
        readonly all: boolean;
      }
    /** Keeps a backup until it is removed. */
    | { readonly type: 'backup.pin'; readonly set: DataSetId; readonly root: ChunkId }
    /** The proposer is short of space: removes those of `roots` that only a retention tier keeps. */
    | { readonly type: 'backup.thin'; readonly set: DataSetId; readonly roots: readonly ChunkId[] }
    /** A kept backup or branch becomes the newest; what was the newest is kept as a branch. */
    | { readonly type: 'backup.choose'; readonly set: DataSetId; readonly root: ChunkId }
    | { readonly type: 'setting.set'; readonly key: string; readonly value: string }
  );
export type CommandType = Command['type'];

/** What applying a command did. Deterministic, so every peer knows it; the proposer hands it to the waiting client. */
export type ApplyResult =
  | { readonly ok: true }
  /** Refused by the state machine (e.g. name in use, stale generation). The entry stands; the state is unchanged. */
  | {
      readonly ok: false;
      readonly code: RefusalCode;
      readonly reason: string;
    };
