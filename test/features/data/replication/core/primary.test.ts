import { describe, expect, test } from 'vitest';
import type { Digest, ToCopy } from '#features/data/replication/core/messages.ts';
import { createPrimary, nextTick, stepPrimary } from '#features/data/replication/core/primary.ts';
import {
  type CopyPlan,
  PRIMARY_CONFIG,
  type PrimaryEffect,
  type PrimaryEvent,
} from '#features/data/replication/core/primary-state.ts';
import { timesOf } from '#features/data/replication/server/status.ts';
import type { NodeId } from '#model/ids.ts';

// What the simulator (test/simulate/volumes) does not pin down.

const [SELF, REPLICA] = ['self', 'replica'] as [NodeId, NodeId];
const config = { ...PRIMARY_CONFIG, extentBytes: 64, pieceBytes: 8, windowBytes: 32, piecesInFlight: 1 };
const WRITE = { offset: 0, length: 4, data: new Uint8Array(4) };
const good = (hash: string): Digest => ({ hash, isDamaged: false });
const report = (checkpoint: number) => ({ type: 'state', period: 0, checkpoint, confirmed: 0, changed: [] }) as const;

/** An open primary with one replica in sync. One extent was written before its checkpoint. */
function openPrimary(changes: Partial<CopyPlan> = {}) {
  const plan = { copies: 2, minCopies: 1, targets: [REPLICA], lost: [], ...changes };
  const record = { revision: 1, inSync: [SELF, REPLICA], checkpoint: Number.MAX_SAFE_INTEGER };
  const state = createPrimary(
    {
      config,
      term: 1,
      self: SELF,
      record,
      plan,
      marks: new Map([[0, 1]]),
      own: report(2),
      hasCrashed: false,
      damaged: [],
    },
    0,
  );
  const clock = { now: 0 };
  const post = (event: PrimaryEvent): PrimaryEffect[] => stepPrimary(state, event, clock.now);
  const flushed = (node: NodeId) => post({ type: 'reply', node, message: { type: 'flushed', count: 100 } });
  const connect = (checkpoint: number): PrimaryEffect[] => {
    post({ type: 'connected', node: REPLICA });
    return post({ type: 'reply', node: REPLICA, message: report(checkpoint) });
  };
  const advance = (ms: number): PrimaryEffect[] => {
    clock.now += ms;
    return post({ type: 'tick' });
  };
  const writeAndFlush = (): void => {
    post({ type: 'write', request: 1, write: WRITE });
    post({ type: 'written' });
    post({ type: 'flush', request: 2 });
  };
  post({ type: 'checkpoint', request: 0 });
  connect(2);
  expect([SELF, REPLICA, SELF, REPLICA].flatMap(flushed)).toContainEqual({ type: 'answer', request: 0 });
  return { state, plan, post, flushed, connect, advance, writeAndFlush };
}

const proposed = (effects: PrimaryEffect[]) => effects.flatMap((one) => (one.type === 'propose' ? [one.proposal] : []));
const sent = (effects: PrimaryEffect[], type: ToCopy['type']) =>
  effects.filter((one) => one.type === 'send' && one.message.type === type);

describe('members', () => {
  test('a flush waits while fewer than minCopies are in sync', () => {
    const { post, plan, flushed, writeAndFlush } = openPrimary();
    post({ type: 'plan', plan: { ...plan, copies: 3, minCopies: 3 } });
    writeAndFlush();
    expect([SELF, REPLICA].flatMap(flushed)).toEqual([]);
    expect(post({ type: 'plan', plan })).toEqual([{ type: 'answer', request: 2 }]);
  });

  test.each([
    [1, [[SELF]]],
    [2, []],
  ])('with minCopies %i, a stalled replica leads to the proposals %j', (minCopies, sets) => {
    const { flushed, advance, writeAndFlush } = openPrimary({ minCopies });
    writeAndFlush();
    flushed(SELF);
    expect(proposed(advance(config.stallMs - 1))).toEqual([]);
    expect(proposed(advance(1)).map(({ inSync }) => inSync)).toEqual(sets);
  });

  test("a replica is not dropped while the primary's own disk is as slow", () => {
    const { advance, writeAndFlush } = openPrimary();
    writeAndFlush();
    expect(proposed(advance(5 * config.stallMs))).toEqual([]);
  });

  test('a lost machine is disconnected and dropped although nothing waits for it', () => {
    const { post, plan } = openPrimary();
    expect(post({ type: 'plan', plan: { ...plan, lost: [REPLICA] } })).toMatchObject([
      { type: 'disconnect', node: REPLICA },
      { type: 'propose', proposal: { inSync: [SELF], reason: 'its machine is off or unreachable' } },
    ]);
  });
});

describe('an early flush', () => {
  const ANSWER = { type: 'answer', request: 2 };

  /** Its application has alternated between a write and a flush. */
  function committing(commits = config.earlyFlushAfter) {
    const primary = openPrimary();
    for (let i = 0; i < commits; i++) {
      primary.writeAndFlush();
      expect([SELF, REPLICA].flatMap(primary.flushed)).toEqual([ANSWER]);
    }
    const write = (): PrimaryEffect[] => {
      primary.post({ type: 'write', request: 1, write: WRITE });
      return primary.post({ type: 'written' });
    };
    return { ...primary, write, flush: () => primary.post({ type: 'flush', request: 2 }) };
  }

  test('goes to every copy with the write, and the request then waits for all of them', () => {
    const { write, flush, flushed } = committing();
    expect(sent(write(), 'flush')).toMatchObject([{ node: REPLICA }, { node: SELF }]);
    expect([...flushed(SELF), ...flush()]).toEqual([]);
    expect(flushed(REPLICA)).toEqual([ANSWER]);
  });

  test('does not cover a second write, which also ends the pattern', () => {
    const { write, flush, flushed } = committing();
    write();
    expect(sent(write(), 'flush')).toEqual([]);
    expect([SELF, REPLICA].flatMap(flushed)).toEqual([]);
    expect(flush()).toMatchObject([{ message: { type: 'flush' } }, { message: { type: 'flush' } }]);
    expect([SELF, REPLICA].flatMap(flushed)).toEqual([ANSWER]);
    expect(sent(write(), 'flush')).toEqual([]);
  });

  test('needs enough repeats', () => {
    expect(sent(committing(config.earlyFlushAfter - 1).write(), 'flush')).toEqual([]);
  });
});

test('a checkpoint does not begin during a write', () => {
  const { state, post, advance } = openPrimary();
  const { period } = state;
  post({ type: 'write', request: 1, write: WRITE });
  post({ type: 'written' });
  post({ type: 'write', request: 2, write: WRITE });
  advance(config.checkpointMs);
  expect(state.writePeriod).toBe(period);
  expect(post({ type: 'written' }).filter((one) => one.type === 'send' && one.node === REPLICA)).toMatchObject([
    { message: { type: 'write', period } },
    { message: { type: 'flush', period: period + 2 } },
  ]);
});

test('the last writes before a pause get durable checksums, and are confirmed to the copies', () => {
  const { state, flushed, advance, writeAndFlush } = openPrimary();
  const { period } = state;
  state.confirmed = 0;
  writeAndFlush();
  const later = () => {
    [SELF, REPLICA].flatMap(flushed);
    return sent(advance(config.periodMs), 'flush')[0];
  };
  expect([later(), later(), later()]).toMatchObject([
    { message: { period: period + 1, confirmed: period } },
    { message: { period: period + 2, confirmed: period + 1 } },
    undefined,
  ]);
});

test('a resync pauses when it has filled half of the window', () => {
  const { post, connect, advance } = openPrimary();
  post({ type: 'disconnected', node: REPLICA, error: 'reset' });
  advance(100);
  connect(0);
  const differs = (piece: number) =>
    post({ type: 'compared', node: REPLICA, piece, ours: good('a'), theirs: good('') });
  expect(sent(differs(0), 'digest')).toHaveLength(1);
  expect(sent(differs(1), 'digest')).toEqual([]);
});

test('a resync asks for more pieces at once while they are empty', () => {
  const { post, connect, advance } = openPrimary();
  post({ type: 'disconnected', node: REPLICA, error: 'reset' });
  advance(100);
  connect(0);
  const asksAfter = (hash: string, piece: number) =>
    sent(post({ type: 'compared', node: REPLICA, piece, ours: good(hash), theirs: good(hash) }), 'digest').length;
  expect(['', '', 'a', 'a', 'a'].map(asksAfter)).toEqual([2, 2, 0, 0, 1]);
});

test.each([
  { when: 'on a busy machine', isBusy: true, minCopies: 1, inSync: [SELF], rests: true },
  { when: 'on a quiet machine', isBusy: false, minCopies: 1, inSync: [SELF], rests: false },
  { when: 'that writes wait for', isBusy: true, minCopies: 2, inSync: [SELF], rests: false },
  { when: 'of a member', isBusy: true, minCopies: 1, inSync: [SELF, REPLICA], rests: false },
])('a resync $when rests half of the time: $rests', ({ isBusy, minCopies, inSync, rests }) => {
  const { state, post, connect, advance } = openPrimary({ minCopies });
  post({ type: 'disconnected', node: REPLICA, error: 'reset' });
  post({ type: 'record', record: { ...state.record, revision: 2, inSync } });
  post({ type: 'pressure', isBusy });
  advance(100);
  expect(sent(connect(1), 'digest')).toHaveLength(1);
  advance(config.resyncRestMs);
  const compared = post({ type: 'compared', node: REPLICA, piece: 0, ours: good('a'), theirs: good('a') });
  expect(sent(compared, 'digest')).toHaveLength(rests ? 0 : 1);
  if (!rests) return;
  expect(nextTick(state, 100 + config.resyncRestMs)).toBe(2 * config.resyncRestMs);
  expect(sent(advance(config.resyncRestMs - 100), 'digest')).toHaveLength(1);
});

describe('a scrub', () => {
  const compare = (theirs: Digest) => {
    const { state, post } = openPrimary();
    post({ type: 'scrub' });
    const effects = post({ type: 'compared', node: REPLICA, piece: 0, ours: good('a'), theirs });
    const differing = [...(state.links.get(REPLICA)?.differing ?? [])];
    return { period: state.period, differing, pieces: effects.filter(({ type }) => type === 'send-piece') };
  };

  test('repairs a damaged replica with a write of the current period', () => {
    const { period, pieces, differing } = compare({ hash: 'b', isDamaged: true });
    expect(pieces).toEqual([{ type: 'send-piece', node: REPLICA, piece: 0, period }]);
    expect(differing).toEqual([]);
  });

  test('of a part keeps the differences elsewhere, and turns into a whole one if it finds damage', () => {
    const { state, post, flushed } = openPrimary();
    const link = state.links.get(REPLICA);
    (state.marks as Map<number, number>).set(5, 1);
    link?.differing.add(0).add(41);
    expect(sent(post({ type: 'scrub', extents: [5] }), 'digest')).toHaveLength(1);
    expect([...(link?.differing ?? [])]).toEqual([0]);
    for (let piece = 40; piece < 48; piece++) {
      expect(link?.scan?.extents).toEqual([5]);
      post({ type: 'compared', node: REPLICA, piece, ours: good('a'), theirs: { hash: 'a', isDamaged: piece === 41 } });
      flushed(REPLICA);
    }
    post({ type: 'scrub', extents: [5] });
    expect([link?.scan?.extents, [...state.suspects]]).toEqual([[0, 5], [REPLICA]]);
  });

  test('only reports a difference if no checksum tells which copy is good', () => {
    expect(compare(good('b'))).toMatchObject({ pieces: [], differing: [0] });
  });
});

describe('times', () => {
  test("has each copy's round trip and the application's wait, for a minute at most", () => {
    const { state, flushed, advance, writeAndFlush } = openPrimary();
    writeAndFlush();
    advance(2);
    flushed(SELF);
    advance(38);
    flushed(REPLICA);
    expect(timesOf(state, 59_999)).toMatchObject({
      windowMs: 59_999,
      waits: { count: 1, ms: 40 },
      copies: [
        { node: SELF, roundTrips: { ms: 2, bytes: 4 } },
        { node: REPLICA, roundTrips: { ms: 40, bytes: 4 } },
      ],
    });
    expect(timesOf(state, 60_000)).toMatchObject({ windowMs: 30_000, waits: { count: 0, ms: 0 } });
  });

  test('counts a flush that a copy never answered', () => {
    const { state, post, advance, writeAndFlush } = openPrimary();
    writeAndFlush();
    advance(900);
    post({ type: 'disconnected', node: REPLICA, error: 'it closed the connection' });
    expect(timesOf(state, 900).copies[1]).toMatchObject({ node: REPLICA, roundTrips: { ms: 900 } });
  });
});
