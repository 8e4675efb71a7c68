import type { ReplicaCause } from './cause.ts';
import type { Generation } from './generation.ts';
import type { Incarnation, NodeId, TaskId, WallMs } from './ids.ts';
import type { HostAccess } from './host-access.ts';
import type { MachineFault } from './machine-faults.ts';

// Observed facts: gossiped, one document per peer, owned by it. Last writer wins per (incarnation, version).

export interface NodeResources {
  readonly cpus: number;
  readonly memoryBytes: number;
  readonly diskBytes: number;
  readonly gpus: readonly { readonly name: string; readonly memoryBytes: number }[];
  /** Device classes present, e.g. `fpga`. */
  readonly devices: readonly string[];
  /** Absent: containers may reach nothing of the machine. Since version 8. */
  readonly hostAccess?: HostAccess;
  /** Exclusive process tasks can run although `canFence` is false. Since version 8. */
  readonly canFenceProcesses?: true;
  /** It has the devices, programs and privileges that replicated volumes need. Since version 9. */
  readonly canReplicate?: true;
}

export interface NodeLoad {
  /** 0..1 over all cores. */
  readonly cpuUsage: number;
  readonly cpuFrequencyMHz: number | null;
  readonly memoryUsedBytes: number;
  readonly diskUsedBytes: number;
  readonly temperatureC: number | null;
  readonly battery: { readonly percent: number; readonly charging: boolean } | null;
  readonly fansRpm: readonly number[];
  readonly gpus: readonly {
    readonly usage: number | null;
    readonly memoryUsedBytes: number | null;
    readonly temperatureC: number | null;
  }[];
}

/**
 * What a replica (one container or process of one slot and generation) is doing on its machine.
 * `finished`/`failed` are final for that generation: the restart policy does not start it again.
 */
export type ReplicaState =
  | 'preparing'
  | 'starting'
  | 'running'
  | 'backoff'
  | 'stopping'
  | 'stopped'
  | 'finished'
  | 'failed';

export interface ReplicaFact {
  readonly taskId: TaskId;
  readonly slot: number;
  readonly generation: Generation;
  /** Absent: 1, or the cluster is below version 8. */
  readonly specVersion?: number;
  readonly state: ReplicaState;
  readonly health: 'none' | 'starting' | 'healthy' | 'unhealthy';
  /** It is not healthy now, but this or an earlier run was, or lasted a while without a check. Since version 9. */
  readonly hasServed?: true;
  readonly startedAt: WallMs | null;
  readonly exitCode: number | null;
  readonly restarts: number;
  /** Plain words; empty when all is well. */
  readonly error: string;
  readonly cause?: ReplicaCause;
  /** Engine's id of the container, or `pid:N`. */
  readonly handle: string;
  /** On the service network. Since version 8. */
  readonly address?: string;
  /** Published ports: container port -> host port as bound. */
  readonly ports: readonly { readonly container: number; readonly host: number; readonly protocol: 'tcp' | 'udp' }[];
}

/** Of a cluster that was recovered: which epoch a peer is of, and which went before it, oldest first. */
export interface EpochFact {
  readonly number: number;
  readonly id: string;
  readonly parents: readonly string[];
  /** It has a master, as far as it knows. */
  readonly led: boolean;
  /** It is about to leave for another epoch: nobody is to count on its log. */
  readonly leaving?: 'by itself' | 'ordered';
}

export interface NodeFacts {
  readonly nodeId: NodeId;
  readonly incarnation: Incarnation;
  /** Raised with every change within one incarnation. */
  readonly version: number;
  readonly name: string;
  readonly addresses: readonly string[];
  /** UDP address of boot's probe responder, `ip:port` candidates. */
  readonly bootProbe: readonly string[];
  readonly agentVersion: string;
  readonly wireVersion: number;
  readonly os: string;
  readonly arch: string;
  /** Platforms that it runs through binfmt_misc. Since version 8. */
  readonly emulates?: readonly string[];
  readonly runtimes: readonly ('docker' | 'process')[];
  /** Why a runtime or exclusive tasks are not to be had here. */
  readonly problems: readonly string[];
  /** Absent: none. Since version 9; below it they are among `problems`. */
  readonly faults?: readonly MachineFault[];
  /** False when the fencing self-test failed: no exclusive tasks here. */
  readonly canFence: boolean;
  readonly resources: NodeResources;
  readonly load: NodeLoad;
  readonly labels: Readonly<Record<string, string>>;
  readonly priority: number;
  readonly witness: boolean;
  /** Image references present in the local engine (bounded list); `*` first: any other can be pulled there. */
  readonly images: readonly string[];
  /** Absent in a cluster that was never recovered. */
  readonly epoch?: EpochFact;
  /** The replicas on this machine. Released peers read this field name. */
  readonly copies: readonly ReplicaFact[];
}

/** It does its background work one piece at a time. */
export const isSmallMachine = (memoryBytes = Number.POSITIVE_INFINITY): boolean => memoryBytes <= 2 * 1024 ** 3;
