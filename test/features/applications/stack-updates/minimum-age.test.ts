import { expect, test, vi } from 'vitest';
import { imageSightings } from '#features/applications/images/core.ts';
import { viewUpdate } from '#features/applications/stack-updates/service/routes.ts';
import { normalizeImage } from '#model/image-reference.ts';
import { master } from './master.ts';
import { fingerprint, pin } from './shop.ts';

vi.mock('node:timers/promises', () => ({ setTimeout: async () => {} }));
vi.mock('#services/api/stop-task.ts', () => ({ untilGone: async () => {} }));
vi.mock('#services/api/last-writes.ts', () => ({ saveLastWrites: async () => [] }));

const DAY = 86_400_000;
const reference = normalizeImage('app:1');

function shop(version?: number) {
  const m = master(undefined, version);
  const start = m.now();
  return {
    ...m,
    summary: () => viewUpdate('shop', m.latest(), true).summary,
    /** Runs the schedule on that day. Returns the day until which each service waits, or else the update's state. */
    async night(day: number, pushed: Record<string, number> = {}) {
      m.advanceClock(start + day * DAY - m.now());
      for (const [name, version] of Object.entries(pushed)) m.world.registry.set(`${name}:1`, version);
      m.fire({ minAgeMs: 3 * DAY });
      const state = await m.outcome();
      return m.latest().waiting?.services.map(({ service, until }) => `${service} ${(until - start) / DAY}`) ?? state;
    },
    check: (same: number[], different = [1]) =>
      m.accept('image.checked', {
        reference,
        outcome: {
          digest: `sha256:${'a'.repeat(64)}`,
          same: same.map(fingerprint),
          different: different.map(fingerprint),
        },
      }),
  };
}

test('a schedule takes a version three days after it first saw it, and holds the pins until then', async () => {
  const m = shop();
  expect([await m.night(0, { app: 2 }), await m.night(2)]).toEqual([['app 3'], ['app 3']]);
  expect([m.latest().state, m.alerts(), m.world.stops]).toEqual(['unchanged', [], 0]);
  expect(m.pinOf('app')).toMatchObject({ ...pin(1), held: { builtAt: 2 } });
  expect(m.summary()).toMatch(/waits until \S+Z, when the new version of app has the minimum age. To update now/);
  m.expectSnapshot();
  expect([await m.night(3), m.pinOf('app').builtAt]).toEqual(['starting', 2]);
});

test('a manual update does not wait', async () => {
  const m = shop();
  await m.night(0, { app: 2 });
  m.begin();
  expect(await m.outcome()).toBe('starting');
});

test('a tag that moves again begins the wait anew, and the summary says so', async () => {
  const m = shop();
  await m.night(0, { app: 2 });
  const { since } = m.latest().waiting ?? {};
  expect([await m.night(2, { app: 3 }), await m.night(4, { app: 2 })]).toEqual([['app 5'], ['app 7']]);
  expect([m.latest().waiting?.since, m.summary()]).toEqual([since, expect.stringContaining('It has waited since')]);
});

test('a version does not age while it is withdrawn', async () => {
  const m = shop();
  await m.night(0, { app: 2 });
  expect([await m.night(1, { app: 1 }), await m.night(9, { app: 2 })]).toEqual(['unchanged', ['app 12']]);
});

test('a version that is old enough waits for a younger one of another service', async () => {
  const m = shop();
  await m.night(0, { app: 2 });
  expect([await m.night(3, { db: 3 }), m.pinOf('app').builtAt, await m.night(6)]).toEqual([['db 6'], 1, 'starting']);
});

test('after a wrong clock, only the time since then counts', async () => {
  const m = shop();
  await m.night(0, { app: 2 });
  m.world.credibleAgeMs = DAY;
  expect(await m.night(400)).toEqual(['app 402']);
});

test('a check for newer images counts as the first sighting, also if it sees more platforms', async () => {
  const m = shop();
  m.check([2, 7]);
  expect(await m.night(1, { app: 2 })).toEqual(['app 3']);
  m.check([2, 7]);
  expect(await m.night(3)).toBe('starting');
});

test('the pins are held even if the update is cancelled during the pull', async () => {
  const m = shop();
  m.world.onPull = () => m.latest().reason.includes('app') && m.step({ action: 'end', state: 'skipped', reason: '' });
  expect([await m.night(0, { app: 2 }), m.pinOf('app').held?.builtAt]).toEqual(['skipped', 2]);
});

test('a sighting is kept only for the images of existing tasks, and not before all machines are upgraded', () => {
  const [m, old] = [shop(), shop(13)];
  for (const one of [m, old]) one.check([2]);
  expect([m, old].map(({ state }) => imageSightings.all(state).size)).toEqual([1, 0]);
  m.down();
  m.check([3]);
  expect(imageSightings.all(m.state).size).toBe(0);
});
