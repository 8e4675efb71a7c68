import { describe, expect, test } from 'vitest';
import { choosePins } from '#features/applications/images/service/choose-pins.ts';
import { historyOf } from '#features/applications/rolling-updates/core.ts';
import { targetOf } from '#features/applications/stack-updates/core/commands.ts';
import { failedAmong, whyExcluded } from '#features/applications/stack-updates/core/plan.ts';
import { heldBack } from '#features/applications/stack-updates/core/reach.ts';
import { pausedUpdate } from '#features/applications/stack-updates/core.ts';
import { activeUpdates, updateSchedules } from '#features/applications/stack-updates/model.ts';
import { newestBackup } from '#model/backups.ts';
import { nodeId } from '#model/ids.ts';
import { close, end, HOUR, release, rootOf, START, submit } from '#test/core/state/fixtures.ts';
import { APP, DB, fingerprint, PORT, pin, type Shop, shop, TIMING } from './shop.ts';

const CRASHING = { state: 'backoff', health: 'starting', restarts: 5, exitCode: 1 };

test('clients are admitted once all new versions are healthy, and it completes after the monitoring', () => {
  const { update, report, wait, latest, reach, versions, alerts, changeMaster } = shop();
  update({ app: 2, db: 3 });
  report('app');
  report('db', { health: 'starting' });
  wait(30);
  expect(latest().state).toBe('starting');
  expect(reach()).toEqual({ ports: 0, domains: 0, neighbours: 1 });
  report('db');
  wait(8);
  expect(reach()).toEqual({ ports: 1, domains: 1, neighbours: 1 });
  changeMaster();
  wait(8);
  report('app', { restarts: 1 });
  wait(8);
  expect([latest().state, alerts()]).toEqual(['monitoring', []]);
  wait(4);
  expect([latest().state, versions(), alerts()]).toEqual(['completed', [3, 2], ['update.completed']]);
});

test.each([
  ['crashes', CRASHING, 22, 'app: keeps exiting with code 1'],
  ['is never healthy', { health: 'unhealthy' }, 62, 'app: is unhealthy after 60 s'],
])("a version that %s takes all services back, with the other service's data", (_, fields, seconds, reason) => {
  const s = shop();
  s.update({ app: 2, db: 3 });
  s.report('db');
  s.report('app', fields);
  s.wait(seconds - 4);
  expect(s.latest().state).toBe('starting');
  s.wait(4);
  expect(s.latest()).toMatchObject({ state: 'reverting', reason });
  expect(s.reach().ports).toBe(0);
  s.finishRollback();
  expect([s.latest().state, s.versions(), s.alerts()]).toEqual(['rolled-back', [1, 1], ['update.failed']]);
  expect(newestBackup(s.data())?.root).toBe(rootOf(1));
  expect(s.data().branches.map(({ root }) => root)).toEqual([rootOf(2)]);
  expect(s.reach().ports).toBe(1);
  expect(s.failed()).toEqual([fingerprint(2)]);
  expect(historyOf(s.state, s.task('app')).map(({ status }) => status)).toEqual(['completed', 'failed', 'completed']);
  // Without the hold, the next `up` would follow the tag.
  const kept = s.pinOf('app');
  expect(choosePins([kept], [{ ...pin(2), node: nodeId('n1') }])[0]?.builtAt).toBe(2);
  expect(kept.held).toMatchObject({ builtAt: 2 });
});

test.each([
  ['a server that exits with code 0 has failed', false, 'reverting'],
  ['a migration may end again', true, 'monitoring'],
])('%s', (_, hadEnded, outcome) => {
  const { update, report, wait, latest, must, g } = shop();
  if (hadEnded) must(end('app', 0, g('app')));
  update();
  report('db');
  must(end('app', 0, g('app')));
  wait(1);
  expect(latest().state).toBe(outcome);
});

test('a version without a health check admits no client in its first seconds', () => {
  const { update, report, wait, latest, must, g } = shop();
  update();
  report('db');
  report('app', { health: 'none' });
  wait(8);
  must(end('app', 0, g('app'), 'failed'));
  wait(1);
  expect(latest().state).toBe('reverting');
});

describe('it pauses, and leaves versions and data as they are,', () => {
  function expectPause(s: Shop, why: string) {
    s.report('app', CRASHING);
    s.wait(25);
    expect(s.latest()).toMatchObject({ state: 'paused', reason: expect.stringContaining(why) });
    expect([s.versions(), s.data().branches, s.reach().ports, s.alerts()]).toEqual([[1, 2], [], 1, ['update.paused']]);
  }

  test('after clients were admitted, until the user decides', () => {
    const s = shop();
    s.update();
    for (const name of ['db', 'app']) s.report(name);
    s.wait(2);
    expectPause(s, 'clients may have written since');
    const schedule = { ...TIMING, cron: '0 * * * *', timezone: 'UTC', windowMs: HOUR, nextAt: START };
    s.send('schedule', { schedule });
    s.wait(1);
    expect(s.latest().state).toBe('paused');
    expect(s.send('roll-back', { withData: true })).toEqual({ ok: true });
    s.finishRollback();
    expect([s.latest().state, s.versions(), newestBackup(s.data())?.root]).toEqual(['rolled-back', [1, 1], rootOf(1)]);
    expect(pausedUpdate(s.state, 'shop')).toBeUndefined();
    expect(s.send('roll-back', { withData: true })).toMatchObject({ ok: false });
  });

  // Later versions can close a host port and a shared network.
  test.each<[string, object, number?]>([
    ['the host port 5432', { ports: [{ host: 5432, hostIp: '127.0.0.1', container: 5432, protocol: 'tcp' }] }, 11],
    ["its machine's network", { networks: [{ name: 'host', aliases: [] }] }],
    ['the network shared', { networks: [{ name: 'shared', aliases: [] }] }, 11],
    ['no backup holds /srv/rows of db', { binds: [{ source: '/srv/rows', target: '/more', readOnly: false }] }],
  ])('because of %s', (why, fields, version) => {
    const s = shop({ db: { ...DB, ...fields }, app: APP }, version);
    s.must(submit('other', { runtime: 'docker', networks: [{ name: 'shared', aliases: [] }] }));
    s.update();
    s.report('db');
    s.wait(1);
    // The next master no longer hears that it was healthy.
    s.report('db', { health: 'starting' });
    s.changeMaster();
    expectPause(s, why);
  });

  test('after a further task was started, which a log of version 11 allows', () => {
    const s = shop(undefined, 11);
    s.must(submit('run-1', { stack: 'shop', oneOff: { service: 'app' } }));
    s.must({ type: 'task.desire', taskId: 'run-1', desired: 'stopped', restart: false });
    s.update();
    s.must({ type: 'task.desire', taskId: 'run-1', desired: 'running', restart: false });
    expectPause(s, 'run-1 was started meanwhile');
  });

  test('and a later update does not release its backup', () => {
    const s = shop();
    const pinned = () => s.data().backups.flatMap(({ root, pinned }) => (pinned ? root : []));
    const serve = (version: number, seconds: number) => {
      s.update({ app: version });
      for (const name of ['db', 'app']) s.report(name);
      s.wait(seconds);
    };
    serve(2, 2);
    expectPause(s, 'clients');
    serve(3, 15);
    serve(4, 15);
    expect(pinned()).toEqual([rootOf(1), rootOf(3)]);
  });
});

test('the loss of a machine restores the data and begins again, three times at most, and blames no version', () => {
  const s = shop();
  for (const next of ['preparing', 'preparing', 'rolled-back']) {
    s.update();
    s.must({ ...close('db', 0, s.g('db')), cause: { kind: 'lost' } });
    s.must(release('db', 0, s.g('db')));
    s.place('db');
    for (const name of ['db', 'app']) s.report(name);
    s.wait(1);
    expect(s.latest()).toMatchObject({ state: 'reverting', reason: 'db lost its machine' });
    s.finishRollback();
    expect([s.latest().state, s.versions(), s.failed()]).toEqual([next, [1, 1], []]);
  }
});

test('a rollback is reported only once the old versions work', () => {
  const s = shop();
  s.update();
  s.must(end('app', 0, s.g('app'), 'failed'));
  s.wait(1);
  for (const name of ['app', 'db']) s.must({ type: 'task.desire', taskId: name, desired: 'stopped', restart: false });
  s.step({ action: 'revert' });
  for (const name of ['app', 'db']) s.must({ type: 'task.desire', taskId: name, desired: 'running', restart: false });
  s.place('app');
  s.must(end('app', 0, s.g('app'), 'failed'));
  s.wait(7);
  expect([s.latest().state, s.slot('app').state.kind]).toEqual(['restarting', 'pending']);
  s.wait(60);
  expect(s.latest()).toMatchObject({ state: 'paused', reason: expect.stringContaining('after the rollback') });
});

test('a rollback that could not take place can be requested again', () => {
  const s = shop();
  s.update();
  s.must(end('app', 0, s.g('app'), 'failed'));
  s.wait(1);
  s.step({ action: 'end', state: 'paused', reason: 'no machine that holds the backup is up' });
  expect(s.send('roll-back', { withData: true })).toEqual({ ok: true });
  s.finishRollback();
  expect([s.latest().state, s.versions()]).toEqual(['rolled-back', [1, 1]]);
});

test('images and data change only while nothing runs, and only once', () => {
  const s = shop();
  s.backUp();
  s.send('begin', { request: TIMING });
  expect(s.send('begin', { request: TIMING })).toMatchObject({ ok: false });
  const late = { ...targetOf('shop', s.latest()), step: s.applyStep({ app: 5 }) };
  expect(s.send('advance', late)).toMatchObject({ code: 'stale' });
  s.update();
  expect(s.send('advance', late)).toMatchObject({ code: 'stale' });
  s.must(end('app', 0, s.g('app'), 'failed'));
  s.wait(1);
  expect(s.step({ action: 'revert' })).toMatchObject({ code: 'stale' });
  expect(s.versions()).toEqual([1, 2]);
});

test('a stack without data is not closed, and one failure takes all its services back', () => {
  const s = shop({ web: {}, app: { ports: [PORT] } });
  s.send('begin', { request: TIMING });
  s.step({ action: 'pulled', reference: 'app:latest', fingerprints: [fingerprint(3)], builtAt: 3 });
  s.step(s.applyStep({ web: 2, app: 3 }, true));
  expect(s.reach().ports).toBe(1);
  for (const name of ['web', 'app'])
    s.must({ type: 'feature', name: 'rollout.fetched', body: { taskId: name, revision: 2, error: '' } });
  s.wait(1);
  s.report('web');
  s.report('app', CRASHING);
  s.wait(8);
  expect(s.latest().state).toBe('reverting');
  expect(s.versions()).toEqual([2, 1]);
  s.step({ action: 'revert' });
  expect([s.versions(), s.failed()]).toEqual([[1, 1], [fingerprint(3)]]);
  expect(s.pinOf('app').held).toBeDefined();
});

test('other changes are refused while the stack is closed, and end the monitoring afterwards', () => {
  const s = shop();
  const edit = () => s.run({ type: 'task.update', taskId: 'app', spec: { ...s.task('app').spec, args: ['new'] } });
  s.update();
  const rollback = {
    type: 'feature',
    name: 'task.rollback',
    body: { taskId: 'app', revision: 2, to: 1, withData: false },
  };
  for (const result of [edit(), s.run(rollback), s.run(submit('run-1', { stack: 'shop', oneOff: { service: 'app' } }))])
    expect(result).toMatchObject({ ok: false, reason: expect.stringContaining('operation cancel update:shop') });
  for (const name of ['db', 'app']) s.report(name);
  s.wait(2);
  expect(edit()).toEqual({ ok: true });
  s.wait(1);
  expect([s.latest().state, s.data().branches]).toEqual(['superseded', []]);
});

test.each([
  ['stop', (s: Shop) => s.must({ type: 'task.desire', taskId: 'db', desired: 'stopped', restart: false })],
  [
    "stop, and one service's rollback",
    (s: Shop) => {
      s.must({ type: 'task.desire', taskId: 'app', desired: 'stopped', restart: false });
      s.wait(1);
      s.must({ type: 'feature', name: 'task.rollback', body: { taskId: 'app', revision: 2, to: 1, withData: false } });
    },
  ],
  [
    'down and up',
    (s: Shop) => {
      const specs = ['db', 'app'].map((name) => s.task(name).spec);
      s.must({ type: 'feature', name: 'stack.remove', body: { name: 'shop', data: false } });
      for (const spec of specs) s.must(submit(`${spec.name}-again`, spec));
      s.place('db');
    },
  ],
])('after %s it is paused, and all versions and data can still go back', (_, interrupt) => {
  const s = shop();
  s.update({ app: 2, db: 3 });
  s.backUp();
  interrupt(s);
  s.wait(1);
  expect([s.latest().state, s.alerts()]).toEqual(['paused', ['update.paused']]);
  expect(s.send('roll-back', { withData: true })).toEqual({ ok: true });
  for (const name of ['db', 'app'])
    s.must({ type: 'task.desire', taskId: s.task(name).id, desired: 'stopped', restart: false });
  expect(s.step({ action: 'revert' })).toEqual({ ok: true });
  expect([s.versions(), newestBackup(s.data())?.root]).toEqual([[1, 1], rootOf(1)]);
});

test('a pull holds every task that runs another version of the tag, also if nothing is updated', () => {
  const s = shop();
  s.must(submit('other', { runtime: 'docker', image: 'app:latest', imagePins: [pin(1)] }));
  s.must(submit('ahead', { runtime: 'docker', image: 'app', imagePins: [pin(2)] }));
  s.send('begin', { request: TIMING });
  s.step({ action: 'pulled', reference: 'app:latest', fingerprints: [fingerprint(2)], builtAt: 2 });
  expect(['app', 'other', 'ahead', 'db'].map((name) => s.pinOf(name).held?.builtAt)).toEqual([
    2,
    2,
    undefined,
    undefined,
  ]);
  expect(s.task('app').specVersion).toBe(1);
});

test('a requested rollback blames the version that failed, or else only that combination', () => {
  const isBlocked = (s: Shop, ...offered: number[]) =>
    failedAmong(s.state, 'shop', offered.map(fingerprint)).length > 0;
  for (const [seconds, blocked] of [
    [2, [true, true, false]],
    [15, [true, false, false]],
  ] as const) {
    const s = shop();
    s.update({ app: 2, db: 3 });
    for (const name of ['db', 'app']) s.report(name);
    s.wait(seconds);
    s.report('app', CRASHING);
    s.wait(25);
    s.send('roll-back', { withData: false });
    expect([isBlocked(s, 2, 3), isBlocked(s, 2, 5), isBlocked(s, 4, 3)]).toEqual(blocked);
  }
});

test('a schedule leaves out a window that has passed, and stays until down -v', () => {
  const s = shop();
  const schedule = { ...TIMING, cron: '0 4 * * *', timezone: 'UTC', windowMs: HOUR, nextAt: START };
  s.send('schedule', { schedule });
  s.advanceClock(HOUR);
  s.wait(1);
  expect(activeUpdates.all(s.state).size).toBe(0);
  const nextAt = updateSchedules.get(s.state, 'shop')?.nextAt ?? 0;
  s.advanceClock(nextAt - START - HOUR);
  s.wait(1);
  expect(s.latest()).toMatchObject({ state: 'preparing', isScheduled: true, deadline: nextAt + HOUR });
  s.update();
  for (const data of [false, true]) {
    s.must({ type: 'feature', name: 'stack.remove', body: { name: 'shop', data } });
    const left = ['stack-update', 'stack-update-schedule', 'stack-updating', 'stack-closed'].map(
      (one) => s.state.tables.get(one)?.size,
    );
    expect(left).toEqual(data ? [0, 0, 0, 0] : [1, 1, 0, 0]);
  }
});

test('only dependents that nothing else needs are delayed', () => {
  const on = (task: string) => ({ dependsOn: [{ task }] });
  const { state } = shop({
    db: DB,
    migrate: on('db'),
    app: on('migrate'),
    worker: on('db'),
    proxy: on('app'),
    cache: {},
  });
  expect(heldBack(state, [...state.tasks.values()], ['app'])).toEqual({
    delayed: ['worker', 'proxy'],
    offline: ['cache'],
  });
});

test.each([
  [{}, undefined],
  [{ labels: { 'task-org.update': 'true' } }, undefined],
  [{ labels: { 'task-org.update': 'false' } }, 'label'],
  [{ labels: { 'com.centurylinklabs.watchtower.enable': 'False' } }, 'label'],
  [{ labels: { 'com.centurylinklabs.watchtower.monitor-only': 'true' } }, 'monitor-only=true'],
  [{ labels: { 'com.centurylinklabs.watchtower.monitor-only': 'false' } }, undefined],
  [{ image: `app@sha256:${'0'.repeat(64)}` }, 'digest'],
  [{ imagePins: [{ ...pin(1), repoDigest: undefined }] }, 'not from a registry'],
])('a service with %j is left out: %s', (fields, why) => {
  expect(whyExcluded(shop({ app: fields }).task('app'))).toEqual(why && expect.stringContaining(why));
});
