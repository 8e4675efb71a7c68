import { randomBytes } from 'node:crypto';
import { encode } from '@ipld/dag-cbor';
import { afterEach, describe, expect, test } from 'vitest';
import { bulkProtocol } from '#adapters/libp2p/bulk-server.ts';
import { BUDGETS, RateLimiter, FIRST_BAN_MS } from '#adapters/libp2p/rate-limiter.ts';
import { Counters } from '#adapters/libp2p/counters.ts';
import { SILENT_LOG } from '#ports/log.ts';
import { rpcProtocol } from '#adapters/libp2p/links.ts';
import { nodeId } from '#model/ids.ts';
import type { Misconduct } from '#ports/transport.ts';
import { admitRaw, CLUSTER, closed, dialRaw, introduce, keyOrdered, never, Rig, type TestPeer } from './harness.ts';

const BAD = nodeId('bad');
const GOOD = nodeId('good');

describe('budgets', () => {
  const setup = () => {
    const bans: Misconduct[] = [];
    const clock = { now: 1_000_000 };
    const conduct = new RateLimiter(
      { now: () => clock.now, onBanned: (_peer, misconduct) => void bans.push(misconduct) },
      new Counters(),
      SILENT_LOG,
    );
    return { bans, clock, conduct };
  };

  test('a flood of one kind takes no room of another kind, nor of another peer', () => {
    const { conduct, bans } = setup();
    const { burst } = BUDGETS.facts;
    let taken = 0;
    for (let n = 0; n < 2 * burst; n++) if (conduct.spend(BAD, 'facts')) taken++;
    expect(taken).toBe(burst);
    expect(bans).toEqual([]);
    for (const lane of ['membership', 'raft', 'lease', 'control'] as const) expect(conduct.spend(BAD, lane)).toBe(true);
    expect(conduct.spend(GOOD, 'facts')).toBe(true);
    expect(conduct.list()).toEqual([{ peer: BAD, what: 'sends more facts than it may', dropped: burst, heldOffMs: 0 }]);
  });

  test('who owes twice its burst is held off, longer each time, and comes back with nothing owed', () => {
    const { conduct, bans, clock } = setup();
    const flood = (): void => {
      while (!conduct.isBanned(BAD)) conduct.spend(BAD, 'lease');
    };
    flood();
    expect(conduct.spend(BAD, 'membership')).toBe(false);
    clock.now += FIRST_BAN_MS;
    expect(conduct.isBanned(BAD)).toBe(false);
    expect(conduct.spend(BAD, 'lease')).toBe(true);
    flood();
    flood();
    expect(bans.map((m) => m.heldOffMs)).toEqual([FIRST_BAN_MS, 2 * FIRST_BAN_MS]);
  });

  test('budgets fill again with time, up to the burst', () => {
    const { conduct, clock } = setup();
    const { burst, perSecond } = BUDGETS.lease;
    expect(conduct.spend(BAD, 'lease', burst)).toBe(true);
    expect(conduct.spend(BAD, 'lease')).toBe(false);
    clock.now += 1000;
    expect(conduct.spend(BAD, 'lease', perSecond - 1)).toBe(true);
    clock.now += 3_600_000;
    expect(conduct.spend(BAD, 'lease', burst)).toBe(true);
    expect(conduct.spend(BAD, 'lease')).toBe(false);
  });
});

describe('a member gone bad', () => {
  let rig = new Rig();
  afterEach(async () => {
    await rig.stop();
    rig = new Rig();
  });

  const nextBan = (peer: TestPeer): Promise<Misconduct> =>
    new Promise((resolve) => {
      peer.recorder.onBanned = resolve;
    });
  const stillServes = async (peer: TestPeer, honest: TestPeer): Promise<void> => {
    const answer = await honest.transport.request(peer.transport.self, 'echo', Uint8Array.of(1), { timeoutMs: 50_000 });
    expect([...answer]).toEqual([1]);
    expect(honest.recorder.count('disconnected')).toBe(0);
  };

  test('that floods a channel is disconnected and refused for a while, and named; the others stay', async () => {
    const [peer, honest, bad] = [await rig.peer(), await rig.peer(), await rig.peer()];
    introduce(peer, honest, bad);
    await honest.transport.dial(peer.transport.self, never);
    await bad.transport.dial(peer.transport.self, never);
    const banned = nextBan(peer);
    const flood = setInterval(() => {
      for (let n = 0; n < 500; n++) bad.transport.send(peer.transport.self, 'lease', randomBytes(16));
    }, 1);
    const { peer: who, what } = await banned;
    clearInterval(flood);
    expect({ who, what }).toEqual({ who: bad.transport.self, what: 'sends more renewals of leases than it may' });
    await bad.recorder.until('the end', (heard) => heard.some((event) => event.type === 'disconnected'));
    const heard = peer.recorder.heard.filter((event) => event.type === 'message').length;
    expect(heard).toBeLessThanOrEqual(BUDGETS.lease.burst + 10 * BUDGETS.lease.perSecond);
    await expect(bad.transport.dial(peer.transport.self, AbortSignal.timeout(1500))).rejects.toThrow();
    await expect(peer.transport.dial(bad.transport.self, never)).rejects.toThrow(/held off/);
    expect(peer.transport.misconduct()).toMatchObject([{ peer: bad.transport.self }]);
    await stillServes(peer, honest);
  });

  test.each(['/nothing/like/it', bulkProtocol(CLUSTER)])('that opens streams without end (%s)', async (protocol) => {
    const peer = await rig.peer({ budgets: { streams: { ...BUDGETS.streams, perSecond: 10, burst: 100 } } });
    const honest = await rig.peer();
    const raw = await rig.raw(await keyOrdered('below', peer.transport.self));
    const known = [peer, honest].map(({ transport }) => ({ id: transport.self, addresses: transport.addresses() }));
    for (const { transport } of [peer, honest]) transport.setPeers([...known, { id: raw.id, addresses: [] }]);
    await honest.transport.dial(peer.transport.self, never);
    const connection = await dialRaw(raw, peer);
    await admitRaw(raw, connection, rig.secret);
    const gone = closed(connection);
    const banned = nextBan(peer);
    const open = async (): Promise<void> => {
      while (connection.status === 'open')
        await connection.newStream(protocol, { signal: AbortSignal.timeout(1000) }).then(
          (stream) => stream.abort(new Error('next')),
          () => {},
        );
    };
    await Promise.all([banned, gone, ...Array.from({ length: 8 }, open)]);
    expect(peer.transport.misconduct()[0]?.what).toMatch(/streams|frames/);
    await stillServes(peer, honest);
  });

  test('that asks and never reads the answers is closed, then held off', async () => {
    const peer = await rig.peer({
      limits: { rpcQueueBytes: 64 * 1024 },
      budgets: { faults: { ...BUDGETS.faults, burst: 1 } },
    });
    const honest = await rig.peer();
    peer.recorder.serve = async (_from, method, payload) => (method === 'echo' ? payload : randomBytes(60_000));
    const raw = await rig.raw(await keyOrdered('below', peer.transport.self));
    const known = [peer, honest].map(({ transport }) => ({ id: transport.self, addresses: transport.addresses() }));
    for (const { transport } of [peer, honest]) transport.setPeers([...known, { id: raw.id, addresses: [] }]);
    await honest.transport.dial(peer.transport.self, never);
    const banned = nextBan(peer);
    let over = false;
    void banned.then(() => {
      over = true;
    });
    while (!over) {
      const connection = await dialRaw(raw, peer);
      const gone = closed(connection);
      await admitRaw(raw, connection, rig.secret).catch(() => {});
      if (connection.status !== 'open') continue;
      const stream = await connection.newStream(rpcProtocol(CLUSTER)).catch(() => undefined);
      if (stream === undefined) continue;
      // Deaf: what comes is neither read nor given room for.
      (stream as unknown as { sendWindowUpdate(): void }).sendWindowUpdate = () => {};
      stream.send(frame(0, 0, encode({ v: 1, a: [] })));
      let id = 1;
      const ask = setInterval(() => {
        for (let n = 0; n < 50 && stream.status === 'open'; n++) stream.send(frame(2, id++, new Uint8Array(0)));
      }, 1);
      await gone;
      clearInterval(ask);
    }
    expect((await banned).peer).toBe(raw.id);
    await stillServes(peer, honest);
  });
});

function frame(kind: number, id: number, payload: Uint8Array): Uint8Array {
  const out = Buffer.alloc(10 + payload.length);
  out.writeUInt32BE(6 + payload.length);
  out[4] = kind;
  out.writeUInt32BE(id, 5);
  out.set(payload, 10);
  return out;
}
