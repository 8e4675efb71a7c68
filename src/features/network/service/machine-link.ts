import { createHash } from 'node:crypto';
import { existsSync } from 'node:fs';
import type { Command } from '../../../model/commands.ts';
import { expectOk } from '../../../services/api/context.ts';
import type { FeatureContext } from '../../context.ts';
import { chooseRange, gatewayOf, subnetAt } from '../core/addresses.ts';
import { configure, registerMachine } from '../core/commands.ts';
import {
  chooseUplink,
  type HostAddress,
  type HostRoute,
  isOwnRoute,
  isSpecific,
  type Names,
  namesFor,
  overlappingRoute,
  routeCommands,
  type Topology,
} from '../core/links.ts';
import { completeConfig, configOf, machines } from '../core/records.ts';
import { type CompleteConfig, initialConfig } from '../model.ts';
import { Bridge } from './bridge.ts';
import { type Device, lanAddresses, readDevices, readRoutes } from './host.ts';
import { isUdpPortFree } from './ingress-ports.ts';
import { type IptablesState, readIptables, removeIptables, syncIptables } from './iptables.ts';
import { enableOwnForwarding, hostSignature, requireBridgeFilter } from './kernel.ts';
import { batch, messageOf, requirePrograms, run } from './programs.ts';
import { hasWireguard, type KeyPair, loadKeys, syncTunnel, tunnelsAmong } from './tunnel.ts';
import { TaskOrgError } from '../../../model/errors.ts';

const FIRST_PORT = 7500;
const PORTS = 400;
const CHANGE_RANGE = 'choose another with task-org network configure --range';

const ipv4Of = (multiaddrs: readonly string[]): string[] =>
  multiaddrs.flatMap((one) => /^\/ip4\/(?!127\.)([\d.]+)\//.exec(one)?.[1] ?? []);

/** Connects this machine to the service network: its registration, bridge, tunnel and routes. Calls must not overlap. */
export class MachineLink {
  readonly names: Names;
  readonly bridge: Bridge;
  /** Undefined until the machine has been set up. */
  topology: Topology | undefined;
  problems: readonly string[] = [];
  /** The last attempt failed for a passing reason, such as an election. */
  isDelayed = false;
  readonly #ctx: FeatureContext;
  readonly #dir: string;
  readonly #seed: number;
  #keys: KeyPair | undefined;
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
    this.names = namesFor(hash.toString('hex', 0, 4));
    this.bridge = new Bridge(this.names.bridge);
  }

  /** Never rejects: what failed is in `problems`. */
  async sync(): Promise<void> {
    const errors: unknown[] = [];
    const report = (error: unknown): void => void errors.push(error);
    this.#syncedHost = undefined;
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
    const config = completeConfig(this.#state) ?? (await this.#chooseConfig(routes));
    const overlap = overlappingRoute(routes, config.range, names);
    if (overlap !== undefined) {
      report(
        `the range ${config.range} overlaps the route to ${overlap.dst} on ${overlap.dev ?? 'this machine'}; ${CHANGE_RANGE}`,
      );
      if (!routes.some(({ dst, dev }) => dst === config.range && dev === names.bridge)) return;
    }
    this.#keys ??= await loadKeys(this.#dir);
    const topology = await this.#register(config, this.#uplink(devices, routes), this.#keys, report);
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
      this.#applied = signature;
    }
    this.#lanDevices = [...new Set(lanAddresses(devices).map(({ device }) => device))];
    await syncIptables(topology, this.#lanDevices).catch(report);
    this.topology = topology;
    if (bridge !== 'no engine') this.#syncedHost = host;
  }

  #uplink(devices: readonly Device[], routes: readonly HostRoute[]): HostAddress {
    const { settings, transport } = this.#ctx;
    const wanted = settings.network.interface;
    const all = lanAddresses(devices).filter(({ device }) => wanted === '' || device === wanted);
    const listening = all.filter(({ address }) => ipv4Of(settings.listen).includes(address));
    const peers = [...this.#state.peers.values()].filter(({ nodeId }) => nodeId !== transport.self);
    const uplink = chooseUplink(
      listening.length > 0 ? listening : all,
      routes,
      ipv4Of(peers.flatMap(({ addresses }) => addresses)),
    );
    if (uplink === undefined)
      throw new Error(`${wanted || 'this machine'} has no IPv4 address; check network.interface`);
    return uplink;
  }

  async #chooseConfig(routes: readonly HostRoute[]): Promise<CompleteConfig> {
    const given = { ...initialConfig(this.#ctx.settings), ...configOf(this.#state) };
    const range =
      given.range ??
      chooseRange(
        this.#seed,
        routes.filter(isSpecific).map(({ dst }) => dst),
      );
    if (range === undefined) throw new Error(`every default range overlaps a route; ${CHANGE_RANGE}`);
    let port = FIRST_PORT + (this.#seed % PORTS);
    for (let i = 1; i < PORTS && !(await isUdpPortFree(port)); i++) port = FIRST_PORT + ((this.#seed + i) % PORTS);
    const transport = given.transport ?? ((await hasWireguard(this.names)) ? 'wireguard' : 'vxlan');
    await this.#propose(
      configure.create(this.#meta(), { values: { range, port, transport, ...given }, overwrite: false }),
    );
    const config = completeConfig(this.#state);
    if (config === undefined)
      throw new TaskOrgError('busy', "waiting for the cluster's network settings", { retryable: true });
    return config;
  }

  async #register(
    config: CompleteConfig,
    uplink: HostAddress,
    { publicKey }: KeyPair,
    report: (error: unknown) => void,
  ): Promise<Topology | undefined> {
    const {
      settings,
      transport: { self },
    } = this.#ctx;
    const address = (settings.network.interface === '' && ipv4Of(settings.announce)[0]) || uplink.address;
    const known = machines.get(this.#state, self);
    if (known?.address !== address || known.mtu !== uplink.mtu || known.publicKey !== publicKey)
      await this.#propose(registerMachine.create(this.#meta(), { address, mtu: uplink.mtu, publicKey })).catch(report);
    const own = machines.get(this.#state, self);
    if (own === undefined) return undefined;
    const subnet = subnetAt(config.range, own.index);
    const others = [...machines.all(this.#state).values()].filter((one) => one !== own && one.address !== address);
    return { ...config, names: this.names, index: own.index, subnet, gateway: gatewayOf(subnet), uplink, others };
  }

  #meta() {
    return { by: this.#ctx.transport.self, at: this.#ctx.clock.wall() };
  }

  async #propose(command: Command): Promise<void> {
    const { index } = expectOk(await this.#ctx.driver.propose(command), 'registration');
    if (this.#state.applied < index)
      throw new TaskOrgError('busy', 'waiting for the records to catch up', { retryable: true });
  }
}
