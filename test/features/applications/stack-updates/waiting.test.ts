import { expect, test, vi } from 'vitest';
import { tableOf } from '#core/state/descriptors.ts';
import { replicatedVolumes } from '#core/state/replicated-volumes.ts';
import { activeUpdates } from '#features/applications/stack-updates/model.ts';
import { takeTurn } from '#features/applications/stack-updates/service/turns.ts';
import { whyWaiting } from '#features/applications/stack-updates/service/waiting.ts';
import type { ApiContext } from '#services/api/context.ts';
import { shop } from './shop.ts';

const waits = vi.hoisted(() => ({ onWait: () => {} }));
vi.mock('node:timers/promises', () => ({ setTimeout: async () => waits.onWait() }));

function master() {
  const s = shop(undefined, 14);
  const time = { now: 0 };
  const peer = { state: () => s.state, clusterView: () => ({ ...s.view(), isAlive: () => true }) };
  const api = { driver: { peer }, clock: { mono: () => time.now, wall: () => time.now } } as unknown as ApiContext;
  return { ...s, api, time };
}

test('an update waits until a replica that has failed over has its replicated volume', () => {
  const m = master();
  m.report('db', { state: 'preparing' });
  expect(whyWaiting(m.api, 'shop')).toBeUndefined();
  tableOf(m.state, replicatedVolumes.prefix).set('db.0', { term: 2, active: { chosen: '' } });
  expect(whyWaiting(m.api, 'shop')).toBe('db is starting on its replicated volume');
  // The new version may be what repairs a replica that is not healthy, or cannot start.
  for (const fields of [{ health: 'starting' }, { state: 'preparing', error: 'no such image' }]) {
    m.report('db', fields);
    expect(whyWaiting(m.api, 'shop')).toBeUndefined();
  }
});

test('four stacks restart at a time, and one that stays down holds the others up for a minute', async () => {
  const m = master();
  const updates = tableOf(m.state, activeUpdates.prefix);
  waits.onWait = () => {
    m.time.now += 1000;
    if (m.time.now === 5000) updates.set('a', { state: 'monitoring' });
  };
  const begunAt: number[] = [];
  for (const stack of 'abcdef') {
    updates.set(stack, { state: 'starting' });
    await takeTurn(m.api, stack, new AbortController().signal);
    begunAt.push(m.time.now);
  }
  expect(begunAt).toEqual([0, 0, 0, 0, 5000, 60_000]);
});
