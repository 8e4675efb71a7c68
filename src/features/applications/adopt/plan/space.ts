import { stat, statfs } from 'node:fs/promises';
import type { ApiClient } from '#client/api-client.ts';
import { describeSpaceNeeds, spaceNeeds } from '#core/backup/space-needs.ts';
import { type Ledger, ledgerOf, roomFor } from '#core/space/ledger.ts';
import { dataSetOf } from '#model/backups.ts';
import { ignoreEnoent, TaskOrgError } from '#model/errors.ts';
import type { NodeLoad, NodeResources } from '#model/facts.ts';
import { formatBytes } from '#model/human-units.ts';
import type { NodeId } from '#model/ids.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { NodeView } from '#services/api/schemas.ts';
import type { Listing } from '#terminal/output.ts';
import type { MachineUsage } from '#features/data/disk-space/schemas.ts';
import type { LocalPeer } from '../schemas.ts';
import type { Copy } from './copies.ts';

export interface Machine {
  readonly id: NodeId;
  readonly name: string;
  readonly freeBytes: number;
  /** The part of the free space that a copy may take. */
  readonly roomBytes: number;
  readonly canReplicate: boolean;
  /** The devices that it offers to tasks. Undefined until it has reported them. */
  readonly devices?: readonly string[] | undefined;
  /** What an interrupted adoption has put there already. */
  readonly copiedBytes?: number;
}
export type Machines = readonly [Machine, ...Machine[]];

/** The data of one task. */
export interface Load {
  readonly spec: TaskSpec;
  readonly bytes: number;
  /** The space that deleting its originals frees on the disk of this machine's data directory. */
  readonly originalBytes: number;
  /** The machine that gets the data, if that is not this one. */
  readonly to?: Machine;
}

/** Some space stays free, since Docker's containers go on writing. */
const spaceOf = (ledger: Ledger): Pick<Machine, 'freeBytes' | 'roomBytes'> => ({
  freeBytes: ledger.freeBytes,
  roomBytes: roomFor('new-data', ledger),
});

export const spaceAt = async (path: string): Promise<Pick<Machine, 'freeBytes' | 'roomBytes'>> =>
  spaceOf(ledgerOf(await statfs(path)));

export const machineName = async (client: ApiClient, node: string): Promise<string> =>
  (await client.get<Listing<NodeView>>('/v1/nodes')).items.find(({ id }) => id === node)?.name ?? node;

/** Lists the live machines that can hold data: this machine first, and then the others by descending free space. */
export async function listMachines(client: ApiClient, peer: LocalPeer): Promise<Machines> {
  const { items } = await client.get<Listing<NodeView>>('/v1/nodes');
  const usages = (await client.get<Listing<MachineUsage>>('/v1/disk-usage')).items;
  /** Standbys and the trash give way while the copy fills the disk. */
  const withReclaimable = (machine: Machine): Machine => {
    const bytes = usages.find(({ id }) => id === machine.id)?.usage?.reclaimableBytes ?? 0;
    return { ...machine, freeBytes: machine.freeBytes + bytes, roomBytes: machine.roomBytes + bytes };
  };
  const describe = ({ id, name, resources, load }: NodeView): Machine => {
    const { diskBytes = 0, canReplicate = false, devices } = (resources as NodeResources | null) ?? {};
    const usedBytes = (load as NodeLoad | null)?.diskUsedBytes ?? 0;
    return {
      id: id as NodeId,
      name,
      canReplicate,
      devices,
      ...spaceOf({ sizeBytes: diskBytes, freeBytes: diskBytes - usedBytes }),
    };
  };
  const self = items.find(({ id }) => id === peer.id);
  const others = items
    .filter((node) => node !== self && node.status === 'alive' && node.role !== 'witness')
    // A machine that has just joined has not reported its disk yet, and must not count as full.
    .filter(({ resources }) => (resources as NodeResources | null)?.diskBytes !== undefined)
    .map((node) => withReclaimable(describe(node)));
  const { canReplicate = false, devices } = self === undefined ? {} : describe(self);
  return [
    withReclaimable({
      id: peer.id as NodeId,
      name: peer.name,
      canReplicate,
      devices,
      ...(await spaceAt(peer.dataDir)),
    }),
    ...others.sort((a, b) => b.freeBytes - a.freeBytes),
  ];
}

export async function withCopiedBytes(
  client: ApiClient,
  machines: Machines,
  loads: readonly Load[],
): Promise<Machines> {
  const { items } = await client.get<Listing<MachineUsage>>('/v1/disk-usage');
  const sets = new Set<string>(loads.map(({ spec }) => dataSetOf(spec.name, 0)));
  const measured = (machine: Machine): Machine => {
    const stored = items.find(({ id }) => id === machine.id)?.usage?.dataSets.filter(({ id }) => sets.has(id)) ?? [];
    return { ...machine, copiedBytes: stored.reduce((sum, { liveBytes }) => sum + liveBytes, 0) };
  };
  return [measured(machines[0]), ...machines.slice(1).map(measured)];
}

/** The size of the largest folder that fits on this machine and, if there are other machines, on a second machine. */
export const maxFolderBytes = (machines: readonly Machine[]): number =>
  Math.min(...machines.slice(0, 2).map(({ roomBytes }) => roomBytes));

/** Sums up the copies by task, the largest first. */
export async function loadsOf(specs: readonly TaskSpec[], copies: readonly Copy[], dataDir: string): Promise<Load[]> {
  const { dev } = await stat(dataDir);
  const loads: Load[] = [];
  for (const spec of specs) {
    let [bytes, originalBytes] = [0, 0];
    for (const { source, size } of copies.filter(({ task }) => task === spec.name)) {
      bytes += size?.bytes ?? 0;
      if (source && (await stat(source).catch(ignoreEnoent))?.dev === dev) originalBytes += size?.bytes ?? 0;
    }
    if (bytes > 0) loads.push({ spec, bytes, originalBytes });
  }
  return loads.sort((a, b) => b.bytes - a.bytes);
}

const bytesOn = (loads: readonly Load[], to: Machine | undefined): number =>
  loads.reduce((sum, load) => sum + (load.to === to ? load.bytes : 0), 0);

/** Sends the largest load to `to`, and further ones until the rest fits on this machine. */
export function sendAway(loads: readonly Load[], [self]: Machines, to: Machine): Load[] {
  return loads.map((load, i) =>
    i === 0 || bytesOn(loads.slice(i), undefined) > self.roomBytes ? { ...load, to } : load,
  );
}

/** The flag with which `bytes` could be adopted although they do not fit on this machine. */
export const flagToSend = ([self, other]: Machines, bytes: number): string | undefined =>
  self.canReplicate && other?.canReplicate && bytes <= other.roomBytes ? `--to ${other.name}` : undefined;

/** Throws disk_full unless the first copy of each load fits. */
export function expectSpace(loads: readonly Load[], machines: Machines, dataDir: string): void {
  for (const to of new Set([undefined, ...loads.map((load) => load.to)])) {
    const [{ freeBytes, roomBytes }, bytes] = [to ?? machines[0], bytesOn(loads, to)];
    if (bytes <= roomBytes) continue;
    const [needed, flag] = [formatBytes(bytes + freeBytes - roomBytes), to ? undefined : flagToSend(machines, bytes)];
    throw new TaskOrgError(
      'disk_full',
      `the copy needs ${needed} ${to ? `on ${to.name}` : `in ${dataDir}`}, which has ${formatBytes(freeBytes)} free`,
      {
        hint: `free some space, ${flag ? `copy to another machine first with ${flag}, ` : ''}or leave a large folder where it is with --storage PATH=pinned`,
      },
    );
  }
}

const HOLDS = { live: 'the data', backup: 'backups', both: 'the data and its backups' };

/** What each machine will need once the originals of the data that is sent away are deleted, and the choices if it does not fit. */
export function viewSpace(machines: Machines, loads: readonly Load[], serviceOf: (spec: TaskSpec) => string) {
  const freedBytes = loads.reduce((sum, { to, originalBytes }) => sum + (to ? originalBytes : 0), 0);
  const totals = machines.map((machine) => ({
    machine,
    neededBytes: -(machine.copiedBytes ?? 0),
    holds: new Set<'live' | 'backup'>(),
  }));
  const spaceAdvice: string[] = [];
  for (const { spec, bytes, to = machines[0] } of loads) {
    const left = totals.map(({ machine, neededBytes }, i) => ({
      ...machine,
      // `roomBytes` leaves the reserve out already.
      reserveBytes: 0,
      freeBytes: machine.roomBytes + (i === 0 ? freedBytes : 0) - neededBytes,
      backupRoomBytes: machine.roomBytes + (i === 0 ? freedBytes : 0) - neededBytes,
      runsTask: machine.id === to.id,
    }));
    const needs = spaceNeeds({ bytes, replication: spec.replication, backup: spec.backup }, left);
    for (const [i, total] of totals.entries()) {
      total.neededBytes += needs.machines[i]?.neededBytes ?? 0;
      for (const kind of needs.machines[i]?.holds ?? []) total.holds.add(kind);
    }
    const flag = `--backup ${serviceOf(spec)}=`;
    const [problem, ...choices] = describeSpaceNeeds(
      // Data that is sent away must be replicated.
      {
        ...needs,
        machines: [],
        choices: needs.choices.filter((one) => to.id === machines[0].id || one.startsWith('history')),
      },
      {
        'history-one-machine': `${flag}one-machine keeps its backups on one machine.`,
        'history-offsite': `${flag}offsite keeps its backups only off-site, which needs an off-site target.`,
        'backup-off': `${flag}off keeps its data on one machine only, without backups or a failover.`,
      },
    );
    if (problem !== undefined) spaceAdvice.push(`${serviceOf(spec)}: ${problem}`, ...choices);
    if (spec.backup?.history === 'offsite')
      spaceAdvice.push(
        `${serviceOf(spec)} has no backup until an off-site run has copied it: see task-org offsite ls.`,
      );
  }
  const space = totals.map(({ machine, neededBytes, holds }, i) => ({
    machine: machine.name,
    holds: holds.size === 0 ? 'nothing' : HOLDS[holds.size > 1 ? 'both' : holds.has('live') ? 'live' : 'backup'],
    neededBytes: Math.max(0, neededBytes),
    freeBytes: machine.freeBytes,
    /** The space that `--remove-originals` must free for that. */
    ...(i === 0 && freedBytes > 0 && { originalBytes: freedBytes }),
  }));
  return { space, spaceAdvice };
}
