import { mkdir } from 'node:fs/promises';
import { join } from 'node:path';
import { within } from '#adapters/docker/waiting.ts';
import type { SlotKey } from '#core/lease/types.ts';
import type { PeerNotice } from '#core/peer/types.ts';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { ReplicaFact } from '#model/facts.ts';
import { isOnEveryMachine, networkMode } from '#model/task-network.ts';
import type { MachineCheck } from '#ports/machine-check.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { FeatureContext } from '#features/context.ts';
import { CONTAINERS_PER_MACHINE, contains, publicRelayAddress } from '../core/addresses.ts';
import { addressesOf, type Service, type ServiceReplica, serviceDirectory } from '../core/directory.ts';
import { dockerContainers } from '../core/docker-networks.ts';
import { hostnamesOf } from '../core/hostnames.ts';
import type { Topology } from '../core/links.ts';
import { Paths } from '../core/paths.ts';
import { configOf, vipOf } from '../core/records.ts';
import type { Ruleset } from '../core/ruleset.ts';
import { buildRules } from '../core/rules.ts';
import { isWithheld } from '../core/withheld.ts';
import { ENCRYPTION_VERSION } from '../model.ts';
import type { ClosedPort } from '../schemas.ts';
import { BridgePorts } from './bridge-ports.ts';
import { networkChecks } from './checks.ts';
import { coalesce } from '#driver/coalesce.ts';
import { forgetUntranslatedUdp, rebalanceUdp, resetConnections } from './connections.ts';
import { ClientRouting } from './client-routing.ts';
import { ContainerAddresses } from './container-addresses.ts';
import { DockerNetworks } from './docker-networks.ts';
import { encryptionCheck } from './encryption.ts';
import { EngineResolver } from './engine-resolver.ts';
import { NftTable } from './firewall.ts';
import { deviceFor } from './floating-address.ts';
import { FloatingAddresses } from './floating-addresses.ts';
import { IngressPorts } from './ingress-ports.ts';
import { MachineLink } from './machine-link.ts';
import { forwardingCheck, pathChecks } from './path-checks.ts';
import { messageOf } from './programs.ts';
import { ownNetworks } from './ranges.ts';
import { loadView, type SavedView, saveView } from './saved-view.ts';
import { setTimeout as sleep } from 'node:timers/promises';

/** How soon unfinished work is tried again, and a new host address is noticed. Damage is found by the checks. */
const RETRY_MS = 5000;
/** Changes within this time share one update. */
const DEBOUNCE_MS = 10;
const JOIN_TIMEOUT_MS = 20_000;
const JOIN_RETRY_MS = 500;
/** How long a start waits for the names of Docker's containers. */
const RELAY_WAIT_MS = 10_000;

const cannotStart = (message: string): TaskOrgError => new TaskOrgError('runtime_failed', message, { retryable: true });

export async function openReconciler(ctx: FeatureContext): Promise<Reconciler> {
  const dir = join(ctx.dataDir, 'network');
  await mkdir(dir, { recursive: true, mode: 0o700 });
  return new Reconciler(ctx, dir, await loadView(dir));
}

/** Keeps the kernel in step with the records and facts. Links and rules have separate queues: a failover never waits for the engine. */
export class Reconciler {
  problems: readonly string[] = [];
  readonly checks: readonly MachineCheck[];
  readonly #ctx: FeatureContext;
  readonly #dir: string;
  readonly #link: MachineLink;
  readonly #table: NftTable;
  readonly #floating: FloatingAddresses;
  readonly #paths = new Paths();
  readonly #clients: ClientRouting;
  readonly #ingress = new IngressPorts();
  readonly #engineResolver: EngineResolver;
  readonly #bridgePorts: BridgePorts;
  readonly #dockerNetworks: DockerNetworks;
  readonly #addresses = new ContainerAddresses();
  #replicas: readonly ServiceReplica[];
  /** Replica addresses in the rules, and those of them in rotation. */
  #routed: { all: ReadonlySet<string>; ready: ReadonlySet<string> };
  #resets: Promise<void> = Promise.resolve();
  #saved = '';
  #floatingRules = '';
  /** The local addresses that have no way out. */
  #sets: Ruleset['sets'] | undefined;
  #rulesError: string | undefined;
  #hasAppliedRules = false;
  #shouldVerify = false;
  #isStopped = false;
  #retry: NodeJS.Timeout | undefined;
  #debounce: NodeJS.Timeout | undefined;

  constructor(ctx: FeatureContext, dir: string, saved: SavedView) {
    this.#ctx = ctx;
    this.#dir = dir;
    this.#link = new MachineLink(ctx, dir);
    this.#table = new NftTable(this.#link.names.table);
    this.#floating = new FloatingAddresses(ctx, saved.floating, () => this.#changed());
    this.#engineResolver = new EngineResolver(this.#link.bridge);
    const topology = (): Topology | undefined => this.#topology();
    // A peer that is rolled back to 0.8.0 would neither mark packets nor free addresses.
    this.#bridgePorts = new BridgePorts(this.#link.bridge, () =>
      !this.#isStopped && clusterSupports(ctx.driver.peer.state(), ENCRYPTION_VERSION) ? topology() : undefined,
    );
    this.#dockerNetworks = new DockerNetworks(ctx, {
      topology,
      allocate: async (subnet) =>
        this.#allocate(subnet, [...((await this.#link.bridge.inspect())?.containers.keys() ?? [])]),
      onChange: () => this.#changed(),
    });
    this.#clients = new ClientRouting(ctx, {
      topology,
      tunnelError: () => this.#link.clientTunnelError,
      repair: () => this.#repairLink(),
      onChange: () => this.#changed(),
    });
    this.checks = [
      this.#clients.check,
      ...this.#localChecks(),
      encryptionCheck(ctx, this.#syncLink),
      ...pathChecks(ctx, this.#paths, topology),
      forwardingCheck(topology, () => this.#table.probeCounts()),
    ];
    this.#replicas = saved.replicas;
    this.#routed = { all: new Set(addressesOf(saved.replicas)), ready: new Set() };
  }

  start(): void {
    this.#retry = setInterval(() => {
      this.#changed();
      void this.#link.readDirectPaths(this.#paths.failingDirectly()).then(() => {
        if (this.#link.isStale() || this.#link.hasNewPaths()) void this.#syncLink();
      });
    }, RETRY_MS);
    this.#changed();
    void this.#syncLink().then(this.#dockerNetworks.sync);
  }

  onNotice(notice: PeerNotice): void {
    if (notice.type === 'member') this.#floating.announce();
    if (notice.type === 'member' && this.#link.hasNewPaths()) void this.#syncLink();
    if (['member', 'tasks-changed', 'replicas-changed', 'remote-replicas-changed'].includes(notice.type))
      this.#changed();
    if (notice.type === 'tasks-changed') void this.#dockerNetworks.sync();
    if (notice.type !== 'records-changed') return;
    if (notice.keys === 'all' || notice.keys.some((key) => /^(network-relayed|site-|stack-closed)/.test(key)))
      this.#changed();
    if (
      notice.keys === 'all' ||
      notice.keys.some((key) => /^(cluster|peer|network-config|network-machine)\b/.test(key))
    )
      void this.#syncLink();
  }

  directory(): Service[] {
    const { peer } = this.#ctx.driver;
    return serviceDirectory({
      self: peer.self,
      state: peer.state(),
      facts: peer.facts(),
      members: peer.members(),
      previous: this.#replicas,
    });
  }

  /** The private networks that this machine uses or routes. */
  ownNetworks(): Promise<string[]> {
    return ownNetworks(this.#link.names);
  }

  isRouted({ taskId, slot }: SlotKey): boolean {
    const { driver, transport } = this.#ctx;
    const replica = this.#replicas.find(
      (one) => one.node === transport.self && one.taskId === taskId && one.slot === slot,
    );
    const floating = driver.peer.state().tasks.get(taskId)?.spec.address;
    if (floating !== undefined && !this.#floating.claimed().has(floating)) return false;
    return replica !== undefined && (replica.address === undefined || this.#routed.ready.has(replica.address));
  }

  isConnected(): boolean {
    return this.#topology() !== undefined;
  }

  /** Gives a container its address, and puts its rules in place before it sends its first packet. */
  async attach(
    replica: DesiredReplica,
    signal: AbortSignal,
    beforeRun?: (step: () => Promise<void>) => void,
  ): Promise<DesiredReplica> {
    const { spec, taskId } = replica;
    if (spec.address !== undefined && !isWithheld(this.#ctx.driver.peer.state(), spec.address))
      await deviceFor(spec.address).catch((error: unknown) => {
        throw cannotStart(`address ${spec.address}: ${messageOf(error)}`);
      });
    if (networkMode(spec) !== 'bridge') return replica;
    if (spec.networks?.some(({ dockerOn }) => dockerOn === this.#ctx.name))
      await within(this.#dockerNetworks.sync(), RELAY_WAIT_MS);
    let bridge = this.#topology() && (await this.#link.bridge.inspect());
    if (bridge === undefined) {
      await this.#join(signal);
      bridge = this.#topology() && (await this.#link.bridge.inspect());
    }
    const topology = this.#topology();
    if (topology !== undefined && bridge !== undefined) {
      const address = this.#allocate(topology.subnet, [...bridge.containers.keys()]);
      this.#addresses.reserve(replica, address, this.#ctx.clock.mono());
      const applied = this.#syncRules().then(() =>
        hostnamesOf([replica]).length > 0 ? this.syncHostnames() : undefined,
      );
      // While rules can be applied, the container is created meanwhile.
      if (beforeRun === undefined || !this.#hasAppliedRules || this.#rulesError !== undefined) await applied;
      else
        beforeRun(async () => {
          await applied;
          if (this.#rulesError !== undefined) throw cannotStart(`its network rules: ${this.#rulesError}`);
        });
      const hostnames = hostnamesOf(this.#ctx.driver.peer.state().tasks.values());
      const network = { name: topology.names.bridge, address, dns: topology.gateway, hostnames };
      if (this.#rulesError === undefined) return { ...replica, spec: await this.#withUsablePorts(spec), network };
    }
    // Without a VIP, the TCP proxy serves its ingress ports.
    const needsIngress =
      spec.ports.some(isOnEveryMachine) && vipOf(this.#ctx.driver.peer.state(), taskId) !== undefined;
    if (spec.networks === undefined && spec.address === undefined && !needsIngress) return replica;
    throw cannotStart(
      `this machine is not on the service network: ${this.#link.problems[0] ?? this.#rulesError ?? 'it is still joining'}`,
    );
  }

  /** Tries them again first. */
  async closedPorts(): Promise<readonly ClosedPort[]> {
    await this.#syncRules();
    return this.#ingress.closed;
  }

  applyDeadlines(): Promise<void> {
    return this.#floating.applyDeadlines(this.directory());
  }

  /** Leaves the kernel as it is, so traffic goes on. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    clearInterval(this.#retry);
    clearTimeout(this.#debounce);
    this.#dockerNetworks.stop();
    await this.#syncRules();
    this.#floating.stop();
    await this.#ingress.sync([]);
  }

  async remove(): Promise<void> {
    await this.#dockerNetworks.remove();
    await this.stop();
    await this.#syncLink();
    await this.#floating.sync([]);
    const isOurs =
      this.#link.topology !== undefined || (await this.#link.bridge.inspect())?.owner === this.#ctx.transport.self;
    if (!isOurs) return;
    await this.#table.remove();
    await this.#link.remove();
  }

  /** A container that starts outside the service network stays there, so a passing failure is worth waiting out. */
  async #join(signal: AbortSignal): Promise<void> {
    const giveUpAt = this.#ctx.clock.mono() + JOIN_TIMEOUT_MS;
    await this.#syncLink();
    while (this.#topology() === undefined && this.#link.isDelayed && this.#ctx.clock.mono() < giveUpAt) {
      await sleep(JOIN_RETRY_MS, undefined, { signal });
      await this.#syncLink();
    }
  }

  #localChecks(): MachineCheck[] {
    return networkChecks({
      topology: () => (this.#hasAppliedRules && !this.#isStopped ? this.#topology() : undefined),
      hasTable: () => this.#table.isPresent(),
      readIptables: () => this.#link.readIptables(),
      repairLink: () => this.#repairLink(),
      repairTable: () => {
        this.#shouldVerify = true;
        return this.#syncRules();
      },
    });
  }

  #repairLink(): Promise<void> {
    this.#link.invalidate();
    return this.#syncLink();
  }

  /** Without its chains, Docker refuses a container that has host ports. Our rules serve a floating address without them. */
  async #withUsablePorts(spec: TaskSpec): Promise<TaskSpec> {
    if (spec.address === undefined) return spec;
    const iptables = await this.#link.readIptables().catch(() => undefined);
    return iptables?.engineLost.ports
      ? { ...spec, ports: spec.ports.filter((port) => port.hostIp !== undefined) }
      : spec;
  }

  #topology(): Topology | undefined {
    const { topology } = this.#link;
    return topology?.range === configOf(this.#ctx.driver.peer.state()).range ? topology : undefined;
  }

  #allocate(subnet: string, attached: readonly string[]): string {
    const inUse = [...attached, ...this.#dockerNetworks.addresses(), ...addressesOf(this.#replicas)];
    const address = this.#addresses.next(subnet, inUse);
    if (address !== undefined) return address;
    throw cannotStart(`all ${CONTAINERS_PER_MACHINE} addresses of ${subnet} are in use; add a machine`);
  }

  #changed(): void {
    this.#debounce ??= setTimeout(() => {
      this.#debounce = undefined;
      void this.#syncRules();
    }, DEBOUNCE_MS);
  }

  readonly #syncLink = coalesce(async () => {
    const { driver, runtime, transport } = this.#ctx;
    const state = driver.peer.state();
    if (this.#isStopped || !runtime('docker') || !state.peers.has(transport.self)) return;
    await this.#link.sync();
    this.#changed();
  });

  readonly #syncRules = coalesce(async () => {
    if (this.#isStopped) return;
    try {
      const services = this.directory();
      this.#replicas = services.flatMap(({ replicas }) => replicas);
      this.#addresses.release(this.#localReplicas(), addressesOf(this.#replicas), this.#ctx.clock.mono());
      await this.#floating.sync(services);
      const topology = this.#topology();
      if (topology !== undefined) await this.#applyRules(topology, services);
      this.#rulesError = undefined;
    } catch (error) {
      this.#rulesError = messageOf(error);
    }
    this.#save().catch((error: unknown) => this.#ctx.log.debug({ error: messageOf(error) }, 'network view not saved'));
    this.#reportProblems();
    void this.syncHostnames();
    if (this.#hasAppliedRules)
      void this.#bridgePorts.sync(this.#localReplicas().flatMap(({ address }) => address ?? []));
  });

  /** Has its own queue, because it asks the engine. */
  readonly syncHostnames = coalesce(async () => {
    const topology = this.#topology();
    if (this.#isStopped || topology === undefined) return;
    const { driver, transport } = this.#ctx;
    const { tasks } = driver.peer.state();
    const running = this.#replicas.filter(({ node, address }) => node === transport.self && address);
    const local = [...running, ...this.#addresses.reserved()].flatMap(({ taskId }) => tasks.get(taskId) ?? []);
    await this.#engineResolver.sync(hostnamesOf(local), addressesOf(running), topology.gateway);
    this.#reportProblems();
  });

  readonly #save = coalesce(async () => {
    const json = JSON.stringify({
      replicas: this.#replicas,
      floating: [...this.#floating.claimed().keys()],
    } satisfies SavedView);
    if (json !== this.#saved) await saveView(this.#dir, json);
    this.#saved = json;
  });

  async #applyRules(topology: Topology, services: readonly Service[]): Promise<void> {
    const { bridge } = this.#link;
    const before = this.#routed;
    const all = new Set(addressesOf(this.#replicas));
    const ready = new Set(services.flatMap((service) => addressesOf(service.targets)));
    if ([...ready].some((address) => !before.ready.has(address) && contains(topology.subnet, address)))
      await bridge.enableHairpins();
    if (this.#shouldVerify) await this.#table.verify();
    this.#shouldVerify = false;
    const ingress = await this.#ingress.sync(services, publicRelayAddress(topology.range));
    const floating = this.#floating.claimed();
    const starting = [...this.#addresses.reserved(), ...this.#dockerNetworks.taskAddresses()];
    const inDocker = dockerContainers(this.#ctx.driver.peer.state());
    const rules = buildRules({
      topology,
      services,
      starting,
      dockerContainers: inDocker,
      ingress,
      floating,
      stillInternal: this.#ofRemovedTasks('internal'),
      stillIsolated: this.#ofRemovedTasks('isolated'),
      clientPaths: this.#clients.paths(topology, services),
    });
    this.#sets = rules.sets;
    await Promise.all([this.#bridgePorts.write(), this.#table.apply(rules)]);
    this.#hasAppliedRules = true;
    this.#routed = { all, ready };
    const gone = [...before.all].filter((address) => !all.has(address));
    const unready = [...before.ready].filter((address) => all.has(address) && !ready.has(address));
    this.#resets = this.#resets
      .then(async () => {
        for (const address of gone)
          if (!this.#routed.all.has(address))
            await resetConnections(address, bridge, [topology.gateway, topology.uplink.address]);
        for (const address of unready) await rebalanceUdp(address);
      })
      .catch((error: unknown) => this.#ctx.log.warn({ error: messageOf(error) }, 'stale connections not reset'));
    await this.#ingress.redirectEarlySenders(topology.uplink.address);
    const floatingRules = rules.chains.get('floating')?.rules.join() ?? '';
    if (floatingRules !== this.#floatingRules)
      for (const address of floating.keys()) await forgetUntranslatedUdp(address);
    this.#floatingRules = floatingRules;
  }

  #localReplicas(): readonly ReplicaFact[] {
    const { peer } = this.#ctx.driver;
    return peer.facts().get(peer.self)?.copies ?? [];
  }

  /** The addresses in this set of the last rules that belong to local containers which are still stopping. */
  #ofRemovedTasks(set: string): string[] {
    const { tasks } = this.#ctx.driver.peer.state();
    const before = this.#sets?.get(set)?.elements;
    return [...this.#localReplicas(), ...this.#addresses.reserved()].flatMap(({ taskId, address }) =>
      address && !tasks.has(taskId) && before?.has(address) ? address : [],
    );
  }

  #reportProblems(): void {
    const rules = this.#rulesError === undefined ? [] : [this.#rulesError];
    const problems = [
      ...this.#link.problems,
      ...rules,
      ...this.#floating.problems(),
      ...this.#ingress.problems,
      ...this.#engineResolver.problems,
      ...this.#bridgePorts.problems,
      ...this.#dockerNetworks.problems,
    ];
    if (problems.join() === this.problems.join()) return;
    for (const problem of problems)
      if (!this.problems.includes(problem)) this.#ctx.log.warn({ problem }, 'service network problem');
    this.problems = problems;
    this.#ctx.onHostChanged();
  }
}
