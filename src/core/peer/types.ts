import type { ApplyResult, Command } from '#model/commands.ts';
import type { EpochFact, NodeFacts } from '#model/facts.ts';
import type { Incarnation, LogIndex, NodeId, TaskId, Term, WallMs } from '#model/ids.ts';
import type { ChannelMessage, CommittedEntries, GossipMessage } from '#model/message-schemas.ts';
import type { ClusterEvent, Maintenance, Submission } from '#model/records.ts';
import type { StoreReply, StoreRequest } from '#model/tie-breaker.ts';
import type { ProvisionalOrder } from '../caretaker/types.ts';
import type { ConsensusConfig, ConsensusRole, Membership, PersistOp, SnapshotPoint } from '../consensus/types.ts';
import type { LeaseConfig, LeaseDeadline, LeaseKey, SlotKey } from '../lease/types.ts';
import type { MemberChange, MembershipConfig } from '../membership/types.ts';
import type { ReconcileEvent, RuntimeEffect } from '../reconcile/types.ts';
import type { StatePut } from '../state/types.ts';

// The settings, input events and output effects of the pure peer (peer.ts), which the driver and the simulator run.
// Facts are what a machine reports outside the log; an epoch is one history of the log, started by a forced recovery.

export interface PeerConfig {
  readonly membership: MembershipConfig;
  readonly consensus: ConsensusConfig;
  readonly lease: LeaseConfig;
  /** Replica facts are gathered this long before they are spread. */
  readonly factsDebounceMs: number;
  /** This machine's load is sent every max(factsHeadMs, peers * factsPerPeerMs). */
  readonly factsHeadMs: number;
  readonly factsPerPeerMs: number;
  /** Facts are compared with a random neighbour's every max(this, a tenth of peers * factsPerPeerMs), on average. */
  readonly factsCompareMs: number;
  /** A forwarded proposal or a read is given up after this. */
  readonly requestTimeoutMs: number;
  /** Unsettled submissions are sent again to the master this often. */
  readonly submissionRetryMs: number;
}

export const DEFAULT_PEER_TIMES = {
  factsDebounceMs: 20,
  factsHeadMs: 5_000,
  factsPerPeerMs: 1_000,
  factsCompareMs: 5_000,
  requestTimeoutMs: 5_000,
  submissionRetryMs: 2_000,
} as const satisfies Partial<PeerConfig>;

/** The epoch of a recovered cluster; absent in one that never was. */
export interface EpochField {
  readonly epoch?: string;
}

export interface ClientProposal {
  readonly requestId: number;
  readonly command: Command;
}

/** `leave`: the peer leaves the cluster. It is announced as a restart, but its replicas do not stay. */
export type DepartureKind = Maintenance | 'leave';
/** `extended`: those of a restart lease. */
export type DeadlineKind = 'extended' | 'ordinary';
/** What a confirmation of deadlines is for: a restart lease, or the end of these records of unlimited leases. */
export type DeadlinePurpose = DeadlineKind | { readonly endedRecords: readonly string[] };

export type PeerEvent =
  | { readonly type: 'tick'; readonly lateMs: number }
  | ({ readonly type: 'message'; readonly from: NodeId } & ChannelMessage)
  | ({ readonly type: 'gossip'; readonly from: NodeId } & GossipMessage)
  | { readonly type: 'connected'; readonly peer: NodeId }
  /** How a connected peer is reached; `relay` is undefined for a direct connection. Repeating it changes nothing. */
  | { readonly type: 'path'; readonly peer: NodeId; readonly relay: NodeId | undefined }
  | { readonly type: 'disconnected'; readonly peer: NodeId }
  /** Both ends agreed to close their idle connection. */
  | { readonly type: 'suspended'; readonly peer: NodeId }
  | { readonly type: 'dial-failed'; readonly peer: NodeId; readonly refused: boolean }
  | { readonly type: 'boot-ack'; readonly peer: NodeId; readonly attempt: number }
  | { readonly type: 'persisted'; readonly persistId: number }
  | { readonly type: 'store-stalled'; readonly isStalled: boolean }
  /** The state batch with puts up to `index` is written. */
  | { readonly type: 'state-written'; readonly index: LogIndex }
  | { readonly type: 'tie-breaker-reply'; readonly id: number; readonly reply: StoreReply }
  | { readonly type: 'submission-kept'; readonly id: TaskId }
  /** This machine's current properties and load. */
  | { readonly type: 'host-facts'; readonly head: HostFacts }
  | { readonly type: 'runtime'; readonly event: ReconcileEvent }
  /** The supervisor has confirmed that every process of these replicas is gone. */
  | { readonly type: 'proven-dead'; readonly keys: readonly LeaseKey[] }
  | { readonly type: 'prefetch-failed'; readonly slot: SlotKey }
  | { readonly type: 'range-reply'; readonly entries: CommittedEntries }
  | ({ readonly type: 'snapshot-installed'; readonly pairs: readonly StatePut[] } & SnapshotPoint)
  | { readonly type: 'client-submit'; readonly requestId: number; readonly submission: Submission }
  | { readonly type: 'client-propose'; readonly requestId: number; readonly command: Command }
  /** A batch of client proposals, which are appended, sent and made durable together. */
  | { readonly type: 'client-proposals'; readonly proposals: readonly ClientProposal[] }
  | { readonly type: 'client-read'; readonly requestId: number }
  /** While the agent opens its services, it may be too busy to renew an ordinary lease. */
  | { readonly type: 'agent-starting'; readonly isStarting: boolean }
  /** Prepares a clean stop; `leave` follows once the peer `isReadyToLeave`. */
  | { readonly type: 'depart'; readonly kind: DepartureKind }
  /** The answer to `confirm-deadlines`. */
  | { readonly type: 'deadlines-confirmed'; readonly kind: DeadlinePurpose }
  /** The agent's answer to `isMovingTasks`: what still runs here may be stopped. */
  | { readonly type: 'tasks-moved' }
  | { readonly type: 'leave' }
  /** An operator orders this peer to leave its epoch for another reachable one. */
  | { readonly type: 'rejoin'; readonly epochId: string };

export type HostFacts = Omit<NodeFacts, 'nodeId' | 'incarnation' | 'version' | 'copies'>;

export type ClientResult =
  | { readonly ok: true; readonly index: LogIndex; readonly result: ApplyResult; readonly copies: number }
  | { readonly ok: false; readonly reason: 'no-master' | 'busy' | 'timeout' | 'superseded'; readonly message: string };

export type PeerEffect =
  | { readonly type: 'persist'; readonly persistId: number; readonly ops: readonly PersistOp[] }
  /** `isAwaited`: a new master decides nothing until `state-written` has answered. */
  | {
      readonly type: 'write-state';
      readonly puts: readonly StatePut[];
      readonly applied: LogIndex;
      readonly isAwaited?: true;
    }
  | { readonly type: 'keep-submission'; readonly submission: Submission }
  | { readonly type: 'drop-submissions'; readonly ids: readonly TaskId[] }
  | ({ readonly type: 'send'; readonly to: NodeId; readonly afterPersist: boolean } & ChannelMessage)
  | ({ readonly type: 'publish' } & GossipMessage)
  | {
      readonly type: 'probe-boot';
      readonly peer: NodeId;
      readonly attempt: number;
      readonly addresses: readonly string[];
    }
  | { readonly type: 'dial'; readonly peer: NodeId }
  | { readonly type: 'hang-up'; readonly peer: NodeId }
  /** The allow-list with addresses, and the peers to stay connected to. */
  | {
      readonly type: 'peers';
      readonly peers: readonly { readonly id: NodeId; readonly addresses: readonly string[] }[];
      readonly wanted: readonly NodeId[];
    }
  /** Invitations or the cluster secret changed in the records. */
  | { readonly type: 'credentials-changed' }
  | { readonly type: 'incarnation'; readonly incarnation: Incarnation }
  /** Both are answered by `tie-breaker-reply`: a request to the store, and a text for this machine's disk. */
  | { readonly type: 'tie-breaker'; readonly id: number; readonly request: StoreRequest }
  | { readonly type: 'tie-breaker-memory'; readonly id: number; readonly text: string }
  | { readonly type: 'runtime'; readonly effect: RuntimeEffect }
  /** A lease's new deadline, for the supervisor. Undefined: expired; the supervisor fences by the deadline it has. */
  | ({ readonly type: 'lease-deadline' } & LeaseDeadline)
  /** Asks for `deadlines-confirmed` once all that enforces leases on this machine has the deadlines sent so far. */
  | { readonly type: 'confirm-deadlines'; readonly kind: DeadlinePurpose }
  | {
      readonly type: 'fetch-entries';
      readonly from: LogIndex;
      readonly to: LogIndex;
      readonly peers: readonly NodeId[];
    }
  | ({ readonly type: 'fetch-snapshot'; readonly from: NodeId } & SnapshotPoint)
  | { readonly type: 'client-reply'; readonly requestId: number; readonly result: ClientResult }
  /** A recovery has superseded this peer's epoch: archive the log and restart as a learner in the new one. */
  | { readonly type: 'rejoin'; readonly epochId: string; readonly from: NodeId }
  | { readonly type: 'notify'; readonly notice: PeerNotice };

/** State changes worth a line in the log, an event for a watching client, or a step in a scenario's timeline. */
export type PeerNotice =
  | { readonly type: 'member'; readonly change: MemberChange; readonly at: WallMs }
  | { readonly type: 'role'; readonly role: ConsensusRole; readonly term: Term; readonly leader: NodeId | null }
  | { readonly type: 'voters'; readonly membership: Membership; readonly committed: boolean }
  | { readonly type: 'cluster-event'; readonly event: ClusterEvent }
  | { readonly type: 'tasks-changed'; readonly tasks: readonly TaskId[] }
  | { readonly type: 'removed'; readonly message: string }
  /**
   * Peer `by` showed that this peer's data directory was rolled back. `hasDiverged`: as the only voter it has committed
   * entries since, which the others may not have.
   */
  | {
      readonly type: 'rolled-back';
      readonly by: NodeId | null;
      readonly mayVote: boolean;
      readonly hasDiverged: boolean;
    }
  /** This peer met a log entry of a newer release and has stopped. */
  | { readonly type: 'upgrade-required'; readonly message: string }
  /** A command that the master itself made failed the proposal check: a defect. */
  | { readonly type: 'command-refused'; readonly command: string; readonly reason: string }
  /** Keys (`PREFIX/ID`) of the records written or deleted; 'all' after a snapshot. */
  | { readonly type: 'records-changed'; readonly keys: readonly string[] | 'all' }
  /** The slot's newest backup is to be restored on that machine ahead of its start. */
  | { readonly type: 'prefetch'; readonly slot: SlotKey; readonly node: NodeId }
  | { readonly type: 'replicas-changed' }
  | { readonly type: 'remote-replicas-changed' }
  /** A reachable peer is in an epoch that cannot be reconciled with this one automatically: an operator must choose. */
  | { readonly type: 'epoch-conflict'; readonly peer: NodeId; readonly epoch: EpochFact; readonly at: WallMs }
  /** This partition lost (`alone`) or regained its majority, or its caretaker (the stand-in for a master) changed. */
  | { readonly type: 'caretaker'; readonly alone: boolean; readonly caretaker: NodeId | null; readonly at: WallMs }
  /** The transport has temporarily disconnected a member because of what it sent. */
  | {
      readonly type: 'held-off';
      readonly peer: NodeId;
      readonly what: string;
      readonly forMs: number;
      readonly at: WallMs;
    }
  /** This peer, as caretaker, has ordered a replica. */
  | { readonly type: 'provisional'; readonly decision: ProvisionalDecision };

/** A replica that this peer ordered as caretaker. It is not recorded in the log. */
export interface ProvisionalDecision {
  readonly at: WallMs;
  readonly order: ProvisionalOrder;
  readonly node: NodeId;
  readonly evidence: readonly string[];
}
