import { once } from 'node:events';
import { connect, createServer } from 'node:net';
import { expect, onTestFinished, test } from 'vitest';
import type { Service } from '../../../src/features/network/core/directory.ts';
import { IngressPorts } from '../../../src/features/network/service/ingress-ports.ts';
import { listen } from '../../../src/services/listeners.ts';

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
