import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { connect, createServer, type AddressInfo, type Socket } from 'node:net';
import { text } from 'node:stream/consumers';
import { afterEach, describe, expect, onTestFinished, test, vi } from 'vitest';
import { FastPort, fastListen, PORT_LIMITS } from '#services/fast/fast-port.ts';
import { encodeTicket } from '#services/fast/greeting.ts';
import { dialPsk, PskServer } from '#services/fast/psk.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { useLongTimeouts } from '#test/fixtures/long-timeouts.ts';

const [host, STRANGER] = ['127.0.0.1', '127.0.0.2'];
const never = new AbortController().signal;
const until = (condition: () => boolean) => vi.waitUntil(condition, { timeout: 30_000, interval: 2 });

afterEach(() => {
  vi.useRealTimers();
  vi.restoreAllMocks();
});

/** Members connect from 127.0.0.1. */
async function openPort() {
  const seen = { accepted: 0 };
  const fast = new FastPort({ host, port: 0 }, (from) => ++seen.accepted > 0 && from === host);
  onTestFinished(() => fast.close());
  const { port } = await fast.open();
  const dial = (localAddress = host): Socket => connect({ host, port, localAddress }).on('error', () => {});
  /** All that the port sends before it closes the connection. */
  const answerTo = async (bytes: Uint8Array, from = host): Promise<string> => {
    const socket = dial(from);
    socket.write(bytes);
    return await text(socket).catch(() => '');
  };
  const ticket = (): Buffer => encodeTicket(fast.issueTicket((socket) => socket.end('welcome')));
  return { fast, port, seen, dial, answerTo, ticket };
}

test('a ticket admits one connection, also in pieces, and only for a few seconds', async () => {
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] });
  const { dial, seen, answerTo, ticket } = await openPort();
  const [first, second] = [ticket(), ticket()];
  const socket = dial();
  socket.write(first.subarray(0, 9));
  await once(socket, 'connect');
  expect(await answerTo(encodeTicket(randomBytes(32).toString('hex')))).toBe('');
  socket.write(first.subarray(9));
  expect([await text(socket), await answerTo(first)]).toEqual(['welcome', '']);
  vi.advanceTimersByTime(PORT_LIMITS.greetingMs);
  expect([await answerTo(second), seen.accepted]).toEqual(['', 4]);
});

test('garbage and silence get no answer', async () => {
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] });
  const { dial, answerTo } = await openPort();
  const silent = text(dial());
  for (const garbage of [
    '474554202f0d0a',
    '160301ffff',
    `1603010040${'ff'.repeat(64)}`,
    `1603010040${'00'.repeat(64)}`,
  ])
    expect(await answerTo(Buffer.from(garbage, 'hex'))).toBe('');
  vi.advanceTimersByTime(PORT_LIMITS.greetingMs);
  expect(await silent).toBe('');
});

test('TLS needs an identity that is expected, and its key', async () => {
  useLongTimeouts();
  const { fast, port, answerTo } = await openPort();
  const key = randomBytes(32);
  const server = new PskServer(() => ({ key, accept: (socket) => socket.end('secret') }));
  const [offer, identity] = [new AbortController(), 'ab'.repeat(32)];
  fast.expect(identity, (socket) => server.accept(socket), offer.signal);
  const dial = (credentials: { identity: string; key: Buffer }) => dialPsk({ host, port }, credentials, never);
  expect(await text(await dial({ identity, key }))).toBe('secret');
  await expect(dial({ identity, key: randomBytes(32) })).rejects.toThrow('cannot connect');
  await expect(dial({ identity: 'another', key })).rejects.toThrow('cannot connect');
  expect(await answerTo(encodeTicket(identity))).toBe('');
  offer.abort();
  await expect(dial({ identity, key })).rejects.toThrow('cannot connect');
});

describe.skipIf(lacks('linux'))('a flood', () => {
  test('from other addresses is limited in rate, and does not keep a member out', async () => {
    const now = vi.spyOn(performance, 'now').mockReturnValue(1000);
    const { answerTo, ticket } = await openPort();
    for (let i = 0; i < PORT_LIMITS.strangersPerSecond; i++) await answerTo(Buffer.of(0), STRANGER);
    expect([await answerTo(ticket(), STRANGER), await answerTo(ticket())]).toEqual(['', 'welcome']);
    now.mockReturnValue(2000);
    expect(await answerTo(ticket(), STRANGER)).toBe('welcome');
  });

  test.each([STRANGER, host])('of silent connections from %s is limited, and a member gets in', async (from) => {
    let now = 0;
    vi.spyOn(performance, 'now').mockImplementation(() => (now += 1000));
    const { dial, seen, answerTo, ticket } = await openPort();
    const flood = Array.from({ length: 3 * PORT_LIMITS.pending }, () => dial(from).resume());
    await until(() => seen.accepted === flood.length);
    expect(await answerTo(ticket())).toBe('welcome');
    await until(() => flood.filter(({ destroyed }) => !destroyed).length <= PORT_LIMITS.pending);
    expect(flood.at(-1)?.destroyed).toBe(false);
  });
});

test('a port that is taken is replaced by a free one', async () => {
  const other = createServer();
  onTestFinished(() => void other.close());
  await once(other.listen(0, host), 'listening');
  const taken = (other.address() as AddressInfo).port;
  const fast = new FastPort({ host, port: taken - 1 }, () => true);
  onTestFinished(() => fast.close());
  const { port } = await fast.open();
  expect(port).not.toBe(taken);
  expect((await fast.open()).port).toBe(port);
});

test('listens where the agent does', () => {
  expect(fastListen(['/ip4/0.0.0.0/tcp/7420', '/ip4/10.0.0.1/tcp/1'])).toEqual({ host: '0.0.0.0', port: 7420 });
  expect(fastListen(['/ip4/0.0.0.0/tcp/7420', '/ip6/::/tcp/7420'])).toEqual({ host: undefined, port: 7420 });
  expect(fastListen(['/ip6/::/tcp/0'])).toEqual({ host: '::', port: 0 });
  expect(fastListen([])).toBeUndefined();
});
