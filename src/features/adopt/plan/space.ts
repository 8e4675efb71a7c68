import { statfs } from 'node:fs/promises';
import type { ApiClient } from '../../../client/api-client.ts';
import { DEFAULT_COPIES } from '../../../core/backup/recovery-estimate.ts';
import type { NodeLoad, NodeResources } from '../../../model/facts.ts';
import type { NodeView } from '../../../services/api/schemas.ts';
import type { Listing } from '../../../terminal/output.ts';
import type { LocalPeer } from '../schemas.ts';

/** Kept free on this machine, where Docker's containers go on writing. A replicated volume stalls a little below it. */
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

/** The live machines that can hold data: this one, and then those with the most space. */
export async function listMachines(client: ApiClient, peer: LocalPeer): Promise<[Machine, ...Machine[]]> {
  const { items } = await client.get<Listing<NodeView>>('/v1/nodes');
  const describe = ({ name, resources, load }: NodeView): Machine => {
    const { diskBytes = 0, canReplicate = false } = (resources as NodeResources | null) ?? {};
    return { name, canReplicate, freeBytes: diskBytes - ((load as NodeLoad | null)?.diskUsedBytes ?? 0) };
  };
  const self = items.find(({ id }) => id === peer.id);
  const others = items
    .filter((node) => node !== self && node.status === 'alive' && node.role !== 'witness')
    // One that has just joined has not reported its disk yet, which is not the same as a full one.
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

/** The largest folder that fits here and, if there are others, on one of them. */
export const maxFolderBytes = (machines: readonly Machine[]): number =>
  Math.min(...machines.slice(0, 2).map(({ freeBytes }) => freeBytes)) - RESERVE_BYTES;

/** At most: backups are compressed, and the cluster may choose other machines. */
export function spaceNeeded(machines: readonly Machine[], bytes: number) {
  return machines.slice(0, 1 + DEFAULT_COPIES).map(({ name, freeBytes }, i) => ({
    machine: name,
    holds: i < 2 ? 'the data and its backups' : 'backups',
    neededBytes: i < 2 ? 2 * bytes : bytes,
    freeBytes,
  }));
}
