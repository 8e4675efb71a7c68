import { readdirSync } from 'node:fs';
import { readText } from '#adapters/host/sysfs.ts';
import { coalesce } from '#driver/coalesce.ts';
import {
  bindingsScript,
  FORGED_COUNTER,
  filterCommands,
  guardedTunnel,
  type PortBinding,
} from '../core/bridge-ports.ts';
import type { Topology } from '../core/links.ts';
import type { Bridge } from './bridge.ts';
import { countedPackets } from './netlink.ts';
import { attempt, batch, messageOf } from './programs.ts';

/** An entry of `ip -json link`. The last two fields name the other end of a veth pair. */
interface Link {
  readonly address: string;
  readonly link_index?: number;
  readonly link_netnsid?: number;
}

function portsOf({ names }: Topology): string[] {
  try {
    return readdirSync(`/sys/class/net/${names.bridge}/brif`);
  } catch {
    return [];
  }
}

/** Their names by their indexes, which a new device of the same name does not share. */
const indexed = (devices: readonly string[]): Map<number, string> =>
  new Map(
    devices.flatMap((name) => {
      const index = Number(readText(`/sys/class/net/${name}/ifindex`));
      return index > 0 ? [[index, name] as const] : [];
    }),
  );

/** Binds each container's addresses to its port, and gives the ports and the tunnel the filter that outlasts our table. */
export class BridgePorts {
  readonly #bridge: Pick<Bridge, 'inspect' | 'pidOf'>;
  readonly #topology: () => Topology | undefined;
  readonly #bindings = new Map<string, PortBinding>();
  readonly #errors = new Map<string, string>();
  #filtered = new Set<number>();
  #addresses: readonly string[] = [];
  #written = '';
  #searched = '';

  /** `topology`: undefined while nothing is to be done. */
  constructor(bridge: Pick<Bridge, 'inspect' | 'pidOf'>, topology: () => Topology | undefined) {
    this.#bridge = bridge;
    this.#topology = topology;
  }

  get problems(): string[] {
    return [...this.#errors].map(([effect, error]) => `${effect}: ${error}`);
  }

  /** Frees the addresses of containers that have ended, and restores the table. Does not ask the engine, and never rejects. */
  readonly write = coalesce(async () => {
    const topology = this.#topology();
    if (topology === undefined) return;
    const ports = new Set(portsOf(topology));
    for (const port of this.#bindings.keys()) if (!ports.has(port)) this.#bindings.delete(port);
    const script = bindingsScript(topology, [...this.#bindings.values()]);
    if (script === this.#written && countedPackets(topology.names.table, FORGED_COUNTER, 'bridge') !== undefined)
      return;
    const { error } = await attempt('nft', ['-f', '-'], script);
    this.#written = error === undefined ? script : '';
    this.#report("containers can send with each other's addresses", error);
  });

  /** Call once our table is in place. `addresses`: of the containers that run. Never rejects. */
  sync(addresses: readonly string[]): Promise<void> {
    this.#addresses = addresses;
    return this.#sync();
  }

  readonly #sync = coalesce(async () => {
    const topology = this.#topology();
    if (topology === undefined) return;
    const ports = portsOf(topology);
    // An engine that does not answer is reported elsewhere.
    await Promise.all([
      this.#bind(ports, this.#addresses).catch(() => {}),
      this.#filter([...ports, ...guardedTunnel(topology)]),
    ]);
  });

  async #bind(ports: readonly string[], addresses: readonly string[]): Promise<void> {
    const signature = [ports, addresses].join(' ');
    const unbound = indexed(ports.filter((port) => !this.#bindings.has(port)));
    if (signature === this.#searched || unbound.size === 0) return;
    const bound = new Set(ports.map((port) => this.#bindings.get(port)?.address));
    let isComplete = true;
    for (const [address, container] of (await this.#bridge.inspect())?.containers ?? []) {
      if (bound.has(address)) continue;
      const pid = await this.#bridge.pidOf(container);
      const { stdout = '' } = pid > 0 ? await attempt('nsenter', ['-t', String(pid), '-n', 'ip', '-json', 'link']) : {};
      const links: Link[] = JSON.parse(stdout || '[]');
      const link = links.find(
        ({ link_index = 0, link_netnsid }) => link_netnsid !== undefined && unbound.has(link_index),
      );
      const port = unbound.get(link?.link_index ?? 0);
      if (link && port) this.#bindings.set(port, { port, address, mac: link.address });
      else isComplete = false;
    }
    await this.write();
    if (isComplete) this.#searched = signature;
  }

  async #filter(devices: readonly string[]): Promise<void> {
    const present = indexed(devices);
    const added = [...present].flatMap(([index, name]) => (this.#filtered.has(index) ? [] : name));
    if (added.length === 0) return;
    const error = await batch('tc', added.flatMap(filterCommands)).then(() => undefined, messageOf);
    if (error === undefined) this.#filtered = new Set(present.keys());
    // A port may have gone meanwhile.
    if (error === undefined || indexed(added).size === added.length)
      this.#report('networks are not isolated while the firewall reloads', error);
  }

  #report(effect: string, error: string | undefined): void {
    if (error === undefined) this.#errors.delete(effect);
    else this.#errors.set(effect, error);
  }
}
