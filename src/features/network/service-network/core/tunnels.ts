import type { NodeId } from '#model/ids.ts';
import { type Endpoint, type Machine, MAX_PATHS, type PathReport, type Transport } from '../model.ts';
import { isIpv6 } from './addresses.ts';
import type { DirectPath } from './direct-paths.ts';
import { type HostAddress, isOnLink, OVERHEAD, type Tunnel } from './links.ts';

// How two machines reach each other's containers. Each records how its peer connections run, and the tunnel of a pair follows from
// both records. So both ends and their forwarder agree, and nothing changes while an agent restarts.

/** An IPv6 header is this much longer than an IPv4 header. */
const IPV6_EXTRA_BYTES = 20;

/** By node id. */
export type Machines = ReadonlyMap<string, Machine>;

/** A peer connection, as this machine sees it. */
export type Connection =
  { readonly kind: 'direct'; readonly remoteHost: string; readonly localHost: string } | { readonly kind: 'relayed' };

export const lacksTunnel = (machine: Machine | undefined): boolean => machine?.wireguard === 'lacking';

const reportOf = (machines: Machines, from: string, to: string): PathReport | undefined =>
  machines.get(from)?.paths?.[to];
const isRelayed = (machines: Machines, a: string, b: string): boolean =>
  reportOf(machines, a, b)?.kind === 'relayed' || reportOf(machines, b, a)?.kind === 'relayed';
const isIndirect = (machines: Machines, a: string, b: string): boolean =>
  isRelayed(machines, a, b) || (machines.get(a)?.blocked?.[b] ?? machines.get(b)?.blocked?.[a]) !== undefined;
const canForward = (machines: Machines, via: string, a: string, b: string): boolean =>
  via !== a &&
  via !== b &&
  machines.has(via) &&
  !lacksTunnel(machines.get(via)) &&
  !isIndirect(machines, a, via) &&
  !isIndirect(machines, b, via);

/** The same for both ends: of their two choices, that of the smaller node id counts. */
function forwarderOf(machines: Machines, a: string, b: string): NodeId | undefined {
  const choiceOf = (from: string, to: string): NodeId | undefined => {
    const report = reportOf(machines, from, to);
    return (report?.kind === 'relayed' ? report : machines.get(from)?.blocked?.[to])?.via;
  };
  const choices = [choiceOf(a, b), choiceOf(b, a)];
  return (a < b ? choices : choices.reverse()).find((via) => via !== undefined && canForward(machines, via, a, b));
}

/** Undefined unless both are on the service network, and have its transport. Only WireGuard follows the connections. */
export function tunnelBetween(machines: Machines, transport: Transport, from: NodeId, to: NodeId): Tunnel | undefined {
  const [own, other] = [machines.get(from), machines.get(to)];
  if (own === undefined || other === undefined || from === to) return undefined;
  if (transport === 'wireguard' && (lacksTunnel(own) || lacksTunnel(other))) return undefined;
  const reports = [reportOf(machines, from, to), reportOf(machines, to, from)];
  const isUsable = reports.every((report) => report === undefined || report.kind === 'direct');
  const [out, back] = reports.map((report) => (isUsable && report?.kind === 'direct' ? report : undefined));
  const nat = {
    here: (out?.local ?? own.address) !== (back?.remote ?? own.address),
    there: (back?.local ?? other.address) !== (out?.remote ?? other.address),
  };
  const [near, far] = transport === 'wireguard' ? [out, back] : [];
  const address = near?.remote ?? other.address;
  const overhead = OVERHEAD[transport] + (isIpv6(address) ? IPV6_EXTRA_BYTES : 0);
  const direct: Tunnel = {
    node: to,
    index: other.index,
    publicKey: other.publicKey,
    address,
    mtu: Math.min(near?.mtu ?? own.mtu, far?.mtu ?? other.mtu) - overhead,
    isRelayed: isRelayed(machines, from, to),
    nat,
  };
  const via = transport === 'wireguard' ? forwarderOf(machines, from, to) : undefined;
  if (via === undefined) return direct;
  const legs = [from, to].flatMap((end) => tunnelBetween(machines, transport, end, via)?.mtu ?? []);
  return { ...direct, via, mtu: Math.min(...legs) };
}

/** Leaves out an earlier identity of the same machine. Machines behind different routers may have the same address. */
export const tunnelsFrom = (machines: Machines, transport: Transport, from: NodeId): Tunnel[] =>
  [...machines.keys()]
    .flatMap((to) => tunnelBetween(machines, transport, from, to as NodeId) ?? [])
    .filter(({ address, isRelayed }) => isRelayed || address !== machines.get(from)?.address);

/** The pairs whose traffic `self` forwards, as indexes of their subnets. A pair may be listed twice. */
export const forwardedBy = (machines: Machines, self: NodeId): [number, number][] =>
  [...machines].flatMap(([a, { index, paths, blocked }]) =>
    Object.keys({ ...paths, ...blocked }).flatMap((b): [number, number][] => {
      const other = machines.get(b);
      return other !== undefined && forwarderOf(machines, a, b) === self ? [[index, other.index]] : [];
    }),
  );

export interface PathsInput {
  readonly self: NodeId;
  readonly machines: Machines;
  /** The address that this machine registers. */
  readonly address: string;
  readonly addresses: readonly HostAddress[];
  /** `network.interface`, or empty. */
  readonly pinnedDevice: string;
  readonly connections: ReadonlyMap<string, Connection>;
  /** How well a machine can forward between this one and `to`: 0 is best, and infinity not at all. */
  readonly forwarderRank: (via: NodeId, to: NodeId) => number;
}

/** What this machine records. A pair that just uses its registered addresses needs no entry, so a flat LAN has none. */
export function reportPaths(input: PathsInput): Endpoint['paths'] {
  const entries = [...input.machines]
    .filter(([node]) => node !== input.self)
    .sort(([, a], [, b]) => a.index - b.index)
    .flatMap(([node, machine]) => {
      const report = reportPath(input, node as NodeId, machine);
      return report === undefined ? [] : [[node, report] as const];
    });
  return entries.length === 0 ? undefined : Object.fromEntries(entries.slice(0, MAX_PATHS));
}

/**
 * The pairs that must be forwarded although they are connected directly. A pair that was relayed counts as blocked until its direct
 * path has worked, so a new connection never interrupts its traffic. `paths`: what `reportPaths` returns.
 */
export function reportBlocked(
  input: PathsInput,
  paths: Endpoint['paths'],
  verdictOf: (node: NodeId) => DirectPath,
): Endpoint['blocked'] {
  const { self, machines } = input;
  const entries = ([...machines.keys()].sort() as NodeId[]).flatMap((node) => {
    const wasForwarded = reportOf(machines, self, node)?.kind === 'relayed' && forwarderOf(machines, self, node);
    const wasBlocked = wasForwarded || machines.get(self)?.blocked?.[node];
    const isBlocked = wasBlocked ? verdictOf(node) !== 'works' : verdictOf(node) === 'dead';
    if (!isBlocked || paths?.[node]?.kind === 'relayed') return [];
    const via = chooseForwarder(input, node);
    return [[node, via === undefined ? {} : { via }] as const];
  });
  return entries.length === 0 ? undefined : Object.fromEntries(entries.slice(0, MAX_PATHS));
}

function reportPath(input: PathsInput, node: NodeId, other: Machine): PathReport | undefined {
  const { self, machines, address, addresses, pinnedDevice } = input;
  const before = reportOf(machines, self, node);
  // The last report stands while there is no connection.
  const connection =
    input.connections.get(node) ??
    (before?.kind === 'direct' ? { kind: before.kind, remoteHost: before.remote, localHost: before.local } : before);
  if (connection?.kind === 'relayed') {
    const via = chooseForwarder(input, node);
    return { kind: 'relayed', ...(via !== undefined && { via }) };
  }
  if (connection?.kind !== 'direct') return pinnedDevice === '' ? undefined : connection;
  const { remoteHost: remote, localHost: local } = connection;
  const own = addresses.find((one) => one.address === local);
  if (own === undefined || (remote === other.address && local === address)) return undefined;
  if (pinnedDevice !== '' && own.device !== pinnedDevice) return { kind: 'registered' };
  // On one link, it is chance which of several addresses a connection uses, and which IP version.
  const onDevice = addresses.filter(({ device }) => device === own.device);
  const isOneLink =
    onDevice.some((one) => isOnLink(one, remote)) &&
    onDevice.some((one) => one.address === address && isOnLink(one, other.address));
  return isOneLink ? undefined : { kind: 'direct', remote, local, mtu: own.mtu };
}

/** Keeps the present one unless another is better, also when all are down: it may come back first. */
function chooseForwarder({ self, machines, forwarderRank }: PathsInput, to: NodeId): NodeId | undefined {
  const present = forwarderOf(machines, self, to);
  // Without a report, a pair may also never have been connected.
  const unproven = (via: NodeId): number =>
    [self, to].filter((end) => !reportOf(machines, via, end) && !reportOf(machines, end, via)).length;
  const candidates = ([...machines.keys()].sort() as NodeId[])
    .filter((via) => canForward(machines, via, self, to))
    .map((via) => ({ via, rank: forwarderRank(via, to) }))
    .filter(({ rank }) => Number.isFinite(rank))
    .sort(
      (a, b) =>
        a.rank - b.rank || Number(b.via === present) - Number(a.via === present) || unproven(a.via) - unproven(b.via),
    );
  return candidates[0]?.via ?? present;
}
