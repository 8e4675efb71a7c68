import { expect, test, vi } from 'vitest';
import { eventsOf } from '#core/state/stack-events.ts';
import { adviseAfter } from '#features/applications/stack-updates/core/text.ts';
import { newestBackup } from '#model/backups.ts';
import { withApp } from './edited-shop.ts';
import { master } from './master.ts';

// A stack with a database gets new files in a read-only bind of its application.

vi.mock('node:timers/promises', () => ({ setTimeout: async () => {} }));
vi.mock('#services/api/stop-task.ts', () => ({ untilGone: async () => {} }));
vi.mock('#services/api/last-writes.ts', () => ({ saveLastWrites: async () => [] }));

const seed = (version: number) => `files-${'a'.repeat(12)}-${'b'.repeat(8)}-${String(version).repeat(32)}`;
const withFiles = (version: number, fields: object = {}) =>
  withApp({
    volumes: [{ name: 'shop_www', path: '/www', readOnly: true, subPath: 'content', seed: seed(version) }],
    ...fields,
  });

interface Case {
  /** The changed file. Without it, the seeds have no manifests. */
  readonly path?: string;
  readonly mode?: number;
  /** Fields of the application before and after the edit, and those that the edit changes. */
  readonly always?: object;
  readonly edited?: object;
  readonly version?: number;
}

async function edit({ path, mode = 0o644, always, edited, version = 15 }: Case) {
  const m = master(withFiles(1, always), version);
  m.world.changedFiles = path === undefined ? undefined : [{ path, mode }];
  expect(m.edit(withFiles(2, { ...always, ...edited }))).toEqual({ ok: true });
  await m.work();
  return m;
}

test.each<[string, Case]>([
  ['a page', { path: 'index.html', always: { args: ['httpd', '-h', '/www'] } }],
  ['a configuration file', { path: 'conf/app.yaml' }],
  ["a web server's script for the browser", { path: 'app.js', always: { image: 'nginx:1' } }],
])('%s is delivered without a stop, and no client is shut out', async (_, one) => {
  const m = await edit(one);
  expect([m.latest().state, m.world.stops, m.isClosed()]).toEqual(['starting', 0, false]);
  expect([m.until(), m.task('app').spec.volumes[0]?.seed, m.task('db').specVersion]).toEqual(['completed', seed(2), 1]);
});

test.each<[string, Case]>([
  ['a script', { path: 'index.php' }],
  ['an executable file', { path: 'start', mode: 0o755 }],
  ['a file that the command names', { path: 'start', always: { args: ['sh', '-c', 'cd /www; sh start'] } }],
  ['a migration', { path: 'migrations/2.xml' }],
  ['files that cannot be compared', {}],
  ['a page and a variable', { path: 'index.html', edited: { env: { A: '2' } } }],
  ['a page and an image', { path: 'index.html', edited: { image: 'app:2' } }],
  ['a page before all machines are upgraded', { path: 'index.html', version: 14 }],
])('the stack is stopped and closed for %s', async (_, one) => {
  const m = await edit(one);
  expect([m.latest().state, m.world.stops, m.isClosed()]).toEqual(['starting', 1, true]);
});

test('a file that breaks the application is taken back, and the data stays', async () => {
  const m = await edit({ path: 'app.conf' });
  const before = m.data();
  m.sick.add('app');
  expect(m.until('reverting')).toBe('reverting');
  m.sick.clear();
  expect([m.until(), m.task('app').spec.volumes[0]?.seed]).toEqual(['rolled-back', seed(1)]);
  expect([m.latest().rollback?.withData, m.data()]).toEqual([false, before]);
  expect(adviseAfter('shop', m.latest())).toContain('task-org history shop');
  m.expectSnapshot();
});

function editedConfiguration() {
  const m = master(withFiles(1), 15);
  m.world.changedFiles = [{ path: 'app.conf', mode: 0o644 }];
  expect(m.edit(withFiles(2))).toEqual({ ok: true });
  return m;
}

test('the running stack is backed up before it gets the files, and its history keeps that backup', async () => {
  const m = editedConfiguration();
  const newest = () => [...m.state.dataSets.values()].map((set) => newestBackup(set)?.root);
  const routine = newest();
  await m.work();
  expect(newest()).not.toEqual(routine);
  const point = eventsOf(m.state, 'shop').at(-1);
  expect([point?.kind, point?.data.map(({ root }) => root), m.world.stops]).toEqual(['update', newest(), 0]);
});

test('a backup that fails does not hold the files back, since they may be the repair', async () => {
  const m = editedConfiguration();
  m.world.backUpNow = () => Promise.reject(new Error('the hook failed'));
  await m.work();
  expect([m.until(), m.world.stops]).toEqual(['completed', 0]);
});

test('a rollback does not take back what clients have written meanwhile', async () => {
  const m = await edit({ path: 'index.html' });
  m.until();
  expect(m.rollBack(true)).toMatchObject({ ok: false, reason: expect.stringContaining('clients went on writing') });
  expect([m.rollBack(false), m.until()]).toEqual([{ ok: true }, 'rolled-back']);
});
