import type { Constraint } from '#model/constraint.ts';
import type { StandbyFact } from '#model/facts.ts';
import type { NodeId } from '#model/ids.ts';
import type { Need, Room } from '#model/needs.ts';
import type { SlotRecord, TaskRecord } from '#model/records.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { Grantee, HostAccess } from '#model/host-access.ts';
import type { MachineFault } from '#model/machine-faults.ts';
import type { ReplicaCause } from '#model/cause.ts';

// The scheduler's inputs and results. It places slots (numbered instances of a task) on candidate machines.

/** A candidate machine as the master sees it now. */
export interface Candidate {
  readonly id: NodeId;
  readonly name: string;
  readonly labels: Readonly<Record<string, string>>;
  readonly os: string;
  readonly arch: string;
  readonly cpuVariant?: string;
  readonly emulates?: readonly string[];
  readonly cpus: number;
  readonly memoryBytes: number;
  readonly gpus: number;
  readonly devices: readonly string[];
  /** Its `allow` holds for every task. */
  readonly hostAccess?: HostAccess | undefined;
  /** What it allows one stack or task besides. Absent while the cluster has no such grants. */
  readonly grantedTo?: (grantee: Grantee) => readonly string[];
  readonly runtimes: readonly string[];
  readonly images: readonly string[];
  readonly canFence: boolean;
  readonly canFenceProcesses?: true | undefined;
  readonly canReplicate?: true | undefined;
  readonly standbys?: readonly StandbyFact[];
  /** Absent: it has none. `candidates`: all machines that take tasks, to tell whether a fault can be avoided. */
  readonly faults?: { readonly list: readonly MachineFault[]; readonly candidates: readonly Candidate[] };
  readonly room?: Room | undefined;
  /** Reserved by current assignments, including those made so far in this batch. */
  readonly used: {
    cpus: number;
    memoryBytes: number;
    gpus: number;
    replicas: number;
    hostPorts: Set<string>;
    /** The sum of their `unreservedNeed`. */
    measured?: Need;
  };
  /** Replicas of each task already here; and under `/STACK`, those of a stack that have replicated volumes. */
  readonly replicasOf: Map<string, number>;
  /** 0..1, from its newest load fact; 0 when unknown. */
  readonly load: number;
  /** From the same fact. Absent: unknown. */
  readonly freeDiskBytes?: number;
}

/** One slot to place. */
export interface PlacementRequest {
  /** The only permitted machines. `data` describes the location of the slot's data, for messages. */
  readonly pin?: { readonly nodes: readonly NodeId[]; readonly data: string };
  /** Tasks that use the same host paths. Once one of them is placed, the slot must go to its machine. */
  readonly beside?: { readonly taskIds: readonly string[]; readonly paths: string };
  /** Why machines cannot provide its binds. Absent: those that have the paths can. */
  readonly pathProblems?: ReadonlyMap<NodeId, string>;
  /** Why a machine must not open its ports. */
  readonly whyBarred?: (node: NodeId) => string | undefined;
  /** Whether a machine is at another site, where the task lacks its own LAN. */
  readonly isAway?: (node: NodeId) => boolean;
  /** Of a slot with a replicated volume: the only machines that have all of its writes. */
  readonly inSync?: { readonly nodes: readonly NodeId[]; readonly names: string };
  readonly taskId: string;
  readonly slot: number;
  readonly spec: TaskSpec;
  /** Machines not to be used for this slot (e.g. the one just lost or drained), with the reason. */
  readonly avoid: ReadonlyMap<NodeId, string>;
  /** Whether to use a machine with a fault that affects the task. Absent: only if no other machine suits the task. */
  readonly faults?: 'accept' | 'refuse';
  /** An operator's move from `from` to `to` (null: any other machine). Without `must`, only a preference. */
  readonly target?: {
    readonly to: NodeId | null;
    readonly from: NodeId;
    readonly must: boolean;
    /** No operator has chosen `to`, so the slot's host paths still pin it. */
    readonly keepsPin?: boolean;
  };
  /** The only machine that it runs on, and why, as a clause. */
  readonly tie?: { readonly node: NodeId; readonly why: string } | undefined;
  /** Requests with the same id are placed all or not at all; with `colocate`, on one machine. */
  readonly group?: { readonly id: string; readonly colocate: boolean };
  /** Its colocated group is placed even where this slot does not fit, but prefers a machine where it does. */
  readonly isOptional?: boolean;
  /** The machine that counts this slot of a colocated group already. It gets no answer if the group goes there. */
  readonly heldOn?: NodeId | undefined;
  /** Absent if the slot has no data that moves with it. */
  readonly data?: DataPlaces | undefined;
  /** If the slot fits nowhere, replicas of lower priority may be evicted. */
  readonly mayEvict?: boolean;
  /** The `unreservedNeed` of its task. */
  readonly measured?: Need | undefined;
  /** The slot waits, or evicts, rather than run a machine out of memory. `except`: a machine that may take it anyway. */
  readonly mustFit?: { readonly except?: NodeId | undefined } | undefined;
}

/** Replicas on one machine that can only be evicted together, and what they reserve. */
export interface Evictable {
  readonly priority: number;
  readonly cpus: number;
  readonly memoryBytes: number;
  readonly gpus: number;
  readonly measured?: Need;
  readonly slots: readonly { readonly task: TaskRecord; readonly slot: SlotRecord }[];
}

/** Where a slot's data is. */
export interface DataPlaces {
  /** The machine that ran the slot last, which has the newest data in place. */
  readonly ranLast: NodeId | undefined;
  /** Machines that hold the newest backup. */
  readonly holders: readonly NodeId[];
  /** A machine where that backup is being prefetched, or was left by a move, so the slot can start there at once. */
  readonly ahead?: NodeId;
  /** The machine that ran the slot until an operator replaced its data. Most of its files are usually still right. */
  readonly replacedOn?: NodeId | undefined;
  /** The machines that can restore the backup which an operator chose by changing only what differs. */
  readonly inPlace?: readonly NodeId[];
  /** Of the newest backup. */
  readonly sizeBytes?: number;
}

/** swarmkit's Explain: why a machine was left out. */
export interface Rejection {
  readonly node: NodeId;
  readonly filter: string;
  readonly reason: string;
  readonly cause?: ReplicaCause;
}

export type Placement =
  | {
      readonly ok: true;
      readonly request: PlacementRequest;
      readonly node: NodeId;
      readonly reason: string;
      readonly evidence: readonly string[];
      /** Replicas to evict first. For a group, only its first placement lists them. */
      readonly victims?: Evictable['slots'];
    }
  | {
      readonly ok: false;
      readonly request: PlacementRequest;
      readonly reason: string;
      readonly rejections: readonly Rejection[];
    };

export interface Filter {
  readonly name: string;
  passes(request: Prepared, machine: Machine): boolean;
  /** Why one machine fails: 'needs 4 cores, 1.5 free'. */
  reason(request: Prepared, machine: Machine): string;
  /** The text after a count of machines: 'lack memory (2 GiB wanted)'. `one` selects the singular verb. */
  summary(request: Prepared, one: boolean): string;
  cause?(request: Prepared, machine: Machine): ReplicaCause;
}

/** A request with precomputed values. */
export interface Prepared {
  readonly request: PlacementRequest;
  readonly spec: TaskSpec;
  readonly constraints: readonly Constraint[];
  /** The error of a constraint that cannot be parsed. No machine matches then. */
  readonly badConstraint: string | undefined;
  readonly image: string;
  readonly hostPorts: readonly string[];
  readonly grants: readonly string[];
  readonly need: Need;
}

/** A candidate with precomputed values. */
export interface Machine {
  readonly candidate: Candidate;
  readonly images: ReadonlySet<string>;
  /** The images on all reachable machines, which this one could fetch. */
  readonly inReach: ReadonlySet<string>;
  /** The memory that slots need which are not placed yet, and can go nowhere else. */
  awaitedBytes?: number;
}
