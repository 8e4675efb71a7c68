import { setTimeout as delay } from 'node:timers/promises';
import { expect, onTestFinished, test, vi } from 'vitest';
import { importRoutes } from '#features/data/export/import-routes.ts';
import { createLongOperationService } from '#features/monitoring/long-operations/service.ts';
import { startReboot } from '#features/cluster/reboots/core/records.ts';
import { beginUpdate } from '#features/applications/stack-updates/core/commands.ts';
import { metaOf } from '#services/api/context.ts';
import { createApi } from '#services/api/server.ts';
import { assign, desire, submit } from '#test/core/state/fixtures.ts';
import { recordsApi } from '#test/fixtures/records-api.ts';
import { DB, pin, TIMING } from '#test/features/applications/stack-updates/shop.ts';

const user = vi.hoisted(() => ({ role: 'admin' }));
vi.mock('#features/cluster/api-access/service.ts', () => ({ principalOf: () => user }));

/** The stack `shop`, whose database runs on n1. */
async function site(version = 12) {
  user.role = 'admin';
  const { ctx, run, task } = await recordsApi(version);
  run(submit('db', { runtime: 'docker', image: 'db', stack: 'shop', service: 'db', ...DB }));
  run(assign('db', 0, (task('db').slots[0]?.generation.g ?? 0) + 1, 'n1'));
  const app = await createApi(ctx, [createLongOperationService(ctx as never), { routes: importRoutes as never }]);
  onTestFinished(() => app.close());
  const call = async (method: 'GET' | 'POST' | 'PUT' | 'DELETE', path: string, payload?: object) =>
    (await app.inject({ method, url: `/v1${path}`, ...(payload && { payload }) })).json();
  const feature = (name: string, body: object) => run({ type: 'feature', name, body });
  const kind = version >= 12 && { kind: 'restore' };
  return {
    ...{ ctx, run, task, call },
    list: async () => (await call('GET', '/operations')).items,
    restore: (id = 'a'.repeat(32)) => {
      const begun = feature('replacement.begin', {
        id,
        what: 'restore of db.0',
        tasks: ['db'],
        keepStopped: [],
        ...kind,
      });
      return begun.ok ? feature('replacement.stop', { id, tasks: ['db'] }) : begun;
    },
  };
}

test('lists what runs and what waits for it', async () => {
  const { ctx, run, call, list } = await site();
  await call('POST', '/nodes/n1/drain');
  run(beginUpdate.create(metaOf(ctx), { stack: 'shop', request: TIMING }));
  expect(await list()).toMatchObject([
    { id: 'drain:n1', state: 'running', machines: ['n1'], phase: '1 replica is left' },
    { id: 'update:shop', state: 'waiting', waitsFor: 'drain:n1', phase: 'waits for the drain of n1', tasks: ['db'] },
  ]);
  expect((await call('DELETE', '/operations/shop')).error.message).toContain('did you mean update:shop');
  expect(await call('DELETE', '/operations/drain:n1')).toMatchObject({ ifCancelled: expect.stringContaining('again') });
  expect(await list()).toMatchObject([{ id: 'update:shop', state: 'preparing' }]);
});

test('a refusal names the operation, and its cancel starts the tasks again', async () => {
  const { run, task, call, list, restore } = await site();
  restore();
  const line = expect.stringMatching(/the restore of db.0 is under way .* operation cancel restore:aaaaaaaa$/);
  expect([restore('b'.repeat(32)), run(desire('db', 'running'))]).toMatchObject([{ reason: line }, { reason: line }]);
  for (const [method, path] of [
    ['POST', '/tasks/db/move'],
    ['GET', '/nodes/n1/drain'],
    ['POST', '/nodes/n1/drain'],
  ] as const)
    expect(await call(method, path, method === 'POST' ? {} : undefined)).toMatchObject({ error: { message: line } });
  expect(await call('GET', '/nodes/n2/drain')).toEqual({});
  await call('DELETE', '/operations/restore:aaaaaaaa');
  expect([await list(), task('db').desired]).toEqual([[], 'running']);
  expect(await call('DELETE', '/operations/restore:aaaaaaaa')).toMatchObject({ error: { code: 'not_found' } });
});

test('a request waits until a rollout with data has served, and a cancel then pauses it', async () => {
  const { run, task, call, list, restore } = await site();
  run({ type: 'task.update', taskId: task('db').id, spec: { ...task('db').spec, args: ['new'] } });
  const advance = (step: object) =>
    run({ type: 'feature', name: 'rollout.advance', body: { taskId: 'db', revision: 2, step } });
  advance({ action: 'replace', slots: [0] });
  expect(restore()).toMatchObject({ reason: expect.stringContaining('rollout:db') });
  const drainable = call('GET', '/nodes/n1/drain');
  await delay(50);
  advance({ action: 'observe', started: [0], hasServed: true });
  expect(await drainable).toEqual({});
  await call('DELETE', '/operations/rollout:db');
  expect([await list(), restore()]).toMatchObject([[{ id: 'rollout:db', state: 'paused' }], { ok: true }]);
});

test('only an admin cancels what only an admin can begin', async () => {
  const { ctx, run, call, list } = await site();
  run(startReboot.create(metaOf(ctx), { ifRequired: false, timeoutMs: 1000 }));
  user.role = 'operator';
  expect(await call('DELETE', '/operations/reboot:cluster')).toMatchObject({ error: { code: 'forbidden' } });
  user.role = 'admin';
  await call('DELETE', '/operations/reboot:cluster');
  expect(await list()).toEqual([]);
});

test('entries from before records version 12 are applied without the check for conflicts', async () => {
  const { run, list, restore } = await site(11);
  restore();
  expect(await list()).toMatchObject([{ kind: 'restore' }]);
  expect([restore('b'.repeat(32)), run(desire('db', 'running'))]).toEqual([{ ok: true }, { ok: true }]);
});

test('a restored task whose version no machine has takes its tag, with a warning', async () => {
  const { call } = await site();
  expect(await call('PUT', '/import/image-pins/db', { pins: [pin(1)] })).toEqual({
    warnings: [expect.stringMatching(/^db takes whatever db names now: .* name the image as app@sha256:1$/)],
  });
});
