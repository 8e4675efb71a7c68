import { once } from 'node:events';
import { type AddressInfo, connect, createServer, type Socket } from 'node:net';
import { setTimeout as delay } from 'node:timers/promises';
import { afterEach, expect, onTestFinished, test } from 'vitest';
import { introduce, never, Rig, type TestPeer } from './harness.ts';

// A peer that is short of CPU answers handshakes late. Further handshakes would make it later still.

const rig = new Rig();
afterEach(() => rig.stop());

const known = ({ transport }: TestPeer) => ({ id: transport.self, addresses: transport.addresses() });

/** Forwards connections to the peer at once, but holds its answers back until `release`. */
async function slowPathTo({ transport }: TestPeer) {
  const { promise, resolve } = Promise.withResolvers<void>();
  const sockets: Socket[] = [];
  const server = createServer((near) => {
    const far = connect(Number(transport.addresses()[0]?.split('/')[4]), '127.0.0.1');
    sockets.push(near.on('error', () => far.destroy()));
    near.pipe(far.on('error', () => near.destroy()));
    void promise.then(() => far.pipe(near));
  }).listen(0, '127.0.0.1');
  await once(server, 'listening');
  onTestFinished(() => void server.close());
  const addresses = [`/ip4/127.0.0.1/tcp/${(server.address() as AddressInfo).port}`];
  return { peer: { id: transport.self, addresses }, sockets, accepted: once(server, 'connection'), release: resolve };
}

test('dials share a handshake in progress, and take no relay meanwhile', async () => {
  const [a, b, relay] = [await rig.peer(), await rig.peer(), await rig.peer()];
  introduce(a, b, relay);
  const path = await slowPathTo(b);
  a.transport.setPeers([path.peer, known(relay)]);
  for (const { transport } of [a, b]) await transport.dial(relay.transport.self, never);
  const dials = [a.transport.dial(b.transport.self, never)];
  await path.accepted;
  await delay(100);
  dials.push(a.transport.dial(b.transport.self, never));
  // Beyond the head start of a direct connection.
  await delay(1000);
  path.release();
  await Promise.all(dials);
  expect(path.sockets).toHaveLength(1);
  expect(a.transport.counters().dials_relayed).toBeUndefined();
});

test('a peer is not dialled while its own connection is being set up', async () => {
  const [a, b] = [await rig.peer(), await rig.peer()];
  const path = await slowPathTo(b);
  a.transport.setPeers([path.peer]);
  b.transport.setPeers([known(a)]);
  const dials = [a.transport.dial(b.transport.self, never)];
  await path.accepted;
  await delay(100);
  dials.push(b.transport.dial(a.transport.self, never));
  path.release();
  await Promise.all(dials);
  expect(b.transport.counters().dials).toBeUndefined();
});

test("a peer does not shake hands with itself at another's loopback address", async () => {
  const [a, b] = [await rig.peer(), await rig.peer()];
  a.transport.setPeers([{ ...known(a), id: b.transport.self }]);
  await expect(a.transport.dial(b.transport.self, never)).rejects.toMatchObject({
    cause: { message: expect.stringContaining('this peer listens there itself') },
  });
});
