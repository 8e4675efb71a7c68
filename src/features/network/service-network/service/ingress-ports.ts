import { createSocket, type Socket } from 'node:dgram';
import { once } from 'node:events';
import { connect, createServer } from 'node:net';
import { formatEndpoint } from '#model/endpoint.ts';
import { isLocalClient } from '#model/ip-address.ts';
import { boundAddress, isOnEveryMachine } from '#model/task-network.ts';
import { createListenerSet, type Listener, listen } from '#services/listeners.ts';
import { relay } from '#services/relay.ts';
import { isIpv6 } from '../core/addresses.ts';
import type { Service } from '../core/directory.ts';
import { portKey } from '../core/published-ports.ts';
import type { ClosedPort } from '../schemas.ts';
import { attempt } from './programs.ts';
import { isRelayedClient, relayUdp } from './udp-relay.ts';

const MAX_RELAYED_CONNECTIONS = 1024;
/** Shared by the programs that use it, such as this peer. They use multicast, which our rules do not capture. */
const MDNS_PORT = 5353;

type IngressPort = Service['spec']['ports'][number] & {
  readonly vip: string;
  readonly task: string;
  readonly publicSource: string | undefined;
};

/** The address from which a client is relayed. Undefined: the gateway, which is private. */
const sourceFor = ({ publicSource }: IngressPort, client: string | undefined): string | undefined =>
  isLocalClient(client) ? undefined : publicSource;

/** `8080/tcp`, or `127.0.0.1:8080/tcp`. */
const keyOf = (port: IngressPort): string =>
  port.hostIp === undefined
    ? portKey(port)
    : `${formatEndpoint({ host: port.hostIp, port: port.host })}/${port.protocol}`;

async function bindUdp(port: number, address = '0.0.0.0'): Promise<Socket | undefined> {
  const type = isIpv6(address) ? 'udp6' : 'udp4';
  const socket = createSocket({ type, ipv6Only: type === 'udp6', reuseAddr: port === MDNS_PORT }).on('error', () => {});
  return once(socket.bind(port, address), 'listening').then(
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
 * here; traffic from loopback and over IPv6 does arrive, and is relayed. A port with `everyMachine` has no rule, and is bound on its
 * loopback address only.
 */
export class IngressPorts {
  readonly #sync = createListenerSet<IngressPort>(
    (port) => `${keyOf(port)} ${boundAddress(port)}`,
    (port) => (port.protocol === 'udp' ? this.#reserveUdp(port) : relayTcp(port)),
  );
  #newUdpPorts: number[] = [];
  closed: readonly ClosedPort[] = [];

  get problems(): string[] {
    return this.closed.map(
      ({ task, port }) => `ingress port ${port} of task ${task} is taken here; free it or choose another`,
    );
  }

  /** Returns the ports that are reserved now. `publicSource`: the local address from which public clients are relayed. */
  async sync(services: readonly Service[], publicSource?: string): Promise<ReadonlySet<string>> {
    const ports = services.flatMap(({ spec, vip }) =>
      vip === undefined
        ? []
        : spec.ports.filter(isOnEveryMachine).map((port) => ({ ...port, vip, task: spec.name, publicSource })),
    );
    const bindings = await this.#sync([...new Map(ports.map((port) => [keyOf(port), port])).values()]);
    this.closed = bindings.flatMap(({ spec, error }) =>
      error ? { task: spec.task, port: keyOf(spec), error: 'another program has it' } : [],
    );
    return new Set(bindings.flatMap(({ spec, error }) => (error ? [] : keyOf(spec))));
  }

  /** Call once the rules are in place: a client that was sending before is tracked without them. */
  async redirectEarlySenders(ownAddress: string): Promise<void> {
    for (const port of this.#newUdpPorts.splice(0))
      await attempt('conntrack', ['-D', '-p', 'udp', '--dport', String(port), '--reply-src', ownAddress]);
  }

  async #reserveUdp(initial: IngressPort): Promise<Listener<IngressPort>> {
    let target = initial;
    const [port, address] = [initial.host, boundAddress(initial)];
    const socket = await bindUdp(port, address);
    if (socket === undefined) throw new Error(`cannot bind UDP port ${port}`);
    this.#newUdpPorts.push(port);
    // The machine may have no IPv6. On the mDNS port, the relay would pass on the LAN's IPv6 multicast.
    const hasIpv6 = address === undefined && port !== MDNS_PORT;
    const sockets = [socket, hasIpv6 ? await bindUdp(port, '::') : undefined].filter((one) => one !== undefined);
    for (const one of sockets)
      relayUdp(
        one,
        () => ({ host: target.vip, port: target.container }),
        (client) => sourceFor(target, client),
      );
    return {
      port,
      update: (changed) => {
        target = changed;
      },
      close: () => {
        for (const one of sockets) one.close();
      },
    };
  }
}

/** Open connections outlast the listener. */
async function relayTcp(initial: IngressPort): Promise<Listener<IngressPort>> {
  let target = initial;
  const options = { allowHalfOpen: true, noDelay: true };
  const server = createServer(options, (client) => {
    if (!isRelayedClient(client.remoteAddress)) return void client.destroy();
    const localAddress = sourceFor(target, client.remoteAddress);
    relay(client, connect({ ...options, host: target.vip, port: target.container, localAddress }));
  });
  const address = { port: target.host, host: boundAddress(target), ipv6Only: target.family === 'ipv6' };
  return {
    port: await listen(server, address, MAX_RELAYED_CONNECTIONS),
    update: (changed) => {
      target = changed;
    },
    close: () => server.close(),
  };
}
