import { nextGeneration } from '#core/state/apply-slots.ts';
import { createCatalog } from '#core/state/catalog.ts';
import { hasUnsavedWrites, replicatedVolumes, type VolumeRecord } from '#core/state/replicated-volumes.ts';
import { createState } from '#core/state/snapshot.ts';
import { apply } from '#core/state/state.ts';
import type { ClusterState, CommandDescriptor } from '#core/state/types.ts';
import { replicationCore } from '#features/data/replication/core.ts';
import { type ChunkId, dataSetOf, newestBackup } from '#model/backups.ts';
import type { Command } from '#model/commands.ts';
import { clusterId, logIndex, type NodeId, taskId, wallMs } from '#model/ids.ts';
import type { SlotRecord } from '#model/records.ts';
import { type Draft, specOf } from '../chunks/records.ts';

const TASK = taskId('db');
const SET = dataSetOf('db', 0);
const AT = wallMs(1);
export const randomIdOf = (count: number): string => count.toString(16).padStart(32, '0');

/** What a machine knows of the records. */
export interface View {
  readonly index: number;
  readonly volume: VolumeRecord;
  readonly holder: NodeId | undefined;
  readonly generation: number;
}

/** The real state machine, with one task whose volume begins on the first machine. */
export class Records {
  readonly #state: ClusterState = createState(createCatalog([replicationCore]));
  readonly #first: NodeId;

  constructor(nodes: readonly NodeId[], version?: number) {
    this.#first = nodes[0] as NodeId;
    const cluster = { clusterId: clusterId('sim'), epoch: 1, epochId: 'e1', name: 'sim', ...(version && { version }) };
    for (const nodeId of nodes) {
      const identity = { nodeId, name: nodeId, addresses: [], labels: {}, priority: 0, witness: false };
      const peer = { ...identity, availability: 'active' as const };
      if (nodeId === this.#first) this.#commit({ type: 'cluster.init', cluster, founder: peer });
      else this.#commit({ type: 'peer.admit', peer, invitationId: null });
    }
    const spec = { ...specOf(2), replicas: 1 };
    const submission = { id: TASK, spec, nonce: 'n', expiresAt: wallMs(1e9), from: this.#first };
    this.#commit({ type: 'task.submit', submission });
    this.assign(this.#first);
    const mountId = randomIdOf(0);
    this.run(this.#first, 'replication.create', { id: randomIdOf(0), mountId });
    this.run(this.#first, 'replication.activate', { mountId, chosen: '' });
  }

  get volume(): VolumeRecord {
    return replicatedVolumes.get(this.#state, SET) as VolumeRecord;
  }
  get hasUnsavedWrites(): boolean {
    return hasUnsavedWrites(this.#state, SET);
  }
  get view(): View {
    const { state, generation } = this.#slot;
    const holder = state.kind === 'assigned' ? state.node : undefined;
    return { index: this.#state.applied, volume: this.volume, holder, generation: generation.g };
  }
  get #slot(): SlotRecord {
    return this.#state.tasks.get(TASK)?.slots[0] as SlotRecord;
  }

  /** Whether the command was accepted. */
  run(by: NodeId, name: string, fields: object): boolean {
    const command = this.#state.catalog.commands.get(name) as CommandDescriptor;
    const body = { set: SET, ...fields };
    if (!command.check(body).ok) throw new Error(`${name} does not fit its schema: ${JSON.stringify(body)}`);
    return this.#apply(command.create({ by, at: AT }, body));
  }
  assign(node: NodeId): void {
    const generation = nextGeneration(this.#state, this.#slot);
    this.#commit({ type: 'slot.assign', taskId: TASK, slot: 0, generation, node, reason: '', evidence: [] });
  }
  close(): void {
    const { generation } = this.#slot;
    this.#commit({ type: 'slot.close', taskId: TASK, slot: 0, generation, reason: '', evidence: [] });
  }
  desire(desired: 'running' | 'stopped'): void {
    this.#commit({ type: 'task.desire', taskId: TASK, desired, restart: false });
  }
  /** Records the next backup of the first generation, as taken by `source`. Returns whether it has become the newest. */
  backUp(source: NodeId, root: ChunkId, volumeId?: string): boolean {
    const newest = () => newestBackup(this.#state.dataSets.get(SET));
    const { sequence = 0, root: parent = null, generation = this.#slot.generation } = newest() ?? {};
    const size = { files: 1, sizeBytes: 1, newBytes: 1 };
    const backup = { root, generation, sequence: sequence + 1, parent, at: AT, source, holders: [source], ...size };
    this.#commit({ type: 'backup.commit', taskId: TASK, slot: 0, set: SET, backup, ...(volumeId && { volumeId }) });
    return newest()?.root === root;
  }
  remove(): void {
    this.#commit({ type: 'task.remove', taskId: TASK });
  }
  /** For a planted defect. */
  forceMember(node: NodeId): void {
    const { volume } = this;
    this.#state.tables.get(replicatedVolumes.prefix)?.set(SET, { ...volume, inSync: [...volume.inSync, node] });
  }

  #commit(draft: Draft): void {
    this.#apply({ ...draft, by: this.#first, at: AT } as Command);
  }
  #apply(command: Command): boolean {
    return apply(this.#state, logIndex(this.#state.applied + 1), command).result.ok;
  }
}
