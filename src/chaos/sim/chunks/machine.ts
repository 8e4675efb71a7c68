import type { DesiredReplica } from '../../../core/reconcile/types.ts';
import type { ClusterState } from '../../../core/state/types.ts';
import type { DataSetId } from '../../../model/backups.ts';
import type { ReplicaFact } from '../../../model/facts.ts';
import type { NodeId } from '../../../model/ids.ts';
import type { Agent } from './agent.ts';
import type { Memory } from './local-data.ts';
import { MemoryDisk } from './memory-disk.ts';
import type { DataOfMachine } from './snapshots.ts';

const START = 1_700_000_000_000;

/** What outlives an agent: the disk, the data, copies that run, and what its clock shows. */
export class SimMachine {
  readonly id: NodeId;
  readonly disk: MemoryDisk;
  readonly data: DataOfMachine = { files: new Map(), remembered: new Map() };
  readonly memory: Memory = { stamps: new Map(), aside: [], asides: 0 };
  readonly copies = new Map<DataSetId, DesiredReplica>();
  readonly #now: () => number;
  readonly #recordsAt: (entry: number) => ClusterState;
  /** Undefined while it is down. */
  agent: Agent | undefined;
  /** Never comes back. */
  isLost = false;
  /** Nobody hears it, and it hears nobody. */
  isCut = false;
  /** The last entry of the log that it knows. */
  seen = 0;
  clockOffsetMs = 0;
  /** Since when others cannot reach it, or can again. */
  changedAt = 0;
  /** System calls until the power goes; 0: it stays. */
  fuse = 0;

  constructor(id: NodeId, now: () => number, recordsAt: (entry: number) => ClusterState) {
    this.id = id;
    this.#now = now;
    this.#recordsAt = recordsAt;
    this.disk = new MemoryDisk({ wall: () => this.wall(), mono: now });
  }

  wall(): number {
    return START + this.#now() + this.clockOffsetMs;
  }
  records(): ClusterState {
    return this.#recordsAt(this.seen);
  }
  /** With an agent that others can reach. */
  get isThere(): boolean {
    return this.agent !== undefined && !this.isCut;
  }

  replicaFacts(): ReplicaFact[] {
    return [...this.copies.values()].map(({ taskId, slot, generation }) => ({
      ...{ taskId, slot, generation, state: 'running', health: 'none', startedAt: null, exitCode: null },
      ...{ restarts: 0, error: '', handle: '', ports: [] },
    }));
  }
}
