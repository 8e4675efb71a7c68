import { describe, expect, test } from 'vitest';
import { expectOpenToClients, isOffline } from '#core/state/closed-stacks.ts';
import { listOperations } from '#core/state/operations.ts';
import { viewUpdate } from '#features/applications/images/core/updates.ts';
import { otherVersionWarnings } from '#features/applications/rolling-updates/core/restored-version.ts';
import { isStarting } from '#features/applications/stack-updates/core/health.ts';
import { dataElsewhere } from '#features/applications/stack-updates/core/reach.ts';
import { adviseAfter, describeUpdate } from '#features/applications/stack-updates/core/text.ts';
import { whyDataIsLeftBehind } from '#features/applications/stack-updates/core/volume-changes.ts';
import { dataSetOf, newestBackup } from '#model/backups.ts';
import { imageVolumeAt } from '#model/data-paths.ts';
import { assign, choose, close, commit, desire, end, rootOf, submit, taken } from '#test/core/state/fixtures.ts';
import { APP, DB, fingerprint, type Shop, shop, TIMING } from './shop.ts';

const BACKEND = { networks: [{ name: 'backend', aliases: [] }] };
const HOST_PORT = { ports: [{ host: 5432, hostIp: '127.0.0.1', container: 5432, protocol: 'tcp' }] };
const current = (services: Record<string, object> = { db: DB, app: APP }) =>
  shop(services, 14, { backsUpNewData: false });
const cancel = (s: Shop) => s.run({ type: 'feature', name: 'operation.cancel', body: { id: 'update:shop' } });

function failApp(s: Shop): string {
  s.must(end('app', 0, s.g('app'), 'failed'));
  s.wait(2);
  return s.latest().state;
}

/** Reports the services as healthy, and takes the service's part in admitting clients. */
function open(s: Shop, ...names: string[]): void {
  for (const name of names) s.report(name);
  s.wait(2);
  s.step({ action: 'back-up', newBackup: 'taken' });
  s.wait(1);
  expect(s.latest().state).toBe('monitoring');
}

describe('a version and its data are a pair', () => {
  test('clients wait for a backup of the migrated data', () => {
    const s = current();
    s.update();
    for (const name of ['db', 'app']) s.report(name);
    s.wait(30);
    expect([s.latest().applied?.newBackup, s.reach().ports]).toEqual(['due', 0]);
    open(s);
    expect(s.reach().ports).toBe(1);
  });

  test("the loss of the database's machine is no success, also where the update cannot begin again", () => {
    const s = current({ db: DB, app: { ...APP, networks: [{ name: 'host', aliases: [] }] } });
    s.update();
    s.wait(1);
    s.must({ ...close('db', 0, s.g('db')), cause: { kind: 'lost' } });
    s.must(assign('db', 0, s.g('db') + 1, 'n1'));
    for (const name of ['db', 'app']) s.report(name);
    s.wait(1);
    expect(s.latest()).toMatchObject({ state: 'paused', reason: expect.stringContaining('db lost its machine') });
  });

  test('a move for a shutdown is not called the loss of a machine', () => {
    const s = current();
    s.update();
    s.must({ type: 'slot.move', taskId: 'db', slot: 0, to: null });
    s.must({ ...close('db', 0, s.g('db')), reason: 'n1 is shutting down', cause: { kind: 'drain' } });
    s.wait(1);
    expect([s.latest().reason, s.failed()]).toEqual(['db was moved (n1 is shutting down)', []]);
  });

  test('a restore names the service that ran another image then', () => {
    const s = current();
    const warnings = () => otherVersionWarnings(s.state, dataSetOf('db', 0));
    s.advanceClock(1000);
    s.update();
    open(s, 'db', 'app');
    s.wait(15);
    s.backUp();
    expect(warnings()).toEqual([]);
    s.must(desire('db', 'stopped'));
    s.must(choose('db', 0, 1));
    expect(warnings()).toEqual([expect.stringMatching(/^app runs the image .* task-org rollback app --to 1$/)]);
  });
});

describe('data goes back only if nobody outside can have written', () => {
  test.each([
    ['a shared network', BACKEND, 'reverting'],
    ['a host port', HOST_PORT, 'reverting'],
    ['a host port that its health check uses', { ...HOST_PORT, healthCheck: { check: { type: 'tcp' } } }, 'paused'],
    ["its machine's network", { networks: [{ name: 'host', aliases: [] }] }, 'paused'],
    ["a network of Docker's", { networks: [{ name: 'old', aliases: [], dockerOn: 'n1' }] }, 'paused'],
  ])('a database that was never healthy, and has %s', (_, fields, outcome) => {
    const s = current({ db: { ...DB, ...fields }, app: APP });
    s.must(submit('other', { runtime: 'docker', ...BACKEND }));
    s.update();
    s.wait(1);
    expect(describeUpdate('shop', s.latest()).includes('closed to clients')).toBe(outcome === 'reverting');
    expect(failApp(s)).toBe(outcome);
  });

  const HOST = { networks: [{ name: 'host', aliases: [] }] };
  const JOINED = { networks: [{ name: 'none', aliases: [] }] };
  const joining = (task: string) => ({ ...JOINED, runsWith: task, namespaces: { network: task } });
  test.each<[string, Record<string, object>, (object | undefined)?, object?]>([
    [
      "a host port, beside a service that waits on its machine's network",
      { db: { ...DB, ...HOST_PORT }, cron: { ...APP, ports: [], ...HOST } },
    ],
    [
      'a host port on a machine without the service network',
      { db: { ...DB, ...HOST_PORT } },
      undefined,
      { address: undefined },
    ],
    ["another stack's task in its network namespace", {}, joining('db')],
    ["the network namespace of another stack's task", { db: { ...DB, ...joining('other') } }, {}],
    [
      "another stack's task in its group",
      { db: { ...DB, onPartition: 'stop' } },
      { group: 'db', onPartition: 'stop', volumes: DB.volumes },
    ],
  ])('a stack is not closed if it has %s', (_, services, other, fact) => {
    const s = current({ db: DB, app: APP, ...services });
    if (other) s.must(submit('other', { runtime: 'docker', ...other }));
    s.update();
    s.report('db', fact);
    s.wait(1);
    expect([failApp(s), s.latest().reason]).toEqual(['paused', expect.stringContaining('clients may have written')]);
  });

  test('commands in its containers are refused until clients are admitted', () => {
    const s = current();
    const exec = () => expectOpenToClients(s.state, s.task('db').spec);
    s.update();
    expect(exec).toThrow('stack shop is closed to clients');
    open(s, 'db', 'app');
    expect(exec).not.toThrow();
  });

  test.each([
    ['postgres:17', 'paused'],
    ['photos:1', 'reverting'],
  ])("a stack without data on its machine's network, beside %s", (image, outcome) => {
    const s = shop({ app: HOST }, 15);
    s.must(submit('store', { runtime: 'docker', image, ...DB, ...BACKEND }));
    s.send('begin', { request: TIMING });
    s.step(s.applyStep({ app: 2 }, true));
    s.step({ action: 'fail', reason: 'app: crashed', task: 'app' });
    expect(s.latest().state).toBe(outcome);
  });

  const CLIENT = { env: { POSTGRES_HOST: 'sealed' } };
  test.each<[string, object, string]>([
    ['a cache', { image: 'redis:7' }, 'paused'],
    ['another client', CLIENT, 'paused'],
    ['a database, whatever its variables', { ...CLIENT, image: 'postgres:17' }, 'reverting'],
    ['an unknown program', {}, 'reverting'],
  ])("a service that is given a database's address, if the stack's only data is that of %s", (_, store, outcome) => {
    const s = shop({ db: { ...DB, ...store }, app: { ...APP, ...CLIENT } }, 15);
    s.update();
    s.wait(1);
    expect(failApp(s)).toBe(outcome);
  });

  test('a service that no new version needs has no way out, and starts again if it gave up', () => {
    const s = current({ db: DB, app: APP, relay: {} });
    const offline = () => ['db', 'app', 'relay'].filter((name) => isOffline(s.state, s.task(name).spec));
    s.update();
    expect(offline()).toEqual(['relay']);
    s.must(end('relay', 0, s.g('relay'), 'failed'));
    open(s, 'db', 'app');
    s.wait(1);
    expect([offline(), s.slot('relay').state.kind, s.latest().state]).toEqual([[], 'pending', 'monitoring']);
  });

  test('a known tunnel starts last, also if it is new, and otherwise makes a failure pause', () => {
    const tunnel = { image: 'cloudflare/cloudflared:latest' };
    const free = current({ db: DB, app: APP, tunnel });
    free.update({ app: 2, tunnel: 2 });
    expect([free.latest().applied?.delayed, failApp(free)]).toEqual([['tunnel'], 'reverting']);
    const needed = current({ db: DB, tunnel, app: { dependsOn: [{ task: 'db' }, { task: 'tunnel' }] } });
    needed.update();
    expect(failApp(needed)).toBe('paused');
  });
});

describe('the volumes of both images are compared', () => {
  const [TOP, DATA] = ['/var/lib/postgresql', '/var/lib/postgresql/data'];
  test.each([
    ["a move out of the image's own volume", [DATA], [TOP], [TOP], [], 'no longer declares'],
    ['a move away from a mounted volume', [DATA], [TOP], [DATA], [], 'has moved'],
    ['a new volume inside a mounted one', [], [DATA], [TOP], [], 'would hide'],
    ['a dropped volume that is empty', [DATA], [], [], [DATA], undefined],
    ['a dropped volume that the file mounts', [DATA], [], [DATA], [], undefined],
    ['a further volume', [DATA], [DATA, '/logs'], [DATA], [], undefined],
    ['a move for which the file is prepared', [DATA], [TOP], [DATA, TOP], [], undefined],
    ['no change', [DATA], [DATA], [TOP], [], undefined],
  ])('%s', (_, before, after, mounted, empty, problem) => {
    expect(whyDataIsLeftBehind({ before, after, mounted, empty })).toEqual(problem && expect.stringContaining(problem));
  });
});

describe("an image's own volume is in the update's backup", () => {
  const SET = dataSetOf('cache', 0);
  function updated(): Shop {
    const s = current({ db: DB, cache: {}, app: { dependsOn: [{ task: 'db' }, { task: 'cache' }] } });
    s.must({ type: 'task.image-volumes', taskId: 'cache', specVersion: 1, volumes: [imageVolumeAt('/data')] });
    s.send('begin', { request: TIMING });
    s.step({ action: 'lend' });
    s.must(commit('cache', 0, taken('before', s.g('cache'), 1)));
    s.update();
    s.must(commit('cache', 0, taken('after', s.g('cache'), 1, { parent: rootOf('before') })));
    return s;
  }
  const outcome = (s: Shop) => [
    s.latest().state,
    newestBackup(s.state.dataSets.get(SET))?.root,
    s.task('cache').spec.backup,
  ];

  test('for the automatic rollback', () => {
    const s = updated();
    expect(failApp(s)).toBe('reverting');
    s.finishRollback();
    expect(outcome(s)).toEqual(['rolled-back', rootOf('before'), undefined]);
  });

  test('and for one on request, although the service has no policy meanwhile', () => {
    const s = updated();
    open(s, 'db', 'cache', 'app');
    expect(s.task('cache').spec.backup).toBeUndefined();
    s.wait(15);
    expect(s.latest().state).toBe('completed');
    expect(s.send('roll-back', { withData: true })).toEqual({ ok: true });
    expect(s.task('cache').spec.backup).toBeDefined();
    s.finishRollback();
    expect(outcome(s)).toEqual(['rolled-back', rootOf('before'), undefined]);
  });
});

describe('data elsewhere is named', () => {
  function beside(others: Record<string, object>, app = {}): Shop {
    const s = current({ app: { ...BACKEND, ...app } });
    for (const [name, spec] of Object.entries(others))
      s.must(submit(name, { runtime: 'docker', image: name, stack: name, ...BACKEND, ...spec }));
    return s;
  }
  function updated(): Shop {
    const s = beside({ store: DB });
    s.place('store');
    s.must(commit('store', 0, taken('before', s.g('store'), 1)));
    s.update();
    return s;
  }
  const isPinned = (s: Shop) => newestBackup(s.state.dataSets.get(dataSetOf('store', 0)))?.pinned;
  const proxy = { ports: [{ host: 443, container: 443, protocol: 'tcp' }] };

  test.each([
    ['a neighbour with a volume', { store: DB, web: {} }, {}, ['store']],
    ['no neighbour with a volume', { web: {} }, {}, undefined],
    ["only a database on a proxy's network", { proxy, photos: DB, mariadb: DB }, {}, ['mariadb']],
    ['none if the label says so', { store: DB }, { labels: { 'task-org.external-data': 'false' } }, undefined],
    ['outside the cluster if the label says so', {}, { labels: { 'task-org.external-data': 'true' } }, []],
  ])('%s', (_, others, app, names) => {
    const s = beside(others, app);
    expect(dataElsewhere(s.state, [s.task('app')])?.map(({ spec }) => spec.name)).toEqual(names);
  });

  test('a failure pauses, and keeps the backup that its advice names', () => {
    const s = updated();
    expect(s.run(desire('store', 'running', true))).toMatchObject({ reason: expect.stringContaining('update:shop') });
    expect([failApp(s), s.versions(), isPinned(s)]).toEqual(['paused', [2], true]);
    const steps = [
      'compose -p shop stop',
      `restore store.0 --backup ${rootOf('before').slice(-12)}`,
      'compose -p shop update --rollback',
      'compose -p shop start',
    ];
    expect(adviseAfter('shop', s.latest())).toContain(steps.map((one) => `task-org ${one}`).join('; '));
    expect(adviseAfter('shop', s.latest())).not.toContain('--with-data');
    expect(s.send('roll-back', { withData: true })).toMatchObject({
      reason: expect.stringContaining('no data of its own'),
    });
  });

  test('a success releases that backup', () => {
    const s = updated();
    open(s, 'app');
    s.wait(15);
    expect([s.latest().state, isPinned(s)]).toEqual(['completed', undefined]);
  });
});

test('the way back gets a minute, however short the timeout of the new versions', () => {
  const s = current();
  s.send('begin', { request: { ...TIMING, waitTimeoutMs: 5000 } });
  s.update();
  failApp(s);
  s.finishRollback(30);
  expect(s.latest().state).toBe('rolled-back');
});

test('a cancel takes the new versions back for good, and blames none', () => {
  const s = current();
  s.update();
  expect(listOperations(s.state)).toMatchObject([{ id: 'update:shop', isClosed: true, hasBegun: true }]);
  expect([cancel(s), cancel(s)]).toEqual([{ ok: true }, { ok: true }]);
  s.finishRollback();
  expect([s.latest().state, s.versions(), s.failed()]).toEqual(['rolled-back', [1, 1], []]);
  expect(cancel(s)).toMatchObject({ code: 'not_found' });
});

test.each([
  [{ health: 'starting' }, true],
  [{ state: 'preparing' }, true],
  [{}, false],
  [{ health: 'unhealthy' }, false],
  [{ state: 'backoff', restarts: 4, exitCode: 1 }, false],
  [{ health: 'starting', restarts: 4 }, false],
])('a schedule waits for a service that reports %j: %s', (fields, waits) => {
  const s = current();
  s.report('app', fields);
  expect(isStarting(s.reports(), s.task('app'))).toBe(waits);
});

test('a check for newer images says that a version has failed', () => {
  const s = current();
  const offer = (version: number) => {
    const outcome = { digest: `sha256:${version}`, same: [fingerprint(version)], different: [fingerprint(1)] };
    s.state.tables.set('image-check', new Map([['app:latest', { at: 0, found: outcome }]]));
    return viewUpdate(s.state, s.task('app'));
  };
  s.update();
  failApp(s);
  s.finishRollback();
  expect(offer(2)).toMatchObject({ state: 'newer', failedBefore: true, detail: expect.stringContaining('--retry') });
  expect(offer(3)).not.toHaveProperty('failedBefore');
});
