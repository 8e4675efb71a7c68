import type { DataBase } from './backups.ts';
import type { EndCause, IdleCause, MoveCause } from './cause.ts';
import type { Generation } from './generation.ts';
import type { ClusterId, LogIndex, NodeId, TaskId, WallMs } from './ids.ts';
import type { IncidentKind } from './incidents.ts';
import type { RestoreReport } from './restore-report.ts';
import type { TaskSpec } from './task-spec.ts';

// Replicated records: the same on every peer at the same applied index (core/state), mirrored into LevelDB.

/** What a lease is worth: L, and r, by which clocks may run apart. */
export interface LeaseTerms {
  readonly leaseMs: number;
  readonly clockRateError: number;
}

export interface ClusterRecord {
  readonly clusterId: ClusterId;
  readonly epoch: number;
  /** Random id of the epoch: logs of different epochs never mix. */
  readonly epochId: string;
  readonly name: string;
  /** The records version that every member supports (cluster-version.ts). Absent: 7. */
  readonly version?: number;
  /** As the founder's settings have it, for good. Absent: the usual terms. */
  readonly lease?: LeaseTerms;
  /** Ids of the epochs before this one, oldest first. Absent in a cluster that was never recovered. */
  readonly parents?: readonly string[];
  /**
   * After a recovery: the machines of the epochs before, and those of them that can grant no lease there any more (they are of
   * this epoch now, or an operator named them dead). Gone once that is all of them.
   */
  readonly unsettled?: { readonly machines: readonly NodeId[]; readonly accounted: readonly NodeId[] };
}

/** Why a peer stops. `restart`: its tasks stay and wait for it. `shutdown`: its machine goes off, and it stops them first. */
export type Maintenance = 'restart' | 'shutdown';

/** An admitted peer: the allow-list. */
export interface PeerRecord {
  readonly nodeId: NodeId;
  readonly name: string;
  readonly addresses: readonly string[];
  readonly labels: Readonly<Record<string, string>>;
  readonly priority: number;
  readonly witness: boolean;
  /** `drain`: keeps what it must finish moving, gets nothing new. */
  readonly availability: 'active' | 'drain';
  /** Announced by the peer before it stops, and cleared by it when it is back. Since version 8. */
  readonly maintenance?: Maintenance;
  readonly admittedAt: LogIndex;
}

export interface InvitationRecord {
  /** Public id of the invitation key, carried by the token. */
  readonly id: string;
  /** The invitation key, base64url, 32 bytes. Known to admitted peers only. */
  readonly key: string;
  readonly expiresAt: WallMs;
  readonly usesLeft: number;
}

/** Null: to any other machine. */
export interface Move {
  readonly to: NodeId | null;
  /** Not an operator but its machine asks for it, because the disk of its replicated volume fails. Since version 9. */
  readonly diskError?: true;
}

/** The replica that a slot with data was taken from. */
export interface PreviousReplica {
  readonly node: NodeId;
  readonly generation: Generation;
  /** It was handed over with all its writes. */
  readonly released?: true;
}

/** A slot's assignment states. They move forward only, within one generation. */
export type SlotState =
  /** No open assignment; waits for the scheduler. */
  | {
      readonly kind: 'pending';
      readonly reason: string;
      readonly cause?: IdleCause;
      /** No generation of it was ever given away, high as its number is: there is no lease to wait for. */
      readonly neverHeld?: true;
    }
  /** Node holds generation. */
  | {
      readonly kind: 'assigned';
      readonly node: NodeId;
      readonly at: WallMs;
      /** The replica that runs there was started under this provisional generation and adopted as it ran: it keeps that name. */
      readonly adopted?: Generation;
      /** An operator wants it elsewhere. */
      readonly move?: Move;
      /** The newest backup at that moment. Absent: the task has no backup, or there is no data yet. */
      readonly base?: DataBase;
      /** Since version 9. */
      readonly previous?: PreviousReplica;
      /** Others were evicted for it, and it starts when they have stopped. Since version 9. */
      readonly evicts?: true;
    }
  /** Closed by the master: renewed only while its replica stops; may be granted again once the lease has run out. */
  | {
      readonly kind: 'closed';
      readonly node: NodeId;
      readonly at: WallMs;
      readonly reason: string;
      readonly cause?: MoveCause;
      /** Why it was closed: it goes there, if that is still possible. */
      readonly move?: Move;
      /** Its machine has handed it over: the replica is gone, and all that it wrote is in the newest backup. */
      readonly released?: true;
      /** Its machine cannot run it: the hand-over is awaited for a limited time only. */
      readonly evacuate?: true;
      /** It made room for a higher priority. Since version 9. */
      readonly evicted?: true;
    }
  /** The run ended by itself and is not to be repeated. */
  | {
      readonly kind: 'finished';
      readonly cause?: IdleCause;
      readonly node: NodeId;
      readonly exitCode: number | null;
      readonly error: string;
      readonly at: WallMs;
    }
  | {
      readonly kind: 'failed';
      readonly node: NodeId;
      readonly exitCode: number | null;
      readonly error: string;
      readonly at: WallMs;
    };

export interface SlotRecord {
  readonly slot: number;
  /** Highest generation ever committed for this slot; g = 0 before the first assignment. */
  readonly generation: Generation;
  readonly state: SlotState;
  /** Provisional generations up to this one (of the same base) have lost against the committed replica. */
  readonly dropped?: Generation;
  /**
   * Of a task with backup: the provisional generation that became this one. Data written under either name is one history,
   * also after the assignment is over.
   */
  readonly grewFrom?: Generation;
  /** The length of this generation's lease, if it is shorter than the cluster's. It never changes. Since version 9. */
  readonly shortLeaseMs?: number;
  /** What this generation started from, after a failover or a move. Since version 9. */
  readonly restore?: RestoreReport;
}

/** One recorded decision with its evidence: what `task-org why` prints. */
export interface Decision {
  readonly at: WallMs;
  readonly index: LogIndex;
  readonly slot: number;
  /** The peer that decided (the master of that term). */
  readonly by: NodeId;
  readonly what:
    | IncidentKind
    | 'accepted'
    | 'assigned'
    | 'closed'
    | 'dropped'
    | 'finished'
    | 'failed'
    | 'waiting'
    | 'stopped'
    | 'updated'
    | 'restarted'
    | 'restored';
  readonly generation: Generation | null;
  readonly node: NodeId | null;
  readonly reason: string;
  /** Of `closed`, and of the `assigned` that follows. */
  readonly cause?: MoveCause;
  /** Facts the decision rests on, already in plain words and ids: suspecters, confirmers, scores of candidates. */
  readonly evidence: readonly string[];
  /** Of `restored`. Since version 9. */
  readonly restore?: RestoreReport;
}

/** An earlier spec, and the slots that a rolling update has not yet taken from it. */
export interface HeldVersion {
  readonly specVersion: number;
  readonly spec: TaskSpec;
  readonly slots: readonly number[];
}

export interface UpdateStatus {
  readonly revision: number;
  readonly status: 'updating' | 'completed' | 'rolling-back' | 'rolled-back' | 'paused' | 'failed' | 'superseded';
  readonly message: string;
}

export interface TaskRecord {
  readonly id: TaskId;
  readonly spec: TaskSpec;
  /** Raised by a restart order and by every update of more than `backup`; a replica of an older version is replaced. */
  readonly specVersion: number;
  /** The document was changed after it was accepted, without a new version, so replicas keep running. */
  readonly amended?: true;
  /** Set when a rollback lowers `specVersion`. */
  readonly highestSpecVersion?: number;
  /** Spec versions that differ only by restarts which keep the containers' files. Void unless `to` is current. Since version 9. */
  readonly restarts?: { readonly from: number; readonly to: number };
  /** The stop grace that the last stop or restart named, and the spec version after it. Since version 9. */
  readonly stopOrder?: { readonly graceMs: number; readonly specVersion: number };
  /** Present during a rolling update; read it through task-update.ts. */
  readonly rollout?: { readonly held: readonly HeldVersion[]; readonly draining: readonly number[] };
  /** The latest update. Absent: there was none. */
  readonly update?: UpdateStatus;
  /** Adopted from the image's VOLUME paths, as reported by a machine that ran it. Absent: none. */
  readonly imageVolumes?: TaskSpec['volumes'];
  readonly desired: 'running' | 'stopped';
  readonly acceptedAt: WallMs;
  readonly acceptedIndex: LogIndex;
  readonly submittedBy: NodeId;
  readonly slots: readonly SlotRecord[];
  /** Newest last; bounded by LIMITS.decisionsPerTask. */
  readonly decisions: readonly Decision[];
}

/** A submission as it travels on the `tasks` topic and over RPC. */
export interface Submission {
  /** Client's own id or CID of (spec, nonce, expiry). */
  readonly id: TaskId;
  readonly spec: TaskSpec;
  readonly nonce: string;
  readonly expiresAt: WallMs;
  /** The peer that took it in (whose signature vouches for it). */
  readonly from: NodeId;
}

/** Why the state machine refuses a command. */
export type RefusalCode = 'name_in_use' | 'not_found' | 'stale' | 'already_exists' | 'refused' | 'limit';

/** The verdict on a submission id, remembered for twice the expiry so that nothing removed comes back. */
export interface SubmissionVerdict {
  readonly id: TaskId;
  readonly verdict: 'accepted' | 'refused' | 'removed';
  /** Of a refusal: so that whoever asks again is answered as the first time. */
  readonly code: RefusalCode | null;
  readonly index: LogIndex;
  readonly reason: string;
  /** Of a task that was removed because it ended. */
  readonly cause?: EndCause;
  readonly forgetAt: WallMs;
}

export interface ClusterEvent {
  readonly index: LogIndex;
  readonly at: WallMs;
  readonly type: string;
  readonly subject: string;
  readonly message: string;
  /** Of `slot.restored`. Since version 9. */
  readonly restore?: RestoreReport;
}
