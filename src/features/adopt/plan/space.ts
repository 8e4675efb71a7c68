import { statfs } from 'node:fs/promises';
import type { ApiClient } from '../../../client/api-client.ts';
import { DEFAULT_COPIES } from '../../../core/backup/recovery-estimate.ts';
import type { NodeLoad, NodeResources } from '../../../model/facts.ts';
import type { NodeView } from '../../../services/api/schemas.ts';
import type { Listing } from '../../../terminal/output.ts';
import type { LocalPeer } from '../schemas.ts';

/** This much space stays free, since Docker's containers go on writing. A replicated volume stalls at a little less free space. */
export const RESERVE_BYTES = 384 * 1024 ** 2;

export interface Machine {
  readonly name: string;
  readonly freeBytes: number;
  readonly canReplicate: boolean;
}

export async function freeBytesAt(path: string): Promise<number> {
  const { bavail, bsize } = await statfs(path);
  return bavail * bsize;
}

export const machineName = async (client: ApiClient, node: string): Promise<string> =>
  (await client.get<Listing<NodeView>>('/v1/nodes')).items.find(({ id }) => id === node)?.name ?? node;

/** Lists the live machines that can hold data: this machine first, and then the others by descending free space. */
export async function listMachines(client: ApiClient, peer: LocalPeer): Promise<[Machine, ...Machine[]]> {
  const { items } = await client.get<Listing<NodeView>>('/v1/nodes');
  const describe = ({ name, resources, load }: NodeView): Machine => {
    const { diskBytes = 0, canReplicate = false } = (resources as NodeResources | null) ?? {};
    return { name, canReplicate, freeBytes: diskBytes - ((load as NodeLoad | null)?.diskUsedBytes ?? 0) };
  };
  const self = items.find(({ id }) => id === peer.id);
  const others = items
    .filter((node) => node !== self && node.status === 'alive' && node.role !== 'witness')
    // A machine that has just joined has not reported its disk yet, and must not count as full.
    .filter(({ resources }) => (resources as NodeResources | null)?.diskBytes !== undefined)
    .map(describe);
  return [
    {
      name: peer.name,
      canReplicate: self !== undefined && describe(self).canReplicate,
      freeBytes: await freeBytesAt(peer.dataDir),
    },
    ...others.sort((a, b) => b.freeBytes - a.freeBytes),
  ];
}

/** The size of the largest folder that fits on this machine and, if there are other machines, on a second machine. */
export const maxFolderBytes = (machines: readonly Machine[]): number =>
  Math.min(...machines.slice(0, 2).map(({ freeBytes }) => freeBytes)) - RESERVE_BYTES;

/** Estimates each machine's space as an upper bound: backups are compressed, and the cluster may choose other machines. */
export function spaceNeeded(machines: readonly Machine[], bytes: number) {
  return machines.slice(0, 1 + DEFAULT_COPIES).map(({ name, freeBytes }, i) => ({
    machine: name,
    holds: i < 2 ? 'the data and its backups' : 'backups',
    neededBytes: i < 2 ? 2 * bytes : bytes,
    freeBytes,
  }));
}
