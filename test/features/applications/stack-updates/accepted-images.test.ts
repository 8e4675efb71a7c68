import { describe, expect, test, vi } from 'vitest';
import { taskNamed } from '#core/state/task-named.ts';
import { withServiceImage } from '#features/applications/compose/service/service-images.ts';
import { pullTimes } from '#features/applications/images/core.ts';
import { pullKey } from '#features/applications/images/service/image-pulls.ts';
import { TaskImages } from '#features/applications/images/service/task-images.ts';
import { isPinnedReference } from '#model/image-pin.ts';
import { taskSpec } from '#test/model/fixtures.ts';
import { type Services, some } from './edited-shop.ts';
import { master } from './master.ts';
import { APP, DB, pin } from './shop.ts';

vi.mock('node:timers/promises', () => ({ setTimeout: async () => {} }));
vi.mock('#services/api/stop-task.ts', () => ({ untilGone: async () => {} }));
vi.mock('#services/api/last-writes.ts', () => ({ saveLastWrites: async () => [] }));

const WORKER = { image: 'app:1' };

function shop(services: Services = { db: DB, app: APP, worker: WORKER }, version = 15) {
  const m = master(services, version);
  const survey = async (image: string) => {
    const found = isPinnedReference(image) ? Number(image.at(-1)) : (m.world.registry.get(image) ?? 1);
    return [{ ...pin(found), node: 'n1' }];
  };
  const images = new TaskImages({ driver: m.api.driver, tags: { survey } } as never);
  return {
    ...m,
    /** Pushes versions, and runs an update to its end. */
    async update(pushed: Record<string, number>, request: object = {}) {
      for (const [name, number] of Object.entries(pushed)) m.world.registry.set(`${name}:1`, number);
      m.begin(request);
      await m.work();
      return m.until();
    },
    /** The version of `app:1` that `up` gives the service. */
    async upGives(name: string, stack = 'shop') {
      const spec = taskSpec({ name, service: name, stack, runtime: 'docker', image: 'app:1' });
      const resolved = await withServiceImage({ ...m.api, images }, spec, taskNamed(m.state, name)?.spec);
      return some(resolved.imagePins?.[0]).builtAt;
    },
    async failUpdate(number: number) {
      m.world.registry.set('app:1', number);
      m.begin();
      await m.work();
      m.step({ action: 'fail', reason: 'is unhealthy', task: 'app' });
      m.revert();
      expect(m.until()).toBe('rolled-back');
    },
    remove(name: string) {
      const body = { name: 'shop', id: `rm-${name}`, source: '', parts: 0, recreate: false, specs: [], remove: [name] };
      m.accept('stack.deploy', body);
    },
  };
}

describe('a stopped service', () => {
  test('gets the new version with the running ones, stays stopped, and goes back with them', async () => {
    const m = shop({ db: DB, app: APP, worker: WORKER, mailer: {} });
    const versions = () => ['app', 'worker', 'mailer'].map((name) => m.pinOf(name).builtAt);
    m.stop('worker');
    m.stop('mailer');
    expect(await m.update({ app: 2, mailer: 3 })).toBe('completed');
    expect(versions()).toEqual([2, 2, 3]);
    expect([m.task('worker').desired, m.task('mailer').desired]).toEqual(['stopped', 'stopped']);
    m.expectSnapshot();
    expect(m.rollBack()).toEqual({ ok: true });
    expect([m.until(), versions()]).toEqual(['rolled-back', [1, 1, 1]]);
  });

  test('is no reason for an update by itself', async () => {
    const m = shop({ db: DB, app: APP, mailer: {} });
    m.stop('mailer');
    expect([await m.update({ mailer: 2 }), m.pinOf('mailer').builtAt, m.world.stops]).toEqual(['unchanged', 1, 0]);
  });

  test('follows a named service only if they have the same tag', async () => {
    const m = shop({ db: DB, app: APP, worker: WORKER, mailer: {} });
    m.stop('worker');
    m.stop('mailer');
    await m.update({ app: 2, mailer: 3 }, { services: ['app'] });
    expect([m.pinOf('worker').builtAt, m.pinOf('mailer').builtAt]).toEqual([2, 1]);
  });

  test('has its volumes compared, and its backup kept for a rollback', async () => {
    const m = shop({ db: DB, app: {} });
    m.stop('db');
    m.world.volumeProblems.set('db', 'the new image of db has moved its VOLUME');
    expect([await m.update({ app: 2, db: 2 }), m.pinOf('db').builtAt]).toEqual(['skipped', 1]);
    m.world.volumeProblems.clear();
    expect(await m.update({})).toBe('completed');
    expect(m.latest().applied?.backups).toEqual([{ set: 'db.0', root: m.newest() }]);
  });

  test('that an earlier release left behind gets the accepted version from up', async () => {
    const m = shop(undefined, 14);
    m.stop('worker');
    await m.update({ app: 2 });
    expect([m.pinOf('worker').builtAt, await m.upGives('worker')]).toEqual([1, 2]);
    m.down();
    expect(await m.upGives('worker')).toBe(2);
  });
});

test('a service without replicas is updated too', async () => {
  const m = shop({ db: DB, app: APP, worker: { ...WORKER, replicas: 0 } });
  expect([await m.update({ app: 2 }), m.pinOf('worker').builtAt]).toEqual(['completed', 2]);
});

describe('after a failed update', () => {
  test('a new service, also of another stack, gets the accepted version until the tag is pulled', async () => {
    const m = shop();
    await m.failUpdate(2);
    const versions = async () => [await m.upGives('app'), await m.upGives('added'), await m.upGives('added', 'blog')];
    expect(await versions()).toEqual([1, 1, 1]);
    m.state.tables.set(pullTimes.prefix, new Map([[pullKey('app:1'), m.now() + 1]]));
    expect(await versions()).toEqual([2, 2, 2]);
  });

  test('so does a stack that was taken down, also if a service had been removed before', async () => {
    const m = shop();
    m.remove('worker');
    await m.update({ app: 2 });
    await m.failUpdate(3);
    m.down();
    expect([await m.upGives('app'), await m.upGives('added')]).toEqual([2, 2]);
  });

  test('a stack that was down meanwhile keeps its own version, rather than an older one of the stack that failed', async () => {
    const m = shop();
    m.up({ site: { image: 'app:1' } }, 'blog');
    m.must({ type: 'task.update', taskId: m.task('site').id, spec: { ...m.task('site').spec, imagePins: [pin(2)] } });
    m.accept('stack.remove', { name: 'blog', data: false });
    await m.failUpdate(3);
    expect(await m.upGives('site', 'blog')).toBe(2);
  });

  test('a request that declines the failed version is skipped, which fails the command; a schedule stays silent', async () => {
    const m = shop();
    await m.failUpdate(2);
    expect(await m.update({})).toBe('skipped');
    m.fire({});
    expect(await m.outcome()).toBe('unchanged');
  });
});

test('a new service does not take a version that waits for its minimum age', async () => {
  const m = shop();
  m.world.registry.set('app:1', 2);
  m.fire({ minAgeMs: 86_400_000 });
  await m.work();
  expect(await m.upGives('added')).toBe(1);
});

test('a request to update a stopped stack is skipped', async () => {
  const m = shop({ app: {} });
  m.stop('app');
  expect([await m.update({ app: 2 }), m.latest().reason]).toEqual(['skipped', 'it is stopped']);
});
