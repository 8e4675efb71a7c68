import { isDeepStrictEqual } from 'node:util';
import type { ContainerInfo } from 'dockerode';
import { LABEL } from '#adapters/docker/container-spec.ts';
import { dockerClient } from '#adapters/docker/docker-client.ts';
import { EngineApi, ignoreMissing } from '#adapters/docker/engine-api.ts';
import { coalesce } from '#driver/coalesce.ts';
import type { TaskId } from '#model/ids.ts';
import { MAX_ALIASES, NETWORK_NAME } from '#model/task-spec.ts';
import { expectOk } from '#services/api/context.ts';
import type { FeatureContext } from '#features/context.ts';
import { contains } from '../core/addresses.ts';
import { publishRelayed } from '../core/commands.ts';
import { joinedTasks, type NetworkMember, planRelays } from '../core/docker-networks.ts';
import type { Topology } from '../core/links.ts';
import { relayed } from '../core/records.ts';
import { isLanDriver, MAX_RELAYED, type RelayedEndpoint } from '../model.ts';
import type { DockerNetworksView } from '../schemas.ts';
import { messageOf } from './programs.ts';
import { RelayContainers } from './relay-containers.ts';
import { HOST_BINDING_OPTION, ICC_OPTION, MASQUERADE_OPTION } from '#model/task-network.ts';

const LIMITING_OPTIONS = [HOST_BINDING_OPTION, ICC_OPTION, MASQUERADE_OPTION];

const POLL_MS = 2000;
const RETRY_MS = 10_000;
/** A container that is restarted or replaced within this time keeps its address, and finds the relays in place. */
const LINGER_MS = 15_000;
const ACTIVE_STATES = ['running', 'restarting', 'paused'];

const engine = () => dockerClient(new EngineApi(), { timeoutMs: 10_000 });

/** Those that containers find each other in by name. */
export async function listDockerNetworks(): Promise<Omit<DockerNetworksView, 'machine'>> {
  const all = await engine().listNetworks({ filters: { type: ['custom'] } });
  const own = all.filter(({ Labels }) => !Labels?.[LABEL.cluster]);
  return {
    networks: own.map(({ Name }) => Name),
    lan: own.flatMap(({ Name, Driver }) => (isLanDriver(Driver) ? Name : [])),
    internal: own.flatMap(({ Name, Internal }) => (Internal ? Name : [])),
    options: own.flatMap(({ Name, Options }) => {
      const values = Object.entries(Options ?? {}).filter(([key]) => LIMITING_OPTIONS.includes(key));
      return values.length === 0 ? [] : { network: Name, values: Object.fromEntries(values) };
    }),
  };
}

interface Host {
  /** Undefined while this machine is not on the service network. */
  topology(): Topology | undefined;
  /** A free address of this machine's subnet. */
  allocate(subnet: string): Promise<string>;
  /** The addresses or the problems have changed. */
  onChange(): void;
}

/** Connects the tasks that have joined this machine's Docker networks with Docker's containers there. */
export class DockerNetworks {
  problems: readonly string[] = [];
  readonly #ctx: FeatureContext;
  readonly #host: Host;
  readonly #docker = engine();
  readonly #relays: RelayContainers;
  readonly #containers = new Map<string, NetworkMember & { endpoint: string; seenAt: number }>();
  /** By key. */
  readonly #addresses = new Map<string, string>();
  /** No relay is left, so the engine need not be asked. */
  #isIdle = false;
  #isStopped = false;
  #isRemoved = false;
  #timer: NodeJS.Timeout | undefined;

  constructor(ctx: FeatureContext, host: Host) {
    this.#ctx = ctx;
    this.#host = host;
    this.#relays = new RelayContainers({ clusterId: ctx.clusterId, nodeId: ctx.transport.self });
  }

  /** Includes those that other machines may still send to. */
  addresses(): string[] {
    return [...this.#addresses.values(), ...this.#published().map(({ address }) => address)];
  }

  /** The source addresses of tasks' relays. Until the first sync, the record stands in. */
  taskAddresses(): { taskId: TaskId; address: string }[] {
    if (this.#addresses.size === 0 && this.#published().length === 0) return [];
    return joinedTasks(this.#ctx.driver.peer.state(), this.#ctx.transport.self).flatMap(({ key, taskId }) => {
      const address = this.#addressOf(key);
      return taskId && address ? { taskId, address } : [];
    });
  }

  /** Never rejects. Repeats itself until `stop`. */
  readonly sync = coalesce(async () => {
    if (this.#isStopped) return;
    const before = [this.addresses(), this.problems];
    this.problems = (await this.#sync().catch((error: unknown) => [messageOf(error)])).map(
      (problem) => `tasks and Docker's own containers may not find each other: ${problem}`,
    );
    if (!isDeepStrictEqual(before, [this.addresses(), this.problems])) this.#host.onChange();
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => void this.sync(), this.problems.length > 0 ? RETRY_MS : POLL_MS).unref();
  });

  /** The relays keep working. */
  stop(): void {
    this.#isStopped = true;
    clearTimeout(this.#timer);
  }

  async remove(): Promise<void> {
    this.#isRemoved = true;
    await this.sync();
    this.stop();
  }

  #published(): readonly RelayedEndpoint[] {
    return relayed.get(this.#ctx.driver.peer.state(), this.#ctx.transport.self)?.endpoints ?? [];
  }

  /** The record keeps addresses across restarts of the agent and the machine. */
  #addressOf(key: string): string | undefined {
    return this.#addresses.get(key) ?? this.#published().find((one) => one.key === key)?.address;
  }

  async #sync(): Promise<string[]> {
    const { driver, transport, clock } = this.#ctx;
    const topology = this.#host.topology();
    const tasks = this.#isRemoved ? [] : joinedTasks(driver.peer.state(), transport.self);
    if (topology === undefined || (this.#isIdle && tasks.length === 0 && this.#published().length === 0)) return [];
    this.#isIdle = false;
    const all = await this.#docker.listContainers({ all: true }).catch((error: unknown) => {
      // Without tasks, this is only a search for leftovers.
      if (tasks.length > 0) throw error;
    });
    if (all === undefined) return [];
    const containers = await this.#observe(all, new Set(tasks.map(({ network }) => network)));
    // A relay would keep the network from being removed, so there is none without a container to use it.
    const needed = tasks.filter(
      (task) => task.names.length > 0 && containers.some((one) => one.network === task.network),
    );
    const wanted = [...containers, ...needed];
    const members = await this.#withAddresses(wanted.slice(0, MAX_RELAYED), topology.subnet);
    const problems = await this.#relays.sync(planRelays(members), all, topology);
    if (wanted.length > MAX_RELAYED) problems.push(`at most ${MAX_RELAYED} of them can share a machine's networks`);
    this.#isIdle = tasks.length === 0;
    const endpoints = members
      .map(({ key, network, names, address, taskId }) => ({ key, network, address, names: taskId ? [] : [...names] }))
      .sort((a, b) => (a.key < b.key ? -1 : 1));
    if (this.#isRemoved || isDeepStrictEqual(endpoints, this.#published())) return problems;
    if (driver.peer.leader() === null) return [...problems, 'new names wait for a master'];
    const command = publishRelayed.create({ by: transport.self, at: clock.wall() }, { endpoints });
    expectOk(await driver.propose(command), 'publishing their names');
    return problems;
  }

  /** Docker's containers in these networks. */
  async #observe(all: readonly ContainerInfo[], networks: ReadonlySet<string>): Promise<NetworkMember[]> {
    const seenAt = this.#ctx.clock.mono();
    for (const { Id, Names, Labels, State, NetworkSettings } of all) {
      if (Labels[LABEL.cluster] || !ACTIVE_STATES.includes(State)) continue;
      // The other names are those of links.
      const name = Names.find((one) => one.lastIndexOf('/') === 0)?.slice(1) ?? Id;
      for (const [network, { EndpointID: endpoint, IPAddress }] of Object.entries(NetworkSettings.Networks)) {
        if (!networks.has(network)) continue;
        const key = `container/${network}/${name}`;
        const known = this.#containers.get(key);
        const names = known?.endpoint === endpoint ? known.names : await this.#namesOf(Id, name, network);
        this.#containers.set(key, { key, network, names, target: IPAddress || undefined, endpoint, seenAt });
      }
    }
    for (const [key, one] of this.#containers)
      if (!networks.has(one.network) || seenAt - one.seenAt > LINGER_MS) this.#containers.delete(key);
    return Array.from(this.#containers.values(), ({ key, network, names, target, seenAt: last }) => ({
      key,
      network,
      names,
      target: last === seenAt ? target : undefined,
    }));
  }

  /** The engine's listing leaves out aliases. */
  async #namesOf(id: string, name: string, network: string): Promise<string[]> {
    const found = await this.#docker.getContainer(id).inspect().catch(ignoreMissing);
    const aliases: string[] = found?.NetworkSettings.Networks[network]?.Aliases ?? [];
    const names = new Set([name, ...aliases, found?.Config.Hostname ?? name, id.slice(0, 12)]);
    return [...names].filter((one) => NETWORK_NAME.test(one)).slice(0, MAX_ALIASES);
  }

  async #withAddresses(
    members: readonly NetworkMember[],
    subnet: string,
  ): Promise<(NetworkMember & { address: string })[]> {
    for (const key of this.#addresses.keys()) if (!members.some((one) => one.key === key)) this.#addresses.delete(key);
    const result = [];
    for (const member of members) {
      const known = this.#addressOf(member.key);
      const address = known !== undefined && contains(subnet, known) ? known : await this.#host.allocate(subnet);
      this.#addresses.set(member.key, address);
      if (address !== known) this.#host.onChange();
      result.push({ ...member, address });
    }
    return result;
  }
}
