import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { createServer } from 'node:net';
import { buffer } from 'node:stream/consumers';
import type { TLSSocket } from 'node:tls';
import { afterEach, describe, expect, onTestFinished, test, vi } from 'vitest';
import { bytePipe } from '#driver/byte-pipe.ts';
import { monoMs, type NodeId, nodeId } from '#model/ids.ts';
import type { TakeConnection } from '#ports/fast-route.ts';
import type { FastConnections } from '#services/fast/fast-connections.ts';
import { handOver, routeFor } from '#services/fast/hand-over.ts';
import { dialPsk, PskServer } from '#services/fast/psk.ts';
import { fastConnections } from '#test/fixtures/fast-port.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { useLongTimeouts } from '#test/fixtures/long-timeouts.ts';

const [A, B] = [nodeId('a'), nodeId('b')];
/** Both listen on OPEN. Nothing listens on CLOSED, unless a test does. */
const [OPEN, CLOSED] = ['127.0.0.1', '127.0.0.2'];
const never = new AbortController().signal;

afterEach(() => void vi.useRealTimers());

/** A connects to an echo server on B. `hosts` has the address at which each is seen by the other. */
async function pair(a: string | undefined, b: string | undefined, { hasDescriptors = true } = {}) {
  const seen = { hosts: { [A]: a, [B]: b }, now: 0, requests: [] as string[], sources: [] as string[] };
  const agentOf = (self: NodeId, other: () => FastConnections): FastConnections =>
    fastConnections(
      {
        hostOf: (node) => seen.hosts[node],
        connected: () => [A, B],
        request: async (_to, method, payload) => {
          seen.requests.push(method);
          return (await other().onRequest(method, payload, never, self)) as Uint8Array;
        },
        openStream: async (_to, method, payload) => {
          const [near, far] = bytePipe(() => {});
          void other().onStream(self, method, payload, far, never);
          return near;
        },
      },
      { clock: { mono: () => monoMs(seen.now) } },
    );
  const near: FastConnections = agentOf(A, () => far);
  const far: FastConnections = agentOf(B, () => near);
  onTestFinished(() => [near, far].forEach((agent) => void agent.stop()));
  const credentials = { identity: 'volume', key: randomBytes(32) };
  const owner = new PskServer(() => ({ key: credentials.key, accept: (socket) => void socket.pipe(socket) }));
  const take: TakeConnection = async (handover) => {
    const isTaken = (hasDescriptors || 'port' in handover.source) && (await owner.take(handover));
    if (isTaken) seen.sources.push('port' in handover.source ? 'copied' : 'descriptor');
    return isTaken;
  };
  const offered = await far.expect(credentials.identity, (socket) => void handOver(socket, take));
  const connect = async (): Promise<TLSSocket> => {
    const connection = (await near.connect(B)) ?? (await near.openStream(B));
    const socket = await dialPsk(await routeFor(connection, take), credentials, never);
    onTestFinished(() => void socket.destroy());
    return socket;
  };
  return { near, far, seen, offered, connect };
}

async function expectEcho(socket: TLSSocket): Promise<void> {
  const bytes = randomBytes(2 * 1024 ** 2);
  const echoed = buffer(socket.iterator({ destroyOnReturn: false }));
  let count = 0;
  socket.on('data', (more: Buffer) => (count += more.length) === bytes.length && socket.end()).write(bytes);
  expect((await echoed).equals(bytes)).toBe(true);
}

describe.skipIf(lacks('linux'))('a connection to a member', () => {
  test.each([
    ['outbound', OPEN, OPEN, true, ['descriptor']],
    ['outbound', OPEN, OPEN, false, ['copied']],
    ['inbound', OPEN, CLOSED, true, ['descriptor', 'descriptor']],
    ['inbound', OPEN, CLOSED, false, ['copied', 'copied']],
    ['stream', CLOSED, CLOSED, true, ['copied', 'copied']],
    ['relayed', undefined, undefined, true, ['copied', 'copied']],
  ])('is %s with us at %s and it at %s (descriptors: %s)', async (path, a, b, hasDescriptors, sources) => {
    useLongTimeouts();
    const { near, seen, connect } = await pair(a, b, { hasDescriptors });
    await expectEcho(await connect());
    expect([near.fastPathOf(B), seen.sources]).toEqual([path, sources]);
    expect(seen.requests.length === 0).toBe(path === 'relayed');
  });

  test.each([OPEN, CLOSED])('at %s outlives both agents', async (host) => {
    useLongTimeouts();
    const { near, far, connect } = await pair(OPEN, host);
    const socket = await connect();
    near.stop();
    far.stop();
    await expectEcho(socket);
  });

  test('waits for a silent port only once', async () => {
    const { seen, offered, connect } = await pair(OPEN, CLOSED);
    let dialled = 0;
    const silent = createServer((socket) => {
      dialled++;
      socket.on('error', () => {}).resume();
    });
    onTestFinished(() => void silent.close());
    await once(silent.listen(offered.port, CLOSED), 'listening');
    for (let i = 0; i < 3; i++) await connect();
    expect([dialled, seen.requests]).toEqual([1, ['fast.invite', 'fast.dial', 'fast.dial', 'fast.dial']]);
  });

  test('through the agents is closed when a port opens, and not before', async () => {
    useLongTimeouts();
    vi.useFakeTimers({ toFake: ['setInterval', 'clearInterval'] });
    const { near, seen, connect } = await pair(CLOSED, CLOSED);
    const socket = (await connect()).resume();
    const passMinutesUntil = (condition: () => boolean) =>
      vi.waitUntil(() => (seen.now += 60_000) > 0 && vi.advanceTimersByTime(5000) && condition(), 30_000);
    await passMinutesUntil(() => seen.requests.length >= 6);
    expect(socket.destroyed).toBe(false);
    seen.hosts[A] = OPEN;
    await passMinutesUntil(() => socket.destroyed);
    expect(near.fastPathOf(B)).toBe('inbound');
    await expectEcho(await connect());
  });

  test('through the agents leaves streams for other uses', async () => {
    const { near } = await pair(undefined, undefined);
    for (let i = 0; i < 24; i++) await near.openStream(B);
    await expect(near.openStream(B)).rejects.toMatchObject({ code: 'busy' });
  });
});
