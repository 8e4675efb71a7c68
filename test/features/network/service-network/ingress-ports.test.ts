import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { connect, createServer } from 'node:net';
import { expect, onTestFinished, test } from 'vitest';
import type { Service } from '#features/network/service-network/core/directory.ts';
import { IngressPorts } from '#features/network/service-network/service/ingress-ports.ts';
import { isRelayedClient } from '#features/network/service-network/service/udp-relay.ts';
import { listen } from '#services/listeners.ts';

const host = '127.0.0.1';

async function answering(text: string) {
  const server = createServer((socket) => socket.end(text));
  onTestFinished(() => void server.close());
  return { server, port: await listen(server, { host, port: 0 }, 8) };
}

test('reports a taken port, binds it once it is free, and relays to the current target', async () => {
  const [other, first, second] = [await answering('other'), await answering('first'), await answering('second')];
  const { port } = other;
  const ingress = new IngressPorts();
  onTestFinished(async () => void (await ingress.sync([])));
  const sync = (container: number) => {
    const ports = [{ mode: 'ingress', protocol: 'tcp', host: port, container }];
    return ingress.sync([{ vip: host, spec: { name: 'web', ports } } as unknown as Service]);
  };
  const answer = async () => (await connect({ host, port }).toArray()).join('');

  expect((await sync(first.port)).size).toBe(0);
  expect(ingress.problems).toEqual([expect.stringContaining('of task web is taken here')]);
  await once(other.server.close(), 'close');
  expect([(await sync(first.port)).size, ingress.problems, await answer()]).toEqual([1, [], 'first']);
  await sync(second.port);
  expect(await answer()).toBe('second');
});

test('binds a port with everyMachine on its loopback address only', async () => {
  // The target has the same port on another address, so binding all addresses would fail.
  const { port } = await answering('task');
  const ports = [{ everyMachine: true, hostIp: '127.0.0.2', protocol: 'tcp', host: port, container: port }];
  const ingress = new IngressPorts();
  onTestFinished(async () => void (await ingress.sync([])));
  const reserved = await ingress.sync([{ vip: host, spec: { name: 'web', ports } } as unknown as Service]);
  expect([...reserved]).toEqual([`127.0.0.2:${port}/tcp`]);
  expect((await connect({ host: '127.0.0.2', port }).toArray()).join('')).toBe('task');
});

test('leaves IPv6 closed for a port of the family ipv4, also if it was open before', async () => {
  const [{ port, server }, target] = [await answering('other'), await answering('task')];
  await once(server.close(), 'close');
  const ingress = new IngressPorts();
  onTestFinished(async () => void (await ingress.sync([])));
  for (const family of [undefined, 'ipv4']) {
    const ports = [{ mode: 'ingress', protocol: 'tcp', host: port, container: target.port, family }];
    const reserved = await ingress.sync([{ vip: host, spec: { name: 'web', ports } } as unknown as Service]);
    expect([...reserved]).toEqual([`${port}/tcp`]);
  }
  expect((await connect({ host, port }).toArray()).join('')).toBe('task');
  await expect(connect({ host: '::1', port }).toArray()).rejects.toThrow();
});

test('reports a taken UDP port, and relays datagrams from loopback once it is free', async () => {
  const bound = async () => {
    const socket = createSocket('udp4');
    await once(socket.bind(0, host), 'listening');
    return socket;
  };
  const [other, server, client] = [await bound(), await bound(), await bound()];
  server.on('message', (text, from) => server.send(`re: ${text}`, from.port, from.address));
  const { port } = other.address();
  const ports = [{ mode: 'ingress', protocol: 'udp', host: port, container: server.address().port }];
  const services = [{ vip: host, spec: { name: 'dns', ports } } as unknown as Service];
  const ingress = new IngressPorts();
  onTestFinished(async () => {
    await ingress.sync([]);
    for (const socket of [server, client]) socket.close();
  });

  await ingress.sync(services);
  expect(ingress.closed).toMatchObject([{ task: 'dns', port: `${port}/udp` }]);
  await once(other.close(), 'close');
  await ingress.sync(services);
  client.send('query', port, host);
  const [reply, from] = await once(client, 'message');
  expect([String(reply), from.port, ingress.closed]).toEqual(['re: query', port, []]);
});

test('relays no IPv4 client that the kernel should have redirected', () => {
  const clients = ['127.0.0.1', '::ffff:127.0.0.1', '::1', 'fd00::2', '192.0.2.9', '::ffff:192.0.2.9', undefined];
  expect(clients.filter((one) => isRelayedClient(one))).toEqual(clients.slice(0, 4));
});

test('shares the mDNS port with a program that holds it as the peer does', async () => {
  const mdns = createSocket({ type: 'udp4', reuseAddr: true });
  onTestFinished(() => void mdns.close());
  await once(mdns.bind(5353, '127.0.0.2'), 'listening');
  const ports = [{ everyMachine: true, hostIp: '127.0.0.2', protocol: 'udp', host: 5353, container: 5353 }];
  const ingress = new IngressPorts();
  onTestFinished(async () => void (await ingress.sync([])));
  const reserved = await ingress.sync([{ vip: host, spec: { name: 'home', ports } } as unknown as Service]);
  expect([...reserved]).toEqual(['127.0.0.2:5353/udp']);
});
