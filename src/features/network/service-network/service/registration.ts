import type { NodeId } from '#model/ids.ts';
import { isAffected } from '#model/machine-faults.ts';
import type { FeatureContext } from '#features/context.ts';
import { isIpv6 } from '../core/addresses.ts';
import type { DirectPaths } from '../core/direct-paths.ts';
import { isReachable } from '../core/directory.ts';
import { wireguardReport } from '../core/encryption.ts';
import { isPathBroken } from '../core/faults.ts';
import { chooseUplink, type HostAddress, type HostRoute } from '../core/links.ts';
import { configOf, machines } from '../core/records.ts';
import { type Connection, type PathsInput, reportBlocked, reportPaths } from '../core/tunnels.ts';
import type { Endpoint } from '../model.ts';

/** What a registration is derived from, besides the peer's connections. */
export interface Host {
  readonly addresses: readonly HostAddress[];
  readonly routes: readonly HostRoute[];
  readonly publicKey: string;
  readonly hasWireguard: boolean;
}

export const hostsOf = (multiaddrs: readonly string[]): string[] =>
  multiaddrs.flatMap((one) => /^\/ip[46]\/(?!127\.|::1\/)([\da-f.:]+)\//.exec(one)?.[1] ?? []);

function connectionsOf({ transport }: FeatureContext): Map<NodeId, Connection> {
  const connections = new Map<NodeId, Connection>();
  for (const node of transport.connected()) {
    const path = transport.pathOf(node);
    if (path !== undefined) connections.set(node, path);
  }
  return connections;
}

function forwarderRank({ driver: { peer } }: FeatureContext, via: NodeId, to: NodeId): number {
  const facts = peer.facts();
  if (!isReachable({ state: peer.state(), members: peer.members() }, via)) return Number.POSITIVE_INFINITY;
  const isImpaired =
    isAffected(facts.get(via), 'service-network') ||
    facts.get(via)?.runtimes.includes('docker') === false ||
    [peer.self, to].some((end) => isPathBroken(facts, end, via));
  return Number(isImpaired);
}

/** What this machine should have in the records now. Starts no program. Throws if it has no usable address. */
export function registrationOf(
  ctx: FeatureContext,
  host: Host,
  direct: DirectPaths,
): { uplink: HostAddress; endpoint: Endpoint } {
  const { settings, driver, transport } = ctx;
  const { self } = transport;
  const state = driver.peer.state();
  const pinnedDevice = settings.network.interface;
  const usesWireguard = configOf(state).transport === 'wireguard';
  const connections = connectionsOf(ctx);
  const onDevice = host.addresses.filter(({ device }) => pinnedDevice === '' || device === pinnedDevice);
  const usable = onDevice.filter(({ address }) => usesWireguard || !isIpv6(address));
  const listening = usable.filter(({ address }) => hostsOf(settings.listen).includes(address));
  const registered = machines.get(state, self);
  // The last known path counts for a machine that is not connected now.
  const locals = [...new Set([...connections.keys(), ...machines.all(state).keys()])].flatMap((node) => {
    const [connection, report] = [connections.get(node as NodeId), registered?.paths?.[node]];
    if (connection !== undefined) return connection.kind === 'direct' ? connection.localHost : [];
    if (report !== undefined) return report.kind === 'direct' ? report.local : [];
    return node === self ? [] : (registered?.address ?? []);
  });
  const uplink = chooseUplink(listening.length > 0 ? listening : usable, host.routes, {
    peers: hostsOf([...state.peers.values()].flatMap(({ nodeId, addresses }) => (nodeId === self ? [] : addresses))),
    devices: locals.flatMap((local) => host.addresses.find(({ address }) => address === local)?.device ?? []),
    registered: registered?.address,
  });
  if (uplink === undefined)
    throw new Error(
      onDevice.length === 0
        ? `${pinnedDevice || 'this machine'} has no IP address; check network.interface`
        : `${pinnedDevice || 'this machine'} has only IPv6, which needs task-org network configure --transport wireguard`,
    );
  const announced = pinnedDevice === '' ? hostsOf(settings.announce).find((one) => !isIpv6(one)) : undefined;
  const address = announced ?? uplink.address;
  const input: PathsInput = {
    self,
    machines: machines.all(state),
    address,
    addresses: host.addresses,
    pinnedDevice,
    connections,
    forwarderRank: (via, to) => forwarderRank(ctx, via, to),
  };
  const paths = reportPaths(input);
  const blocked = usesWireguard && reportBlocked(input, paths, (node) => direct.verdict(node));
  const { publicKey } = host;
  const wireguard = wireguardReport(state, self, host.hasWireguard);
  return {
    uplink,
    endpoint: {
      address,
      mtu: uplink.mtu,
      publicKey,
      ...(wireguard && { wireguard }),
      ...(paths && { paths }),
      ...(blocked && { blocked }),
    },
  };
}
