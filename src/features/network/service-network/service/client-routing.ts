import { IsIPv4 } from 'typebox/format';
import { ipOf } from '#adapters/libp2p/address-book.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import type { NodeId } from '#model/ids.ts';
import { isLocalClient } from '#model/ip-address.ts';
import type { CheckResult } from '#model/machine-faults.ts';
import type { MachineCheck } from '#ports/machine-check.ts';
import type { FeatureContext } from '#features/context.ts';
import { gatewayOf, subnetAt } from '../core/addresses.ts';
import { CLIENT_PROBE_PORT } from '../core/client-addresses.ts';
import { ClientPaths, type ClientProbeResult } from '../core/client-paths.ts';
import { CLIENT_TUNNEL_PORT, CLIENT_TUNNEL_VERSION } from '../core/client-tunnel.ts';
import type { Service } from '../core/directory.ts';
import type { Topology, Tunnel } from '../core/links.ts';
import { namesOf } from '../core/paths.ts';
import { machines } from '../core/records.ts';
import { PROBE_PORT } from '../model.ts';
import { targetsOf } from './path-checks.ts';
import { overTcp } from './path-probe.ts';

interface Network {
  /** Undefined while this machine is not on the service network. */
  topology(): Topology | undefined;
  tunnelError(): string | undefined;
  /** Applies devices, routes and routing rules again. */
  repair(): Promise<void>;
  /** The result of `paths` has changed. */
  onChange(): void;
}

/** Decides to which machines outside clients are forwarded with their own address, and reports the others. */
export class ClientRouting {
  readonly check: MachineCheck;
  readonly #ctx: FeatureContext;
  readonly #network: Network;
  readonly #paths = new ClientPaths();

  constructor(ctx: FeatureContext, network: Network) {
    this.#ctx = ctx;
    this.#network = network;
    this.check = {
      kind: 'client-tunnel',
      everyMs: 1000,
      raiseAfterMs: 15_000,
      run: () => this.#probeRound(),
      repair: () => network.repair(),
    };
  }

  /** The machines to which the client tunnel is used, with the addresses that are local there. */
  paths({ others }: Topology, services: readonly Service[]): Map<NodeId, string[]> {
    if (!this.#isAvailable() || this.#network.tunnelError() !== undefined) return new Map();
    const { peer } = this.#ctx.driver;
    const broken = this.#paths.broken();
    const floating = services.flatMap(({ spec: { address }, replicas }) =>
      address === undefined ? [] : replicas.map(({ node }) => ({ node, address })),
    );
    const ownAddresses = ({ node, nat }: Tunnel): string[] => {
      const published = peer.facts().get(node)?.addresses ?? peer.state().peers.get(node)?.addresses ?? [];
      return [
        ...published.map((multiaddr) => ipOf(multiaddr) ?? ''),
        ...floating.flatMap((one) => (one.node === node ? one.address : [])),
        machines.get(peer.state(), node)?.address ?? '',
        // Behind NAT, its public address is its router's, and that of every client there.
      ].filter((address) => IsIPv4(address) && (!nat.there || isLocalClient(address)));
    };
    return new Map(others.flatMap((one) => (broken.includes(one.node) ? [] : [[one.node, ownAddresses(one)]])));
  }

  #isAvailable(): boolean {
    return clusterSupports(this.#ctx.driver.peer.state(), CLIENT_TUNNEL_VERSION);
  }

  async #probeRound(): Promise<CheckResult> {
    const topology = this.#network.topology();
    if (topology === undefined || !this.#isAvailable()) return 'healthy';
    const error = this.#network.tunnelError();
    if (error !== undefined)
      return {
        affects: [],
        cause: `services on other machines do not see the addresses of its clients: ${error}`,
        remedy: `install the kernel module vxlan, and keep UDP port ${CLIENT_TUNNEL_PORT} free`,
      };
    const { clock } = this.#ctx;
    const targets = targetsOf(this.#ctx, topology);
    const before = this.#paths.broken().join();
    const due = this.#paths.startRound(
      targets.map(({ node }) => node),
      clock.mono(),
    );
    const tunnels = topology.others.filter(({ node }) => due.includes(node));
    await Promise.all(
      tunnels.map(async ({ node, index }) =>
        this.#paths.record(node, await probe(gatewayOf(subnetAt(topology.range, index))), clock.mono()),
      ),
    );
    if (this.#paths.broken().join() !== before) this.#network.onChange();
    const failing = targets.filter(({ node }) => this.#paths.isFailing(node));
    if (failing.length === 0) return 'healthy';
    return {
      affects: [],
      cause: `services on ${namesOf(failing.map((target) => ({ target })))} do not see the addresses of its clients`,
      remedy: `both machines need the kernel module vxlan, and must accept UDP port ${CLIENT_TUNNEL_PORT} from ${topology.range}`,
    };
  }
}

async function probe(gateway: string): Promise<ClientProbeResult> {
  if ((await overTcp(gateway, CLIENT_PROBE_PORT)) === 'answered') return 'answered';
  // Both at once, since the transport may have come up after the first probe.
  const [transport, tunnel] = await Promise.all([overTcp(gateway, PROBE_PORT), overTcp(gateway, CLIENT_PROBE_PORT)]);
  return tunnel === 'answered' ? 'answered' : transport === 'answered' ? 'lost' : 'unknown';
}
