import type { ReplicaFact } from '#model/facts.ts';
import { reverseName, type Zone, type ZoneClient, type ZoneRecord } from './model.ts';

export interface MachineEntry {
  readonly name: string;
  /** At most one for each IP version, IPv4 first. */
  readonly addresses: readonly string[];
}

type Port = ReplicaFact['ports'][number];

/** A replica that runs on a reachable machine. */
export interface ReplicaEntry {
  readonly slot: number;
  readonly machine: MachineEntry;
  /** The machines that publish its ingress ports, if its own does not. */
  readonly entrances?: readonly MachineEntry[] | undefined;
  readonly healthy: boolean;
  /** Whether the task's stable address leads to it. Absent: if it is healthy. */
  readonly isTarget?: boolean;
  /** In the service network. */
  readonly address?: string | undefined;
  /** Of its container. */
  readonly shortId?: string | undefined;
  /** Of its slot. */
  readonly hostname?: string | undefined;
  /** As bound on its machine. */
  readonly ports: readonly Port[];
}

export interface TaskEntry {
  readonly name: string;
  readonly hostname?: string | undefined;
  /** Of a Compose service: how many replicas it has. */
  readonly composeReplicas?: number;
  /** Its aliases yield to those of other tasks. */
  readonly isStopped?: boolean;
  /** Names that only its own containers resolve, as `NAME:ALIAS`. */
  readonly links?: readonly string[] | undefined;
  readonly vip?: string | undefined;
  readonly floatingAddress?: string | undefined;
  /** Empty: it uses its machine's network. */
  readonly networks: readonly { readonly name: string; readonly aliases: readonly string[] }[];
  readonly ingress: readonly (Port & { readonly family?: string })[];
  readonly replicas: readonly ReplicaEntry[];
  /** Of a task with domains: the name at which their proxy finds its replicas. */
  readonly upstream?: { readonly name: string; readonly addresses: readonly string[] };
}

/** What this peer knows of where everything is. */
export interface Directory {
  readonly domain: string;
  readonly master: MachineEntry | undefined;
  readonly machines: readonly MachineEntry[];
  readonly tasks: readonly TaskEntry[];
  /** Docker's own containers. A task's name takes precedence. */
  readonly dockerContainers?: readonly {
    readonly network: string;
    readonly names: readonly string[];
    readonly address: string;
  }[];
  /** Names that lead to a port of this machine, which passes connections on. */
  readonly stableNames?: readonly { readonly name: string; readonly port: number; readonly machine: MachineEntry }[];
  /** The containers of this machine. */
  readonly clients: readonly { readonly address: string; readonly task: string; readonly slot: number }[];
}

/** Keeps the answer to a replica's own name within 512 bytes. */
const MAX_SIBLINGS = 7;

/** Tasks on their machine's network, which every container can reach. No real network can have this name. */
const HOST_NETWORK = '(host)';

export function buildZone(directory: Directory): Zone {
  const { domain, master, machines, tasks, stableNames = [], dockerContainers = [], clients } = directory;
  const byName = new Map(tasks.map((task) => [task.name, task]));
  const containers = clients.map((client) => zoneClient(client, byName));
  const local = new Set(containers.flatMap((client) => client.networks));
  const networks = new Map<string, ZoneRecord[]>([...local].map((name) => [name, []]));
  const implied = new Map<string, ZoneRecord[]>([...local].map((name) => [name, []]));
  const external: ZoneRecord[] = [];
  for (const task of tasks) {
    const records = externalRecords(task);
    external.push(...records);
    if (task.upstream) external.push(address(task.upstream.name, task.upstream.addresses));
    if (local.size === 0) continue;
    if (task.networks.length === 0) networks.get(HOST_NETWORK)?.push(...records);
    for (const { name, aliases } of task.networks) {
      (task.isStopped ? implied : networks).get(name)?.push(...internalRecords(task, aliases));
      implied.get(name)?.push(...impliedRecords(task));
    }
  }
  for (const { network, names, address: ip } of dockerContainers)
    implied.get(network)?.push(...names.map((name) => address(dnsName(name), [ip])));
  for (const [network, records] of networks) {
    const taken = new Set(records.map(({ name }) => name));
    for (const record of implied.get(network) ?? []) if (!taken.has(record.name)) records.push(record);
  }
  for (const { name, port, machine } of stableNames) {
    const records = [
      address(name, machine.addresses.slice(0, 1)),
      ...services(name, { container: port, host: port, protocol: 'tcp' }, port, name),
    ];
    external.push(...records);
    networks.get(HOST_NETWORK)?.push(...records);
  }
  for (const task of tasks.filter((one) => local.has(linksNetwork(one))))
    networks.set(linksNetwork(task), linkRecords(task, networks));
  return {
    domain,
    machines: [address('master', master?.addresses ?? []), ...machines.flatMap(machineRecords)],
    external,
    networks: [...networks],
    clients: containers,
  };
}

const networksOf = (task: TaskEntry | undefined): string[] => [
  ...(task?.networks ?? []).map(({ name }) => name),
  HOST_NETWORK,
];

/** Has the task's links, and is searched before its networks. */
const linksNetwork = ({ name }: TaskEntry): string => `(links of ${name})`;

/** A link to a name that none of the task's networks has gets no record. */
function linkRecords(task: TaskEntry, networks: ReadonlyMap<string, readonly ZoneRecord[]>): ZoneRecord[] {
  return (task.links ?? []).flatMap((link) => {
    const [target, alias = ''] = link.split(':').map(dnsName);
    const found = networksOf(task).map((name) => (networks.get(name) ?? []).filter((record) => record.name === target));
    return (found.find((records) => records.length > 0) ?? []).map((record) => ({ ...record, name: dnsName(alias) }));
  });
}

function zoneClient(
  { address, task: name, slot }: Directory['clients'][number],
  tasks: ReadonlyMap<string, TaskEntry>,
): ZoneClient {
  const task = tasks.get(name);
  const others = (task?.replicas ?? []).flatMap((one) => (one.slot !== slot && one.address) || []);
  const numbered = task?.composeReplicas === undefined ? undefined : numberedName(task, slot);
  return {
    address,
    networks: [...(task?.links ? [linksNetwork(task)] : []), ...networksOf(task)],
    vip: task?.vip,
    siblings: others.slice(0, MAX_SIBLINGS),
    names: [`${slot}.${dnsName(name)}`, ...(numbered === undefined || tasks.has(numbered) ? [] : [numbered])],
  };
}

/** Task and machine names may have upper case and stray dots, which would make empty labels. */
const dnsName = (name: string): string => name.toLowerCase().replace(/\.(?=\.|$)/g, '-');

/** `PROJECT-SERVICE-1`, as Compose names the first container of a service. */
const numberedName = (task: TaskEntry, slot: number): string => `${dnsName(task.name)}-${slot + 1}`;

const address = (name: string, addresses: readonly string[]): ZoneRecord => ({
  name,
  type: 'address',
  addresses: [...new Set(addresses)],
});

const pointer = (ip: string | undefined, target: string): ZoneRecord[] =>
  ip === undefined || ip.startsWith('127.') ? [] : [{ name: reverseName(ip), type: 'PTR', target }];

/** Under the task's own name, and as `_PORT._PROTOCOL.NAME` (RFC 2782). */
const services = (name: string, { container, protocol }: Port, port: number, target: string): ZoneRecord[] =>
  [name, `_${container}._${protocol}.${name}`].map((owner) => ({ name: owner, type: 'SRV', port, target }));

function machineRecords(machine: MachineEntry): ZoneRecord[] {
  const name = dnsName(machine.name);
  if (name === 'master') return [];
  return [address(name, machine.addresses), ...machine.addresses.flatMap((ip) => pointer(ip, name))];
}

function externalRecords(task: TaskEntry): ZoneRecord[] {
  const name = dnsName(task.name);
  const healthy = task.replicas.filter((replica) => replica.healthy);
  // A task may not listen on IPv6, so it gets its machine's first address only.
  const addressOf = ({ machine, entrances = [machine] }: ReplicaEntry): string[] =>
    entrances.flatMap(({ addresses }) => addresses.slice(0, 1));
  return [
    address(name, task.floatingAddress ? [task.floatingAddress] : healthy.flatMap(addressOf)),
    address(`tasks.${name}`, healthy.flatMap(addressOf)),
    ...pointer(task.floatingAddress, name),
    ...task.replicas.map((replica) => address(`${replica.slot}.${name}`, addressOf(replica))),
    ...healthy.flatMap((replica) =>
      portsOf(task, replica).flatMap((port) => services(name, port, port.host, `${replica.slot}.${name}`)),
    ),
  ];
}

function internalRecords(task: TaskEntry, aliases: readonly string[]): ZoneRecord[] {
  const canonical = dnsName(task.name);
  const targets = task.replicas.filter((replica) => (replica.isTarget ?? replica.healthy) && replica.address);
  const addresses = targets.flatMap((replica) => replica.address ?? []);
  const named = (name: string): ZoneRecord[] => [
    address(name, task.vip ? [task.vip] : addresses),
    address(`tasks.${name}`, addresses),
    ...task.replicas.map((replica) => address(`${replica.slot}.${name}`, replica.address ? [replica.address] : [])),
    ...targets.flatMap((replica) =>
      portsOf(task, replica).flatMap((port) => services(name, port, port.container, `${replica.slot}.${canonical}`)),
    ),
  ];
  return [
    ...[...new Set([canonical, ...aliases.map(dnsName)])].flatMap(named),
    ...pointer(task.vip, canonical),
    ...task.replicas.flatMap((replica) => pointer(replica.address, `${replica.slot}.${canonical}`)),
  ];
}

/** The other names that Docker gives a container. A task or an alias of the same name takes precedence. */
function impliedRecords(task: TaskEntry): ZoneRecord[] {
  const { vip, hostname, composeReplicas } = task;
  if (vip === undefined) return [];
  const records = hostname === undefined ? [] : [address(dnsName(hostname), [vip])];
  // The name of an only replica is as good as the service's, so it too survives a failover.
  const isSingle = composeReplicas === 1 && task.replicas.every(({ slot }) => slot === 0);
  if (isSingle) records.push(address(numberedName(task, 0), [vip]));
  for (const { slot, shortId, hostname: own, address: ip } of task.replicas) {
    if (ip === undefined) continue;
    for (const name of new Set([shortId, own])) if (name) records.push(address(name, [ip]));
    if (composeReplicas !== undefined && !isSingle) records.push(address(numberedName(task, slot), [ip]));
  }
  return records;
}

/** One mapping for each of the task's own ports; the stable one where there is a choice. */
const portsOf = (task: TaskEntry, replica: ReplicaEntry): Port[] => [
  ...new Map([...replica.ports, ...task.ingress].map((port) => [`${port.container}/${port.protocol}`, port])).values(),
];
