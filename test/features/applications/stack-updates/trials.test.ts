import { afterEach, beforeEach, describe, expect, test, vi } from 'vitest';
import { updateOperations } from '#features/applications/stack-updates/core/operations.ts';
import { stackVersion } from '#features/applications/stack-updates/core/plan.ts';
import { endedUpdates, stackUpdates } from '#features/applications/stack-updates/model.ts';
import { viewUpdate } from '#features/applications/stack-updates/service/routes.ts';
import type { TryUpdate } from '#features/applications/stack-updates/service.ts';
import { TaskOrgError } from '#model/errors.ts';
import { assign } from '#test/core/state/fixtures.ts';
import { SERVICES, some } from './edited-shop.ts';
import { FAILED, master, NOT_TRIED, PASSED } from './master.ts';
import { APP, DB, fingerprint, pin, TIMING } from './shop.ts';

const pauses = vi.hoisted(() => ({ onPause: (_ms: number) => {} }));
vi.mock('node:timers/promises', () => ({ setTimeout: async (ms: number) => pauses.onPause(ms) }));
vi.mock('#services/api/stop-task.ts', () => ({ untilGone: async () => {} }));
vi.mock('#services/api/last-writes.ts', () => ({ saveLastWrites: async () => [] }));

beforeEach(() => void vi.useFakeTimers({ toFake: ['setInterval', 'clearInterval'] }));
afterEach(() => void vi.useRealTimers());

const [MINUTE, HOUR] = [60_000, 3_600_000];
const TRY = { try: true };

/** The registry has version 2 of `app`. */
function shop() {
  const m = master();
  m.world.registry.set('app:1', 2);
  pauses.onPause = m.advanceClock;
  return {
    ...m,
    summary: () => viewUpdate('shop', m.latest(), true).summary,
    failed: () => stackUpdates.get(m.state, 'shop')?.failed ?? [],
  };
}
type Shop = ReturnType<typeof shop>;

/** A trial during which `event` happens, and which ends only if it is aborted. */
const interruptedBy =
  (event: () => void): TryUpdate =>
  async ({ signal }) => {
    event();
    await vi.advanceTimersByTimeAsync(1000);
    expect(signal.aborted).toBe(true);
    return FAILED;
  };

/** A restore that keeps the update out until the second pause. */
function obstruct(m: Shop): void {
  const id = 'b'.repeat(32);
  m.accept('replacement.begin', { id, what: 'restore', kind: 'restore', tasks: [m.task('db').id], keepStopped: [] });
  let count = 0;
  pauses.onPause = () => ++count === 2 && m.accept('replacement.end', { id });
}

describe('a trial that passes', () => {
  test('gets the whole stack with the new pins before anything is stopped, and sets the expectation', async () => {
    const m = shop();
    m.tryUpdate.mockImplementation(async ({ specs, onProgress }) => {
      onProgress('starting db');
      await vi.advanceTimersByTimeAsync(1000);
      const seen = [m.summary(), m.world.stops, m.isClosed(), updateOperations(m.state)[0]?.hasBegun];
      return {
        ...PASSED,
        notes: [JSON.stringify([specs.map(({ imagePins }) => imagePins?.[0]?.builtAt).sort(), ...seen])],
      };
    });
    const summaries: string[] = [];
    m.world.onReport = () => summaries.push(m.summary());
    m.begin(TRY);
    expect(await m.outcome()).toBe('starting');
    expect(JSON.parse(some(viewUpdate('shop', m.latest(), true).trial?.notes[0]))).toEqual([
      [1, 2],
      'stack shop: trying the new version on a test stack: starting db',
      ...[0, false, false],
    ]);
    for (const phase of ['stopping it', 'closed to clients'])
      expect(summaries.find((one) => one.includes(phase))).toContain('about 12s of downtime');
    expect([m.until(), m.pinOf('app').builtAt]).toEqual(['completed', 2]);
    m.expectSnapshot();
  });

  test('gives the real stack twice its time to become healthy', async () => {
    const m = shop();
    m.tryUpdate.mockResolvedValue({ ...PASSED, startMs: 50_000 });
    m.begin(TRY);
    await m.work();
    m.loseReportsOf('app');
    m.until('reverting');
    expect(m.latest().reason).toMatch(/after 100 s$/);
  });

  test('does not use up the wait for another operation, and is not repeated after it', async () => {
    const m = shop();
    m.tryUpdate.mockImplementation(async () => {
      m.advanceClock(HOUR);
      obstruct(m);
      return PASSED;
    });
    m.begin(TRY);
    expect([await m.outcome(), m.tryUpdate.mock.calls.length]).toEqual(['starting', 1]);
  });

  test('is not repeated by the next master, nor in another attempt', async () => {
    const m = shop();
    m.tryUpdate.mockImplementation(async () => {
      m.advanceClock(HOUR);
      return PASSED;
    });
    m.world.onReport = () => {
      if (m.latest().trial) m.world.leader = 'n2';
    };
    m.begin(TRY);
    expect([await m.outcome(), m.world.stops]).toEqual(['preparing', 0]);
    [m.world.leader, m.world.onReport] = ['n1', () => {}];
    obstruct(m);
    expect(await m.outcome()).toBe('starting');
    m.loseMachineOf('db');
    m.until('preparing');
    expect([await m.outcome(), m.latest().attempt, m.tryUpdate.mock.calls.length]).toEqual(['starting', 2, 1]);
  });

  test('does not count for a version that arrives while the update waits', async () => {
    const m = shop();
    m.tryUpdate.mockResolvedValue(FAILED);
    m.tryUpdate.mockImplementationOnce(async () => {
      m.world.registry.set('app:1', 3);
      obstruct(m);
      return PASSED;
    });
    m.begin(TRY);
    expect([await m.outcome(), m.failed(), m.pinOf('app').builtAt]).toEqual(['skipped', [[fingerprint(3)]], 1]);
  });
});

describe('a trial that fails', () => {
  test('leaves the stack on its held pins, alerts, and is repeated only with --retry', async () => {
    const m = shop();
    m.tryUpdate.mockResolvedValue(FAILED);
    m.fire(TRY);
    expect([await m.outcome(), m.world.stops, m.task('app').specVersion]).toEqual(['skipped', 0, 1]);
    expect(m.pinOf('app')).toMatchObject({ ...pin(1), held: { builtAt: 2 } });
    const message = expect.stringMatching(/failed its trial on a test stack: task-org try shop --logs/);
    expect(JSON.stringify(m.alerts())).not.toContain('is unhealthy');
    expect(m.alerts()).toMatchObject([{ type: 'update.failed', message }]);
    m.fire(TRY);
    expect([await m.outcome(), m.tryUpdate.mock.calls.length]).toEqual(['unchanged', 1]);
    m.tryUpdate.mockResolvedValue(PASSED);
    m.begin({ ...TRY, retry: true });
    expect([await m.outcome(), m.until(), m.failed()]).toEqual(['starting', 'completed', []]);
  });

  test.each([
    ['app', [fingerprint(2)]],
    ['cache', [fingerprint(2), fingerprint(3)]],
  ])('at %s counts against its own new image, or else against all', async (service, suspects) => {
    const m = shop();
    m.world.registry.set('db:1', 3);
    m.tryUpdate.mockResolvedValue({ ...FAILED, service });
    m.begin(TRY);
    await m.work();
    expect(m.failed().map((group) => group.toSorted())).toEqual([suspects]);
  });

  test('stays in the history when the next update is skipped too', async () => {
    const m = shop();
    m.world.registry.set('db:1', 3);
    m.tryUpdate.mockResolvedValue(FAILED);
    for (let night = 0; night < 3; night++) {
      m.fire(TRY);
      await m.work();
    }
    expect(endedUpdates(m.state, 'shop').map(({ trial }) => trial?.outcome)).toEqual(['failed', undefined]);
  });
});

describe('a trial that cannot run', () => {
  test.each<[string, TryUpdate]>([
    ['says so', async () => NOT_TRIED],
    ['throws', () => Promise.reject(new TaskOrgError('refused', NOT_TRIED.reason))],
  ])('and %s neither deploys nor counts against the version', async (_, trial) => {
    const m = shop();
    m.tryUpdate.mockImplementation(trial);
    m.begin(TRY);
    expect([await m.outcome(), m.latest().trial?.outcome, m.failed(), m.world.stops]).toEqual([
      ...['skipped', 'not-tried'],
      ...[[], 0],
    ]);
    expect(m.summary()).toMatch(/could not be tried: no machine has room. To update without a trial, leave out --try$/);
  });

  test('for now is repeated by a schedule until its window ends', async () => {
    const m = shop();
    m.tryUpdate.mockResolvedValue({ ...NOT_TRIED, isTransient: true });
    m.fire({ ...TRY, windowMs: 5 * MINUTE });
    expect([await m.outcome(), m.tryUpdate.mock.calls.length, m.alerts().length]).toEqual(['skipped', 3, 1]);
  });
});

describe('a trial is aborted', () => {
  test.each<[string, (m: Shop) => void, string]>([
    ['a cancellation', (m) => m.step({ action: 'end', state: 'skipped', reason: 'it was cancelled' }), 'skipped'],
    ['down', (m) => m.down(), 'skipped'],
    ['a change of master', (m) => (m.world.leader = 'n2'), 'preparing'],
  ])('by %s, and has no result', async (_, event, state) => {
    const m = shop();
    m.tryUpdate.mockImplementation(interruptedBy(() => event(m)));
    m.begin(TRY);
    expect([await m.outcome(), m.latest().trial, m.failed()]).toEqual([state, undefined, []]);
    expect(m.tryUpdate.mock.settledResults).toMatchObject([{ type: 'fulfilled' }]);
  });

  test('by a deployment, and begins again with the new files', async () => {
    const m = shop();
    m.tryUpdate.mockImplementationOnce(interruptedBy(() => m.up({ ...SERVICES, cache: {} })));
    m.begin(TRY);
    expect([await m.outcome(), m.tryUpdate.mock.calls.map(([{ specs }]) => specs.length)]).toEqual([
      'starting',
      [2, 3],
    ]);
  });

  test("at the end of a schedule's window", async () => {
    const m = shop();
    m.tryUpdate.mockImplementation(interruptedBy(() => m.advanceClock(2 * HOUR)));
    m.fire(TRY);
    expect([await m.outcome(), m.failed(), m.world.stops]).toEqual(['skipped', [], 0]);
    expect(m.summary()).toContain('could not be tried: its window ended');
  });
});

test("a scheduled stack does not wait for another stack's trial", async () => {
  const m = shop();
  m.up({ blog: {} }, 'blog');
  m.must(assign(m.task('blog').id, 0, 1, 'n1'));
  m.tryUpdate.mockImplementation(async () => {
    m.fire({}, 'blog');
    await m.work('blog');
    return FAILED;
  });
  m.fire(TRY);
  await m.work();
  expect(endedUpdates(m.state, 'blog')).toMatchObject([{ state: 'unchanged' }]);
});

describe('an edit', () => {
  const edit = (m: Pick<Shop, 'accept' | 'deployment'>, services: Record<string, object>): void =>
    m.accept('stack-update.edit', { deployment: m.deployment(services), request: { ...TIMING, ...TRY } });

  test('is tried with its added and changed services, and without the removed ones', async () => {
    const m = master({ ...SERVICES, old: {} });
    m.tryUpdate.mockResolvedValue(FAILED);
    const before = m.specs();
    edit(m, { db: DB, app: { ...APP, image: 'app:2' }, added: {} });
    expect([await m.outcome(), m.specs(), m.leftovers()]).toEqual(['skipped', before, []]);
    const tried = some(m.tryUpdate.mock.lastCall)[0].specs.map(({ name, imagePins }) => [
      name,
      imagePins?.[0]?.builtAt,
    ]);
    expect(Object.fromEntries(tried)).toEqual({ db: 1, app: 2, added: 1 });
  });

  test('needs no trial if the stack is new, or if no container changes', async () => {
    const m = master({});
    edit(m, { app: {} });
    expect([await m.outcome(), m.until()]).toEqual(['starting', 'completed']);
    edit(m, { app: {} });
    expect([m.active(), m.tryUpdate.mock.calls]).toEqual([undefined, []]);
  });
});

test('the records refuse a version that has not passed its trial', () => {
  const m = shop();
  m.begin(TRY);
  const step = { basis: stackVersion(m.state, 'shop'), images: [], isRolling: true, tasks: [], healthy: [], ended: [] };
  expect(m.step({ action: 'apply', ...step })).toMatchObject({ ok: false, reason: expect.stringContaining('trial') });
});
