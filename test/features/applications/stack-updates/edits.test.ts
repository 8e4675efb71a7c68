import { describe, expect, test } from 'vitest';
import { revisionsOf } from '#features/applications/compose/core.ts';
import { stacks, stagedParts } from '#features/applications/compose/model.ts';
import { definitionOf } from '#features/applications/stack-updates/core/plan.ts';
import { endedUpdates } from '#features/applications/stack-updates/model.ts';
import { HOUR, rootOf } from '#test/core/state/fixtures.ts';
import { BROKEN, type EditedShop, editedShop, filesId, OK, SERVICES, withApp } from './edited-shop.ts';
import { APP, DB, pin, TIMING } from './shop.ts';

const seed = (number: number) => `files-${'a'.repeat(12)}-${'b'.repeat(8)}-${filesId(number)}`;
const bind = (number: number) => ({ volumes: [{ name: 'conf', path: '/conf', readOnly: true, seed: seed(number) }] });
const secret = (source: string) => ({ secrets: [{ source, target: 'key' }] });
const CACHE = { ...DB, volumes: [{ name: 'shop_cache', path: '/cache', readOnly: false }] };
const refusal = (text: string) => ({ ok: false, reason: expect.stringContaining(text) });
const changes = (s: EditedShop) => s.latest().edit?.changes.map(({ action, task }) => `${action} ${task}`);

function withSecrets(services: Record<string, object>) {
  const s = editedShop({});
  for (const name of ['key-1', 'key-2'])
    s.accept('secret.create', {
      ...{ kind: 'secret', replace: false },
      record: { name, sealed: new Uint8Array(1), createdAt: 0 },
    });
  s.up(services);
  return s;
}

describe.each([
  ['image', {}, { image: 'app:2' }],
  ['env', {}, { env: { MODE: 'new' } }],
  ['secrets', secret('key-1'), secret('key-2')],
  ['volumes', bind(1), bind(2)],
])('an edit of the field %s', (field, earlier, later) => {
  test('changes nothing until the stack is stopped, and completes once the services are healthy', () => {
    const s = withSecrets(withApp(earlier));
    const before = s.specs();
    expect(s.edit(withApp(later))).toEqual(OK);
    expect(s.latest().edit?.changes).toMatchObject([{ task: 'app', action: 'update', fields: [field] }]);
    expect([s.specs(), s.files(), s.isClosed()]).toEqual([before, filesId(1), false]);
    expect(s.leftovers()).toEqual(['stack-update-spec/shop:app', 'stack-files-reserved/shop']);
    s.until('starting');
    expect([s.files(), s.isClosed()]).toEqual([filesId(2), true]);
    s.expectSnapshot();
    expect([s.until(), s.isClosed()]).toEqual(['completed', false]);
    const imagePins = [pin(field === 'image' ? 2 : 1)];
    expect(s.specs()).toEqual({ db: before.db, app: { ...before.app, ...later, imagePins } });
    expect(s.leftovers()).toEqual(['stack-undo-spec/shop:app']);
    s.expectSnapshot();
  });

  test('is taken back with the files and the data in one entry if it fails', () => {
    const s = withSecrets(withApp(earlier));
    const before = s.specs();
    s.edit(withApp(later));
    s.sick.add('app');
    expect([s.until('reverting'), s.latest().reason]).toEqual(['reverting', 'app: keeps exiting with code 1']);
    s.sick.clear();
    s.revert(() => expect([s.specs(), s.files(), s.newest()]).toEqual([before, filesId(1), rootOf(1)]));
    expect([s.until(), s.isClosed(), s.leftovers()]).toEqual(['rolled-back', false, []]);
    expect(s.data()?.branches.map(({ root }) => root)).toEqual([rootOf(2)]);
    expect(revisionsOf(s.state, 'shop').map(({ by }) => by)).toEqual(['rollback', 'test', 'test']);
    expect(stacks.get(s.state, 'shop')?.source).toBe('source 1');
    s.expectSnapshot();
  });
});

describe('services that an edit adds and removes', () => {
  const [BEFORE, AFTER] = [
    { ...SERVICES, cache: CACHE },
    { ...SERVICES, search: CACHE },
  ];

  test('change with the others, and the data of the removed one stays', () => {
    const s = editedShop(BEFORE);
    s.edit(AFTER);
    expect(changes(s)).toEqual(['remove cache', 'create search']);
    expect([s.until(), Object.keys(s.specs())]).toEqual(['completed', ['app', 'db', 'search']]);
    expect([s.newest('cache'), stacks.get(s.state, 'shop')?.dataOwners]).toEqual([rootOf(1), ['cache']]);
    expect(s.leftovers()).toEqual(['stack-undo-spec/shop:cache']);
  });

  test('are exchanged again after a failure, and both keep their data', () => {
    const s = editedShop(BEFORE);
    const before = s.specs();
    s.edit({ ...SERVICES, search: { ...CACHE, ...BROKEN } });
    expect([s.until(), s.specs(), s.task('cache').desired]).toEqual(['rolled-back', before, 'running']);
    expect(['cache', 'db', 'search'].map(s.newest)).toEqual([1, 2, 4].map(rootOf));
    expect(s.leftovers()).toEqual([]);
  });

  test('fail the update if another service needed the removed one', () => {
    const s = editedShop(BEFORE);
    s.edit(SERVICES);
    s.sick.add('app');
    expect([s.until('reverting'), s.latest().reason]).toEqual(['reverting', 'app: keeps exiting with code 1']);
  });

  test('come back stopped if they were stopped', () => {
    const s = editedShop(BEFORE);
    s.stop('cache');
    s.edit(withApp(BROKEN));
    expect(changes(s)).toEqual(['remove cache', 'update app']);
    expect([s.until(), s.task('cache').desired]).toEqual(['rolled-back', 'stopped']);
  });
});

describe('a completed edit', () => {
  function completed() {
    const s = withSecrets(withApp(secret('key-1')));
    const before = s.specs();
    s.edit(withApp({ image: 'app:2', ...secret('key-2') }));
    expect(s.until()).toBe('completed');
    return { s, before };
  }

  test.each([
    [true, 1],
    [false, 3],
  ])('is undone once on request (with data: %s)', (withData, backup) => {
    const { s, before } = completed();
    expect(s.rollBack(withData)).toEqual(OK);
    expect([s.until(), s.specs(), s.files(), s.newest()]).toEqual(['rolled-back', before, filesId(1), rootOf(backup)]);
    expect(s.leftovers()).toEqual([]);
    expect(s.rollBack(withData)).toMatchObject(refusal('no update to undo'));
  });

  test('cannot be undone after down, even once the same files are up again', () => {
    const { s } = completed();
    s.down();
    expect([s.rollBack(), s.leftovers()]).toMatchObject([refusal('it is down'), []]);
    s.up(withApp({ image: 'app:2', ...secret('key-2') }));
    expect(s.rollBack()).toMatchObject(refusal('taken down since that update'));
  });

  test('cannot be undone without its earlier secret', () => {
    const { s } = completed();
    s.accept('secret.remove', { kind: 'secret', name: 'key-1' });
    expect(s.rollBack()).toMatchObject(refusal('the secret key-1 from before the update has been removed'));
    expect(s.active()).toBeUndefined();
  });

  test('can still be undone after a later edit was skipped', () => {
    const { s, before } = completed();
    s.edit(withApp({ image: 'app:3' }));
    s.step({ action: 'end', state: 'skipped', reason: 'no such image' });
    expect(s.leftovers()).toEqual(['stack-undo-spec/shop:app']);
    s.rollBack();
    expect([s.until(), s.specs()]).toEqual(['rolled-back', before]);
  });

  test('is not undone with the earlier specs of a later edit that was interrupted and then skipped', () => {
    const { s } = completed();
    s.edit(withApp({ image: 'app:3' }));
    s.until('starting');
    s.loseMachineOf('db');
    s.until('preparing');
    s.step({ action: 'end', state: 'skipped', reason: 'db waits for a machine' });
    expect([s.rollBack(false).ok, s.leftovers()]).toEqual([false, []]);
  });
});

test('the secrets of both versions cannot be removed while the update is under way', () => {
  const s = withSecrets(withApp(secret('key-1')));
  const remove = (name: string) => s.send('secret.remove', { kind: 'secret', name });
  s.edit(withApp(secret('key-2')));
  expect(remove('key-2')).toMatchObject(refusal('the update of stack shop'));
  s.until('monitoring');
  expect(remove('key-1')).toMatchObject({ ok: false });
});

test('after the loss of a machine, the edit is undone and applied again', () => {
  const s = editedShop({ ...SERVICES, cache: {} });
  const before = s.specs();
  s.edit({ ...withApp({ image: 'app:2' }), search: {} });
  s.until('starting');
  s.loseMachineOf('db');
  s.until('preparing');
  expect(s.latest()).toMatchObject({ attempt: 2, edit: { basis: definitionOf(s.state, 'shop') } });
  expect([s.specs(), s.files(), s.newest()]).toEqual([before, filesId(1), rootOf(1)]);
  expect([s.until(), s.files()]).toEqual(['completed', filesId(2)]);
  expect(Object.values(s.specs()).map(({ image }) => image)).toEqual(['app:2', 'db:1', 'search:1']);
  s.rollBack();
  expect([s.until(), s.specs(), s.files()]).toEqual(['rolled-back', before, filesId(1)]);
});

test.each([
  ['completed', {}, 'worker:2'],
  ['rolled-back', BROKEN, 'worker:1'],
])('a stopped service stays stopped, and is not tested (%s)', (outcome, app, image) => {
  const s = editedShop({ ...SERVICES, worker: {}, idle: {} });
  for (const name of ['worker', 'idle']) s.stop(name);
  s.edit({ ...withApp({ image: 'app:2', ...app }), worker: { image: 'worker:2', ...BROKEN }, idle: {} });
  expect([s.until(), s.task('worker').spec.image]).toEqual([outcome, image]);
  expect(['worker', 'idle', 'app'].map((name) => s.task(name).desired)).toEqual(['stopped', 'stopped', 'running']);
});

test('a stack that is stopped altogether is refused', () => {
  const s = editedShop();
  for (const name of ['db', 'app']) s.stop(name);
  expect(s.edit(withApp({ image: 'app:2' }))).toMatchObject(refusal('compose -p shop start'));
  expect([s.active(), s.leftovers(), s.files()]).toEqual([undefined, [], filesId(1)]);
});

test.each([
  ['a comment', DB],
  ['a backup interval', { ...DB, backup: { ...DB.backup, everyMs: HOUR } }],
])('%s is applied at once, and starts or replaces nothing', (_, db) => {
  const s = editedShop();
  s.stop('app');
  const containers = () => ['db', 'app'].map(s.task).map(({ desired, specVersion }) => [desired, specVersion]);
  const before = containers();
  expect(s.edit({ db, app: APP })).toEqual(OK);
  expect([s.active(), endedUpdates(s.state, 'shop'), s.leftovers()]).toEqual([undefined, [], []]);
  expect([containers(), s.files(), s.task('db').spec.backup]).toEqual([before, filesId(2), db.backup]);
});

test.each([
  ['completed', withApp({ image: 'app:2' }), 2],
  ['rolled-back', withApp(BROKEN), 3],
])('a repeated command does nothing, up to and after the state %s', (outcome, services, revision) => {
  const s = editedShop();
  const body = { deployment: s.deployment(services), request: TIMING };
  s.accept('stack-update.edit', body);
  for (const state of ['preparing', 'starting', outcome]) {
    s.until(state);
    const before = s.latest();
    expect(s.send('stack-update.edit', body)).toEqual(OK);
    expect(s.latest()).toBe(before);
  }
  expect([s.latest().state, stacks.get(s.state, 'shop')?.revision]).toEqual([outcome, revision]);
});

test('a second edit is refused while one is under way, and so is one that was planned on an older revision', () => {
  const s = editedShop();
  const late = s.deployment(withApp({ image: 'app:4' }));
  s.edit(withApp({ image: 'app:2' }));
  expect(s.edit(withApp({ image: 'app:3' }))).toMatchObject(refusal('under way'));
  expect([s.until(), s.task('app').spec.image]).toEqual(['completed', 'app:2']);
  const deployment = { ...late, revision: { ...late.revision, basis: 1 } };
  expect(s.send('stack-update.edit', { deployment, request: TIMING })).toMatchObject({ code: 'stale' });
});

test('staged specs and files do not expire while the update waits', () => {
  const s = editedShop();
  const { specs, ...body } = s.deployment(withApp({ image: 'app:2' }));
  s.accept('stack.stage', { id: body.id, part: 0, specs });
  s.accept('stack-update.edit', { deployment: { ...body, parts: 1, specs: [] }, request: TIMING });
  expect(stagedParts.all(s.state).size).toBe(0);
  const unused = s.deployment({ other: {} }, 'other');
  s.advanceClock(HOUR);
  s.up({ blog: {} }, 'blog');
  expect(s.send('stack.deploy', unused)).toMatchObject(refusal('a part of its files was lost'));
  expect([s.until(), s.files(), s.task('app').spec.image]).toEqual(['completed', filesId(2), 'app:2']);
});

describe('a service with only the volumes of its image', () => {
  function withImageVolume() {
    const s = editedShop({ db: {}, app: APP });
    const { id: taskId, specVersion } = s.task('db');
    s.must({ type: 'task.image-volumes', taskId, specVersion, volumes: DB.volumes });
    return s;
  }

  test.each([
    ['completed', {}, 'db:2'],
    ['rolled-back', BROKEN, 'db:1'],
  ])('keeps its lent policy through the edit, and returns it (%s)', (outcome, fields, image) => {
    const s = withImageVolume();
    s.edit({ db: { image: 'db:2', ...fields }, app: APP });
    s.until('starting');
    expect(s.task('db').spec).toMatchObject({ image: 'db:2', backup: { keep: 1 } });
    expect(s.latest().applied?.backups).toEqual([{ set: 'db.0', root: rootOf(1) }]);
    if (s.until('restarting') === 'restarting')
      expect([s.task('db').spec.backup?.keep, s.newest()]).toEqual([1, rootOf(1)]);
    expect([s.until(), s.task('db').spec.image, s.task('db').spec.backup]).toEqual([outcome, image, undefined]);
  });

  test('keeps a policy that the edit gives it', () => {
    const s = withImageVolume();
    s.edit({ db: { image: 'db:2', backup: DB.backup }, app: APP });
    expect([s.until(), s.task('db').spec.backup]).toEqual(['completed', DB.backup]);
  });

  test('starts from its backup when its removal is undone', () => {
    const s = withImageVolume();
    const before = s.specs();
    s.edit({ app: { ports: APP.ports } });
    expect([s.until(), s.rollBack()]).toEqual(['completed', OK]);
    s.until('restarting');
    expect([s.task('db').spec.backup?.keep, s.newest()]).toEqual([1, rootOf(1)]);
    expect([s.until(), s.specs()]).toEqual(['rolled-back', before]);
  });
});

test.each([
  ['completed', {}, ['app:2', 'web:2'], 2],
  ['rolled-back', BROKEN, ['app:1', 'web:1'], 1],
])('a stack without data rolls, and is never closed (%s)', (outcome, fields, images, files) => {
  const s = editedShop({ web: {}, app: {} });
  s.edit({ web: { image: 'web:2' }, app: { image: 'app:2', ...fields } });
  s.until('starting');
  expect([s.latest().applied?.isRolling, s.isClosed(), s.task('app').rollout?.held.length]).toEqual([true, false, 1]);
  expect([s.until(), s.files()]).toEqual([outcome, filesId(files)]);
  expect(Object.values(s.specs()).map(({ image }) => image)).toEqual(images);
});

test.each([
  ['completed', {}, ['app', 'db']],
  ['rolled-back', BROKEN, []],
])('a new stack stays only if it becomes healthy (%s)', (outcome, fields, names) => {
  const s = editedShop({});
  expect(s.edit(withApp(fields))).toEqual(OK);
  s.until('starting');
  s.tick();
  s.backUp();
  expect([s.until(), Object.keys(s.specs()), s.newest(), s.leftovers()]).toEqual([outcome, names, rootOf(1), []]);
  s.expectSnapshot();
});

test.each([
  ['the new files', 2, 'rolled-back', 'app: did not get its new files, since the application has changed site.conf'],
  ['earlier files', 1, 'completed', ''],
])('a machine that has withheld %s of a bind decides the outcome', (_, withheld, state, reason) => {
  const s = editedShop(withApp(bind(1)));
  s.edit(withApp(bind(2)));
  s.until('starting');
  const report = { taskId: s.task('app').id, volume: 'conf', seed: seed(withheld), count: 1, paths: ['site.conf'] };
  s.accept('mounts.conflicts', report);
  s.until();
  expect(s.latest()).toMatchObject({ state, reason });
});

test.each([
  ['preparing', 'skipped'],
  ['starting', 'paused'],
  ['monitoring', 'paused'],
])('down in the state %s leaves nothing of the edit', (state, outcome) => {
  const s = editedShop();
  s.edit(withApp({ image: 'app:2' }));
  s.until(state);
  s.down();
  expect([s.latest().state, s.leftovers(), s.isClosed()]).toEqual([outcome, [], false]);
});

test('a paused edit keeps the earlier specs until the user undoes it', () => {
  const s = editedShop();
  const before = s.specs();
  s.edit(withApp({ image: 'app:2' }));
  s.until('monitoring');
  s.sick.add('app');
  expect([s.until(), s.task('app').spec.image, s.leftovers()]).toEqual([
    'paused',
    'app:2',
    ['stack-undo-spec/shop:app'],
  ]);
  s.sick.clear();
  s.rollBack();
  expect([s.until(), s.specs(), s.newest(), s.leftovers()]).toEqual(['rolled-back', before, rootOf(1), []]);
});
