import { describe, expect, test } from 'vitest';
import { createLeaseGranter } from '#core/lease/granter.ts';
import { createLeaseHolder } from '#core/lease/holder.ts';
import { shortLeaseMsOf } from '#core/lease/keys.ts';
import { withUnlimitedLeases } from '#core/lease/unlimited.ts';
import { DEFAULT_LEASE_CONFIG as CONFIG, type LeaseConfig } from '#core/lease/types.ts';
import { shortLeaseFor } from '#core/state/short-lease.ts';
import { clusterId, durationMs, term } from '#model/ids.ts';
import type { SlotRecord } from '#model/records.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { A, B, clusterState, key, ms, on, spec, task } from './fixtures.ts';

const REPLICATED = { onPartition: 'stop', replication: { copies: 2, minCopies: 1 } } as const;
const SHORT = { ...key(5), leaseMs: 2000 };
const ACK = { type: 'lease-ack', seq: 0, acked: [], refused: [], short: [SHORT] } as const;

/** Its spec no longer has replication, which changes nothing for the generation. */
function stateWithShortLease(peers = [A, B]) {
  const record = task('t', spec({ onPartition: 'stop' }), [{ g: 5, state: on(A) }]);
  return clusterState([{ ...record, slots: record.slots.map((slot) => ({ ...slot, shortLeaseMs: 2000 })) }], peers);
}

describe('who gets a short lease', () => {
  function leaseOf(patch: Partial<TaskSpec>, before: Partial<SlotRecord> = {}, leaseMs?: number) {
    const owner = task('owner', spec({ ...REPLICATED, name: 'owner' }), []);
    const record = task('t', spec(patch), [{ g: 1, state: on(A) }]);
    const state = clusterState([owner, record]);
    state.taskNames.set('owner', owner.id);
    const lease = leaseMs === undefined ? {} : { lease: { leaseMs, clockRateError: 0.01 } };
    state.cluster = { clusterId: clusterId('c'), epoch: 0, epochId: 'e', name: 'c', ...lease };
    return shortLeaseFor(state, record, { ...(record.slots[0] as SlotRecord), ...before }).shortLeaseMs;
  }

  test('a replicated task and the members of its group', () => {
    expect([leaseOf(REPLICATED), leaseOf({ group: 'owner' })]).toEqual([2000, 2000]);
  });

  test('no plain task, none that waits for its machine, and none where the user has set the length', () => {
    expect(leaseOf({ onPartition: 'stop' }, { shortLeaseMs: 2000 })).toBeUndefined();
    expect(leaseOf({ ...REPLICATED, onNodeLoss: 'wait' })).toBeUndefined();
    expect(leaseOf(REPLICATED, {}, 10_000)).toBeUndefined();
  });

  test('a floating address stays with short leases, since only those wait for the one before', () => {
    expect(leaseOf({ address: '10.0.0.9' }, { shortLeaseMs: 2000 })).toBe(2000);
  });

  test.each([
    [10, { ...REPLICATED }, { shortLeaseMs: 2000 }],
    [11, { ...REPLICATED }, { shortLeaseMs: 2000, addressExtensionMs: 1300 }],
    [10, { managed: true }, {}],
    [11, { managed: true }, { shortLeaseMs: 2000, addressExtensionMs: 1300 }],
    [11, {}, {}],
  ] as const)('at records version %i, a task with an address and %j gets %j', (version, patch, expected) => {
    const record = task('t', spec({ ...patch, address: '10.0.0.9' }), [{ g: 1, state: on(A) }]);
    const state = clusterState([record]);
    state.cluster = { clusterId: clusterId('c'), epoch: 0, epochId: 'e', name: 'c', version };
    expect(shortLeaseFor(state, record, record.slots[0] as SlotRecord)).toEqual(expected);
  });
});

describe('the master', () => {
  function granterSince(earlierUntil: number, own: LeaseConfig = CONFIG) {
    const state = stateWithShortLease();
    const deps = { leading: () => term(1), pendingAssign: () => false };
    const granter = createLeaseGranter(own, { ...deps, shortLeaseMs: (one) => shortLeaseMsOf(state, one) });
    granter.agree(CONFIG);
    granter.becameMaster(term(1), ms(earlierUntil), ms(10_000));
    return { granter, state };
  }

  test.each([1000, 4000, 9000])('names the length, and waits for it although its own setting is %i ms', (own) => {
    const { granter, state } = granterSince(0, { ...CONFIG, leaseMs: durationMs(own) });
    granter.onRenew(A, { type: 'lease-renew', seq: 0, leases: [key(5)], released: [] }, ms(10_000));
    expect(granter.onReadReady(1, true, ms(10_001), state)).toEqual([{ type: 'send', to: A, message: ACK }]);
    granter.close(key(5), A, ms(10_100));
    expect(granter.mayGrantAt(key(5))).toBe(12_020);
  });

  test('inherits the short wait only for the generation that the records name', () => {
    const waits = [4, 5].map((g) => {
      const { granter } = granterSince(9000);
      granter.close(key(g), A, ms(10_000));
      return granter.mayGrantAt(key(g));
    });
    expect(waits).toEqual([13_050, 11_030]);
  });
});

describe('the holder', () => {
  function holding(own: LeaseConfig = CONFIG) {
    const holder = createLeaseHolder(own, { firstSeq: 0 });
    holder.agree(CONFIG);
    holder.master(B, ms(0));
    holder.desired([key(5)], ms(0));
    return holder;
  }

  test('takes the length from the answer, renews twice as often, and does not wait for a heartbeat', () => {
    const holder = holding();
    expect(holder.onAck(B, ACK, ms(50))).toMatchObject([{ deadline: 1980, stopAllowanceMs: 300 }]);
    expect(holder.tick(ms(400))).toEqual([
      { type: 'send', to: B, message: { type: 'lease-renew', seq: 1, leases: [key(5)], released: [] } },
    ]);
    expect(holder.nextWake()).toBe(600);
    expect(holder.tick(ms(1679))).toMatchObject([{ type: 'send' }]);
    expect(holder.tick(ms(1680))).toMatchObject([{ reason: 'expired' }]);
  });

  test.each([
    [{ leaseMs: 9000, stopAllowanceMs: 2000 }, 1980, 600],
    [{ leaseMs: 1000, stopAllowanceMs: 100 }, 990, 100],
  ])('with the settings %j counts on no more than the master waits', (own, deadline, stopAllowanceMs) => {
    const holder = holding({ ...CONFIG, ...own } as LeaseConfig);
    expect(holder.onAck(B, ACK, ms(50))).toMatchObject([{ deadline, stopAllowanceMs }]);
  });

  test('adopts a deadline with its allowance', () => {
    const holder = createLeaseHolder(CONFIG, { firstSeq: 0 });
    expect(holder.adopt(key(5), ms(900), ms(0), 2000)).toMatchObject([{ deadline: 900, stopAllowanceMs: 300 }]);
    expect(holder.nextWake()).toBe(600);
  });

  test('on a single machine, gets a short deadline when a second one joins', () => {
    const holder = withUnlimitedLeases(holding(), { self: B, config: CONFIG, isOnlyVoter: () => true });
    holder.adopt(key(5), ms(1e14), ms(0));
    expect(holder.recordsChanged(stateWithShortLease(), ms(100))).toMatchObject([
      { deadline: 2080, stopAllowanceMs: 300 },
    ]);
  });
});

test('the refusal of an earlier renewal does not keep a release from being sent', () => {
  const holder = createLeaseHolder(CONFIG, { firstSeq: 0 });
  const refusal = (seq: number) => ({ type: 'lease-ack', seq, acked: [], refused: [key(5)] }) as const;
  holder.master(B, ms(0));
  holder.desired([key(5)], ms(100));
  expect(holder.released(key(5), ms(105))).toEqual([]);
  holder.onAck(B, refusal(0), ms(110));
  expect(holder.tick(ms(120))).toMatchObject([{ message: { seq: 1, released: [key(5)] } }]);
  holder.onAck(B, refusal(1), ms(130));
  expect(holder.tick(ms(5000))).toEqual([]);
});
