import { createHash } from 'node:crypto';
import { existsSync } from 'node:fs';
import { isDeepStrictEqual } from 'node:util';
import type { CommandDescriptor } from '#core/state/types.ts';
import type { NodeId } from '#model/ids.ts';
import { PEER_PORT } from '#model/peer-address.ts';
import { expectOk } from '#services/api/context.ts';
import type { FeatureContext } from '#features/context.ts';
import { chooseRange, contains, gatewayOf, subnetAt } from '../core/addresses.ts';
import { configure, isRangeInUse, registerMachine } from '../core/commands.ts';
import { DirectPaths } from '../core/direct-paths.ts';
import {
  describeRoute,
  isOwnRoute,
  type Names,
  namesFor,
  overlappingRoutes,
  routeCommands,
  type Topology,
  tunnelPorts,
} from '../core/links.ts';
import { completeConfig, configOf, isRangeAutomatic, machines } from '../core/records.ts';
import { forwardedBy, lacksTunnel, tunnelsFrom } from '../core/tunnels.ts';
import { peerStats } from '../core/wireguard.ts';
import { type CompleteConfig, type Endpoint, initialConfig } from '../model.ts';
import { Bridge } from './bridge.ts';
import { removeClientTunnel, syncClientTunnel } from './client-tunnel.ts';
import { offersWireguard, transportToSet } from './encryption.ts';
import { hostAddresses, lanAddresses, readDevices, readRoutes } from './host.ts';
import { isUdpPortFree } from './ingress-ports.ts';
import { type IptablesState, readIptables, removeIptables, syncIptables } from './iptables.ts';
import { enableOwnForwarding, hostSignature, requireBridgeFilter } from './kernel.ts';
import { attempt, batch, messageOf, requirePrograms, run } from './programs.ts';
import { ownNetworks, usedNetworks } from './ranges.ts';
import { type Host, registrationOf } from './registration.ts';
import { type KeyPair, loadKeys, syncTunnel, tunnelsAmong } from './tunnel.ts';
import { TaskOrgError } from '#model/errors.ts';

const CHANGE_RANGE = 'choose another with task-org network configure --range';

/** Connects this machine to the service network: its registration, bridge, tunnel and routes. Calls must not overlap. */
export class MachineLink {
  readonly names: Names;
  readonly bridge: Bridge;
  /** Undefined until the machine has been set up. */
  topology: Topology | undefined;
  problems: readonly string[] = [];
  /** The last attempt failed for a passing reason, such as an election. */
  isDelayed = false;
  /** Why the client tunnel could not be set up. The service network works without it. */
  clientTunnelError: string | undefined;
  readonly #ctx: FeatureContext;
  readonly #dir: string;
  readonly #seed: number;
  readonly #directPaths: DirectPaths;
  #keys: KeyPair | undefined;
  #host: Host | undefined;
  #applied = '';
  /** The machine's own networks. */
  #lanDevices: readonly string[] = [];
  /** `hostSignature` at the start of the last sync, if that left nothing to do. */
  #syncedHost: string | undefined;

  constructor(ctx: FeatureContext, dir: string) {
    const hash = createHash('sha256').update(ctx.clusterId).digest();
    this.#ctx = ctx;
    this.#dir = dir;
    this.#seed = hash.readUInt32BE();
    this.#directPaths = new DirectPaths(ctx.clock.wall());
    this.names = namesFor(hash.toString('hex', 0, 4));
    this.bridge = new Bridge(this.names.bridge);
  }

  /** Never rejects: what failed is in `problems`. */
  async sync(): Promise<void> {
    const errors: unknown[] = [];
    const report = (error: unknown): void => void errors.push(error);
    this.#syncedHost = undefined;
    this.#host = undefined;
    await this.#sync(report).catch(report);
    if (errors.length > 0) this.#applied = '';
    this.problems = errors.map(messageOf);
    this.isDelayed = errors.some((error) => error instanceof TaskOrgError && error.retryable);
  }

  /** Whether the last sync left something to do, or the machine's addresses or routes have changed since. */
  isStale(): boolean {
    try {
      return this.problems.length > 0 || this.#syncedHost === undefined || this.#syncedHost !== hostSignature();
    } catch {
      return true;
    }
  }

  /** Whether its connections call for another registration, such as a new forwarder. */
  hasNewPaths(): boolean {
    try {
      return (
        this.#host !== undefined &&
        !this.#isRegistered(registrationOf(this.#ctx, this.#host, this.#directPaths).endpoint)
      );
    } catch {
      return false;
    }
  }

  /** Reads WireGuard's counters, but only while a direct path fails or is recorded as blocked. */
  async readDirectPaths(failing: readonly NodeId[]): Promise<void> {
    const { blocked = {} } = machines.get(this.#state, this.#ctx.transport.self) ?? {};
    const tunnels = this.topology?.transport === 'wireguard' ? this.topology.others : [];
    const watched = tunnels.filter(({ node, isRelayed }) => !isRelayed && (failing.includes(node) || node in blocked));
    const stats = peerStats(
      watched.length > 0 ? (await attempt('wg', ['show', this.names.wireguard, 'dump'])).stdout : '',
    );
    const readings = watched.flatMap(({ node, publicKey }) => {
      const found = stats.get(publicKey);
      return found === undefined ? [] : [[node, { ...found, isFailing: failing.includes(node) }] as const];
    });
    this.#directPaths.observe(new Map(readings));
  }

  /** The next sync applies everything, whether or not it seems to be in place. */
  invalidate(): void {
    this.#applied = '';
  }

  async readIptables(): Promise<IptablesState | undefined> {
    return this.topology && readIptables(this.topology, this.#lanDevices);
  }

  /** The kernel drops our routes together with their source address, the gateway. */
  async remove(): Promise<void> {
    for (const { ifname } of tunnelsAmong(await readDevices(), this.names)) await run('ip', ['link', 'del', ifname]);
    await removeClientTunnel(this.names);
    await removeIptables(this.names.table);
    await this.bridge.remove();
  }

  get #state() {
    return this.#ctx.driver.peer.state();
  }

  async #sync(report: (error: unknown) => void): Promise<void> {
    const { names } = this;
    const {
      clusterId,
      transport: { self },
    } = this.#ctx;
    const hasBridge = (): boolean => existsSync(`/sys/class/net/${names.bridge}`);
    // Containers can outlive their engine, and still need their routes.
    const bridge = await this.bridge.inspect().catch(() => 'no engine' as const);
    if (bridge === 'no engine' && !(hasBridge() && machines.get(this.#state, self))) return;
    requirePrograms('ip', 'nft', 'conntrack', 'nsenter');
    await requireBridgeFilter();
    const rival = typeof bridge === 'object' && bridge.owner !== self && this.#state.peers.get(bridge.owner);
    if (rival)
      throw new Error(`peer ${rival.name} has set up this machine; if it is gone, run task-org node rm ${rival.name}`);

    const host = hostSignature();
    const [devices, routes] = await Promise.all([readDevices(), readRoutes()]);
    const transport = transportToSet(this.#ctx);
    if (transport !== undefined)
      await this.#propose(configure, { values: { transport }, overwrite: true }).catch(report);
    let config = completeConfig(this.#state) ?? (await this.#chooseConfig());
    if (overlappingRoutes(routes, config.range, names).length > 0) config = await this.#moveRange(config);
    const [overlap] = overlappingRoutes(routes, config.range, names);
    if (overlap !== undefined) {
      report(`the range ${config.range} overlaps ${describeRoute(overlap)}; ${CHANGE_RANGE}`);
      if (bridge !== 'no engine' && !(bridge?.subnet && contains(config.range, bridge.subnet))) return;
    }
    this.#keys ??= await loadKeys(this.#dir);
    const hasWireguard = await offersWireguard(this.#ctx, names);
    this.#host = { addresses: hostAddresses(devices), routes, publicKey: this.#keys.publicKey, hasWireguard };
    const topology = await this.#register(config, this.#host, report);
    if (topology === undefined) return;

    const observed = [
      tunnelsAmong(devices, names).map(({ ifindex }) => ifindex),
      routes.filter((r) => isOwnRoute(r, config.range)).map(({ dst }) => dst),
    ];
    const signature = JSON.stringify([topology, observed]);
    const needsBridge = bridge !== 'no engine' && (bridge?.subnet !== topology.subnet || bridge.owner !== self);
    if (signature !== this.#applied || needsBridge) {
      await syncTunnel(topology, devices, this.#keys, this.#dir);
      if (needsBridge && bridge !== undefined) await this.bridge.remove();
      if (needsBridge) await this.bridge.create(topology, { clusterId, nodeId: self });
      if (!hasBridge())
        throw new Error(
          this.topology === undefined
            ? 'the Docker Engine is rootless or remote; use one that runs as root on this machine'
            : `the device ${names.bridge} was deleted; restart Docker`,
        );
      await enableOwnForwarding(topology).catch(report);
      await batch('ip', routeCommands(topology, needsBridge ? [] : routes)).catch(report);
      this.clientTunnelError = await syncClientTunnel(topology).then(() => undefined, messageOf);
      this.#applied = signature;
    }
    this.#lanDevices = [...new Set(lanAddresses(devices).map(({ device }) => device))];
    await syncIptables(topology, this.#lanDevices).catch(report);
    this.topology = topology;
    if (bridge !== 'no engine') this.#syncedHost = host;
  }

  async #freeRange(): Promise<{ range: string | undefined; isComplete: boolean }> {
    const { used, isComplete } = await usedNetworks(this.#ctx, await ownNetworks(this.names));
    return {
      range: chooseRange(
        this.#seed,
        used.map(({ network }) => network),
      ),
      isComplete,
    };
  }

  /** A range that nobody asked for gives way to a member's route, as long as no container uses it. */
  async #moveRange(config: CompleteConfig): Promise<CompleteConfig> {
    if (!isRangeAutomatic(this.#state) || isRangeInUse(this.#state)) return config;
    const { range, isComplete } = await this.#freeRange();
    if (range === undefined || !isComplete) return config;
    await this.#propose(configure, { values: { range }, overwrite: true, isAutomatic: true }).catch(() => {});
    return completeConfig(this.#state) ?? config;
  }

  async #chooseConfig(): Promise<CompleteConfig> {
    const { settings } = this.#ctx;
    const given = { ...initialConfig(settings), ...configOf(this.#state) };
    const range = given.range ?? (await this.#freeRange()).range;
    if (range === undefined) throw new Error(`every default range overlaps a route; ${CHANGE_RANGE}`);
    let port = 0;
    for (port of tunnelPorts(Number(/\/tcp\/(\d+)/.exec(settings.listen.join())?.[1]) || PEER_PORT))
      if (await isUdpPortFree(port)) break;
    const isAutomatic = given.range === undefined;
    const values = { range, port, transport: 'wireguard' as const, ...given };
    await this.#propose(configure, { values, overwrite: false, ...(isAutomatic && { isAutomatic }) });
    const config = completeConfig(this.#state);
    if (config === undefined)
      throw new TaskOrgError('busy', "waiting for the cluster's network settings", { retryable: true });
    return config;
  }

  #isRegistered(endpoint: Endpoint): boolean {
    const known = machines.get(this.#state, this.#ctx.transport.self);
    return isDeepStrictEqual(known, { ...endpoint, index: known?.index });
  }

  async #register(config: CompleteConfig, host: Host, report: (error: unknown) => void): Promise<Topology | undefined> {
    const { self } = this.#ctx.transport;
    const { uplink, endpoint } = registrationOf(this.#ctx, host, this.#directPaths);
    if (!this.#isRegistered(endpoint)) await this.#propose(registerMachine, endpoint).catch(report);
    const all = machines.all(this.#state);
    const index = all.get(self)?.index;
    if (index === undefined) return undefined;
    const subnet = subnetAt(config.range, index);
    return {
      ...config,
      // It has no others, so it needs no device.
      ...(config.transport === 'wireguard' && lacksTunnel(all.get(self)) && { transport: 'routes' }),
      names: this.names,
      index,
      subnet,
      gateway: gatewayOf(subnet),
      uplink,
      others: tunnelsFrom(all, config.transport, self),
      forwarded: config.transport === 'wireguard' ? forwardedBy(all, self) : [],
      overlaps: overlappingRoutes(host.routes, config.range, this.names),
    };
  }

  async #propose<T>(descriptor: CommandDescriptor<T>, body: NoInfer<T>): Promise<void> {
    const command = descriptor.create({ by: this.#ctx.transport.self, at: this.#ctx.clock.wall() }, body);
    const { index } = expectOk(await this.#ctx.driver.propose(command), 'registration');
    if (this.#state.applied < index)
      throw new TaskOrgError('busy', 'waiting for the records to catch up', { retryable: true });
  }
}
