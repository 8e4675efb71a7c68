import { layoutOf, pathOf } from '../../../storage/chunks/layout.ts';
import { liveRoots } from '../../../core/backup/repair.ts';
import type { ClusterState } from '../../../core/state/types.ts';
import type { ChunkId } from '../../../model/backups.ts';
import type { NodeId } from '../../../model/ids.ts';
import { STORE_DIR } from './agent.ts';
import type { SimMachine } from './machine.ts';
import { chunksBelow, storedForm } from './snapshots.ts';

/** What must hold and did not. */
export class ChunkLost extends Error {}

const layout = layoutOf(STORE_DIR);
export const isIntact = ({ disk }: SimMachine, id: ChunkId): boolean => {
  const stored = storedForm(id);
  return stored !== undefined && disk.look(pathOf(layout, id))?.equals(stored) === true;
};

/** All chunks on a machine's shelves. */
export const chunksOn = ({ disk }: SimMachine): ChunkId[] =>
  disk
    .names(STORE_DIR)
    .filter((name) => name.length === 2)
    .flatMap((shelf) => disk.names(`${STORE_DIR}/${shelf}`)) as ChunkId[];

/** Which chunks each machine is to have, by the records: everything below the backups and branches that name it as a holder. */
export function chunksOwed(state: ClusterState): ReadonlyMap<NodeId, ReadonlySet<ChunkId>> {
  const owed = new Map<NodeId, Set<ChunkId>>();
  for (const { backups, branches } of state.dataSets.values())
    for (const { root, holders } of [...backups, ...branches])
      for (const holder of holders) {
        const chunks = owed.get(holder) ?? new Set();
        owed.set(holder, chunks);
        for (const id of chunksBelow(root)) chunks.add(id);
      }
  return owed;
}

/** Looks at every live holder after every step; only at those where something can have changed. */
export class Watch {
  readonly #looked = new Map<NodeId, { readonly changes: number; readonly owed: unknown }>();
  #owed: ReadonlyMap<NodeId, ReadonlySet<ChunkId>> = new Map();
  #of: ClusterState | undefined;
  /** Chunks that rotted on a disk, until a good one stands there again. */
  readonly #rotten = new Map<NodeId, Set<ChunkId>>();

  rotted(machine: SimMachine, id: ChunkId): void {
    const rotten = this.#rotten.get(machine.id) ?? new Set();
    this.#rotten.set(machine.id, rotten.add(id));
  }

  look(state: ClusterState, machines: readonly SimMachine[]): void {
    if (state !== this.#of) {
      this.#of = state;
      this.#owed = chunksOwed(state);
    }
    for (const machine of machines) {
      const { id: node, disk, agent } = machine;
      const looked = this.#looked.get(node);
      if (agent === undefined || (looked?.changes === disk.changes && looked.owed === this.#owed)) continue;
      this.#looked.set(node, { changes: disk.changes, owed: this.#owed });
      const rotten = this.#rotten.get(node);
      for (const id of this.#owed.get(node) ?? []) {
        if (isIntact(machine, id)) rotten?.delete(id);
        else if (rotten?.has(id) !== true)
          throw new ChunkLost(`${node} is named as holder of chunk ${id.slice(-6)}, which is not whole there`);
      }
    }
  }

  /** Chunks that it is to have, and has not or not whole. */
  damagedOn(machine: SimMachine): ChunkId[] {
    return [...(this.#owed.get(machine.id) ?? [])].filter((id) => !isIntact(machine, id));
  }
}

/** What stands on a machine that nothing needs: neither the records nor its own data. */
export function garbageOn(machine: SimMachine, state: ClusterState): ChunkId[] {
  const roots = liveRoots(state);
  const { stamps, aside } = machine.memory;
  for (const { root } of [...stamps.values(), ...aside.map(({ stamp }) => stamp)]) if (root !== null) roots.add(root);
  const live = new Set([...roots].flatMap(chunksBelow));
  return chunksOn(machine).filter((id) => !live.has(id));
}
