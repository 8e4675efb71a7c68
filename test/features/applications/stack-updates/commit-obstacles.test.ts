import { expect, test, vi } from 'vitest';
import { replacements } from '#core/state/replacements.ts';
import { carryOut } from '#features/applications/stack-updates/service/runner.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { ApiContext } from '#services/api/context.ts';
import { editedShop, some, withApp } from './edited-shop.ts';
import { pin, TIMING } from './shop.ts';

// The master's steps for an update from git, on the real records. Each fault is injected where the master asks a machine.

vi.mock('node:timers/promises', () => ({ setTimeout: async () => {} }));
// No container exists that could stop.
vi.mock('#services/api/stop-task.ts', () => ({ untilGone: async () => {} }));

const COMMIT = { id: 'c'.repeat(40), subject: 'Update' };
type Fault = 'pull' | 'bring' | 'backUpAhead' | 'saveLastWrites';
const faults = vi.hoisted(() => new Map<string, Error>());
const step = vi.hoisted(() => (name: string) => async () => {
  if (faults.has(name)) throw faults.get(name);
  return [];
});
vi.mock('#services/api/last-writes.ts', () => ({ saveLastWrites: step('saveLastWrites') }));

function master(version = 14) {
  faults.clear();
  const s = editedShop(undefined, version);
  s.backUp();
  const seen = { stops: 0, isPulled: false, before: (_name: string) => {} };
  const answer = (result: object) => ({ ok: true, index: s.state.applied, copies: 1, result });
  const api = {
    self: 'n1',
    driver: {
      peer: {
        ...{ self: 'n1', leader: () => 'n1', state: () => s.state, facts: () => new Map(), members: () => new Map() },
        clusterView: () => ({ facts: new Map(), isAlive: () => true }),
      },
      propose: async (command: { name: string }) => {
        seen.before(command.name);
        const wasRunning = s.task('db').desired === 'running';
        const result = s.run(command);
        if (wasRunning && s.task('db').desired === 'stopped') seen.stops++;
        if (command.name === 'replacement.end') s.tick();
        return answer(result);
      },
      readCurrent: async () => answer({ ok: true }),
    },
    clock: { mono: s.now, wall: s.now },
    random: { bytes: (length: number) => Buffer.alloc(length, s.state.applied) },
    log: { warn: () => {} },
    images: { resolve: async (spec: { name: string }) => (seen.isPulled ? { ...spec, imagePins: [pin(2)] } : spec) },
    data: { backUpAhead: step('backUpAhead') },
  } as unknown as ApiContext;
  const images = { pull: () => step('pull')().then(() => (seen.isPulled = true)), bring: step('bring') } as never;
  async function update(from: object = { commit: COMMIT }) {
    s.accept('stack-update.edit', { deployment: s.deployment(withApp({ image: 'app:2' })), request: TIMING, ...from });
    const { signal } = new AbortController();
    await carryOut({
      api,
      images,
      checkVolumes: async () => undefined,
      changedFiles: vi.fn(),
      tryUpdate: vi.fn(),
      now: vi.fn(),
      stack: 'shop',
      update: some(s.active()),
      signal,
    });
    const { state, isAfterError } = s.latest();
    return isAfterError ? 'postponed' : state;
  }
  return { ...s, seen, update, fail: (where: Fault, error: Error) => faults.set(where, error) };
}

const DOWN = new TaskOrgError('image_missing', 'cannot pull app:2', { hint: 'check the network' });
const FULL = new TaskOrgError('disk_full', 'the disk is full');

test.each<[Fault, TaskOrgError, string]>([
  ['pull', DOWN, 'cannot pull app:2; check the network'],
  ['bring', FULL, 'the disk is full'],
])('a failed %s postpones a commit without downtime', async (where, error, reason) => {
  const m = master();
  m.fail(where, error);
  expect([await m.update(), m.latest().reason, m.seen.stops]).toEqual(['postponed', reason, 0]);
  faults.clear();
  expect([await m.update(), m.seen.stops]).toEqual(['starting', 1]);
});

test.each([
  ['an edit by a person', {}, DOWN],
  ['a commit with a malformed image', { commit: COMMIT }, new TaskOrgError('invalid_input', 'no reference')],
])('a failed pull skips %s', async (_, from, error) => {
  const m = master();
  m.fail('pull', error);
  expect(await m.update(from)).toBe('skipped');
});

test('a full disk stops the stack once, however often the commit is tried', async () => {
  const m = master();
  for (const where of ['backUpAhead', 'saveLastWrites'] as const) m.fail(where, FULL);
  expect([await m.update(), await m.update(), await m.update(), m.seen.stops]).toEqual([
    ...Array(3).fill('postponed'),
    1,
  ]);
  faults.clear();
  m.fail('backUpAhead', new TaskOrgError('refused', 'the hook has failed'));
  expect(await m.update()).toBe('starting');
});

test('a failure that only a stop reveals ends the update after three stops', async () => {
  const m = master();
  m.fail('saveLastWrites', FULL);
  expect([await m.update(), m.seen.stops]).toEqual(['skipped', 3]);
});

test('an update that loses the race for its turn waits without a stop, however often that happens', async () => {
  const m = master();
  const id = (race: number) => String(race).repeat(32);
  let races = 0;
  m.seen.before = (name) => {
    if (name === 'replacement.end' && replacements.get(m.state, id(races)))
      m.accept('replacement.end', { id: id(races) });
    if (name !== 'replacement.begin' || ++races > 5) return;
    m.accept('replacement.begin', {
      id: id(races),
      what: 'restore',
      kind: 'restore',
      tasks: [m.task('db').id],
      keepStopped: [],
    });
  };
  expect([await m.update(), races, m.seen.stops]).toEqual(['starting', 6, 1]);
});
