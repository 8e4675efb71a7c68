import type { ClientResult } from '#core/peer/types.ts';
import { nextGeneration } from '#core/state/apply-slots.ts';
import { createCatalog } from '#core/state/catalog.ts';
import { createState } from '#core/state/snapshot.ts';
import { apply } from '#core/state/state.ts';
import type { ClusterState } from '#core/state/types.ts';
import { backupCore } from '#features/data/backup/core.ts';
import type { Command, CommandMeta } from '#model/commands.ts';
import { clusterId, logIndex, type NodeId, type TaskId, taskId, wallMs } from '#model/ids.ts';
import type { SlotRecord, TaskRecord } from '#model/records.ts';
import type { TaskSpec } from '#model/task-spec.ts';

type DistributiveOmit<T, K extends PropertyKey> = T extends unknown ? Omit<T, K> : never;
export type Draft = DistributiveOmit<Command, keyof CommandMeta>;

export const SETS = 2;
const TASK = taskId('db');
export const specOf = (copies: number): TaskSpec => ({
  ...{ name: 'db', runtime: 'process', image: '', command: ['db'], args: [], env: {}, workdir: '', user: '' },
  ...{ cpus: 0, memoryBytes: 0, gpus: 0, devices: [], ports: [], volumes: [], replicas: SETS, priority: 0, labels: {} },
  ...{ restart: { policy: 'always', maxAttempts: 0, backoffMs: 100, backoffCapMs: 1000 }, constraints: [] },
  ...{ stopSignal: 'SIGTERM', stopGraceMs: 1000, onPartition: 'stop', onNodeLoss: 'reschedule' },
  backup: { everyMs: 600_000, copies, keep: 2, before: [], after: [] },
});

/** The real state machine, with its state after each log entry, because a machine may lag behind the log. */
export class Records {
  readonly #state = createState(createCatalog([backupCore]));
  readonly #views: ClusterState[] = [];
  readonly #wall: () => number;
  readonly #first: NodeId;

  constructor(nodes: readonly NodeId[], copies: number, wall: () => number) {
    this.#wall = wall;
    this.#first = nodes[0] as NodeId;
    const peers = nodes.map((nodeId) => ({
      ...{ nodeId, name: nodeId, addresses: [], labels: {}, priority: 0, witness: false },
      availability: 'active' as const,
    }));
    const [founder, ...others] = peers as [(typeof peers)[number], ...typeof peers];
    const cluster = { clusterId: clusterId('sim'), epoch: 1, epochId: 'e1', name: 'sim' };
    this.commit({ type: 'cluster.init', cluster, founder });
    for (const peer of others) this.commit({ type: 'peer.admit', peer, invitationId: null });
    const submission = {
      id: TASK,
      spec: specOf(copies),
      nonce: 'n',
      expiresAt: wallMs(wall() + 1e9),
      from: this.#first,
    };
    this.commit({ type: 'task.submit', submission });
  }

  get last(): number {
    return this.#views.length - 1;
  }
  get latest(): ClusterState {
    return this.at(this.last);
  }
  at(entry: number): ClusterState {
    return this.#views[entry] as ClusterState;
  }

  /** Commits a command on behalf of the operator or the master. */
  commit(draft: Draft): ClientResult & { readonly ok: true } {
    return this.append({ ...draft, by: this.#first, at: wallMs(this.#wall()) } as Command);
  }

  append(command: Command): ClientResult & { readonly ok: true } {
    const index = logIndex(this.#views.length + 1);
    const { result } = apply(this.#state, index, command);
    // Records are immutable, so only the maps that hold them need copying.
    const { dataSets, tasks, openSlots, closedSlots, dataSetsByHolder } = this.#state;
    const stored = new Map([...dataSetsByHolder].map(([id, sets]) => [id, new Set(sets)]));
    this.#views.push({
      ...this.#state,
      ...{ dataSets: new Map(dataSets), tasks: new Map(tasks), dataSetsByHolder: stored },
      ...{ openSlots: new Map(openSlots), closedSlots: new Map(closedSlots) },
    });
    return { ok: true, index, result, copies: 1 };
  }

  get task(): TaskRecord {
    return this.#state.tasks.get(TASK) as TaskRecord;
  }

  assign(slot: SlotRecord, node: NodeId): void {
    const generation = nextGeneration(this.#state, slot);
    this.commit({ type: 'slot.assign', ...this.#of(slot), generation, node, reason: 'there', evidence: [] });
  }
  /** For a slot whose machine is dead, or is unreachable with an expired lease. */
  close(slot: SlotRecord): void {
    const { generation } = slot;
    this.commit({ type: 'slot.close', ...this.#of(slot), generation, reason: 'its machine is gone', evidence: [] });
  }
  release(slot: SlotRecord): void {
    this.commit({ type: 'slot.release', ...this.#of(slot), generation: slot.generation, reason: 'moved' });
  }
  #of({ slot }: SlotRecord): { readonly taskId: TaskId; readonly slot: number } {
    return { taskId: TASK, slot };
  }
}
