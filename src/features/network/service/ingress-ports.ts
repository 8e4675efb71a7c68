import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { connect, createServer } from 'node:net';
import { isIngress } from '../../../model/task-network.ts';
import type { Service } from '../core/directory.ts';
import { portKey } from '../core/rules.ts';
import { attempt } from './programs.ts';

const MAX_RELAYED_CONNECTIONS = 1024;

interface Listener {
  close(done?: () => void): unknown;
}

async function bindUdp(port: number): Promise<Listener | undefined> {
  const socket = createSocket('udp4').on('error', () => {});
  return once(socket.bind(port), 'listening').then(
    () => socket,
    () => void socket.close(),
  );
}

export async function isUdpPortFree(port: number): Promise<boolean> {
  const socket = await bindUdp(port);
  if (socket !== undefined) await new Promise<void>((resolve) => socket.close(resolve));
  return socket !== undefined;
}

/**
 * Binds each ingress port, so that our rules never capture another program's. The kernel redirects IPv4 clients before they get
 * here; TCP from loopback and over IPv6 does arrive, and is relayed.
 */
export class IngressPorts {
  readonly #listeners = new Map<string, Listener>();
  #wanted = new Map<string, Service['spec']['ports'][number] & { vip: string; task: string }>();
  #newUdpPorts: number[] = [];
  problems: readonly string[] = [];

  /** Returns the ports that are reserved now. */
  async sync(services: readonly Service[]): Promise<ReadonlySet<string>> {
    this.#wanted = new Map();
    for (const { spec, vip } of services)
      for (const port of spec.ports)
        if (vip !== undefined && isIngress(port)) this.#wanted.set(portKey(port), { ...port, vip, task: spec.name });
    for (const [key, listener] of this.#listeners) {
      if (this.#wanted.has(key)) continue;
      listener.close();
      this.#listeners.delete(key);
    }
    const problems: string[] = [];
    for (const [key, { protocol, host, task }] of this.#wanted) {
      if (this.#listeners.has(key)) continue;
      const listener = await (protocol === 'udp' ? bindUdp(host) : this.#listen(key, host));
      if (listener === undefined)
        problems.push(`ingress port ${key} of task ${task} is taken here; free it or choose another`);
      else this.#listeners.set(key, listener);
      if (listener !== undefined && protocol === 'udp') this.#newUdpPorts.push(host);
    }
    this.problems = problems;
    return new Set(this.#listeners.keys());
  }

  /** Call once the rules are in place: a client that was sending before is tracked without them. */
  async redirectEarlySenders(ownAddress: string): Promise<void> {
    for (const port of this.#newUdpPorts.splice(0))
      await attempt('conntrack', ['-D', '-p', 'udp', '--dport', String(port), '--reply-src', ownAddress]);
  }

  #listen(key: string, port: number): Promise<Listener | undefined> {
    const options = { allowHalfOpen: true, noDelay: true };
    const server = createServer(options, (client) => {
      const target = this.#wanted.get(key);
      if (target === undefined) return void client.destroy();
      const upstream = connect({ ...options, host: target.vip, port: target.container });
      client.on('error', () => upstream.destroy());
      upstream.on('error', () => client.resetAndDestroy());
      client.pipe(upstream).pipe(client);
    }).on('error', () => {});
    server.maxConnections = MAX_RELAYED_CONNECTIONS;
    return once(server.listen(port), 'listening').then(
      () => server,
      () => undefined,
    );
  }
}
