import { describe, expect, it } from 'vitest';
import { nextBase } from '#core/state/apply-data.ts';
import { dataSetOf } from '#model/backups.ts';
import type { ReplicaFact } from '#model/facts.ts';
import { nodeId, taskId } from '#model/ids.ts';
import { OWNER_COMMAND } from '#model/task-mounts.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { taskAt } from '#model/task-update.ts';
import { DEFAULT_UPDATE_POLICY } from '#model/update-policy.ts';
import { assign, choose, commit, desire, POLICY, rootOf, submit, taken, update } from '#test/core/state/fixtures.ts';
import { records } from './records.ts';

const VOLUME = { name: 'data', path: '/data', readOnly: false };
const NO_BACKUP: Partial<TaskSpec> = { volumes: [VOLUME], onPartition: 'stop' };
const DATA: Partial<TaskSpec> = { ...NO_BACKUP, backup: POLICY };
const SERVICE = { stack: 'shop', service: 'app' };
const UNHEALTHY = 'unhealthy: 3 checks in a row failed';
const CRASHED = { state: 'backoff', exitCode: 1, restarts: 1 } as const;

/** Version `old` of `app`, whose slots have the backups 10, 20 and so on. */
function deployed(spec: Partial<TaskSpec>, version = 15) {
  const cluster = records({ ...spec, args: ['old'] }, version);
  const { run, send, report, wait, task, g } = cluster;
  for (const { slot } of task().slots) {
    if (slot > 0) run(assign('app', slot, g, 'n1'));
    if (spec.backup) run(commit('app', slot, taken(10 * (slot + 1), g, 1)));
    report({ slot });
  }
  return {
    ...cluster,
    /** Up to the moment at which the new version may start in slot 0. */
    upgrade: (change: Partial<TaskSpec> = { args: ['new'] }, saved: object = { isExact: true }) => {
      run(update('app', { ...spec, args: ['old'], ...change }));
      wait(4);
      send('rollout.saved', { slot: 0, root: spec.backup || spec.group ? rootOf(10) : null, ...saved });
    },
    fail: (fact: Partial<ReplicaFact> = CRASHED) => {
      report(fact);
      wait(9);
    },
    outcome: () => ({ ...task().update, runs: taskAt(task(), 0).spec.args[0], slot: task().slots[0]?.state.kind }),
    set: (name = 'app', slot = 0) => cluster.state.dataSets.get(dataSetOf(name, slot)),
  };
}

const WITH_DATA = { status: 'rolling-back', runs: 'old', slot: 'pending' };
const PLAIN = { status: 'rolling-back', runs: 'old', slot: 'assigned' };
const paused = (why: string) => ({ status: 'paused', runs: 'new', message: expect.stringContaining(why) });

describe('in the log of an earlier release, a version that never became healthy', () => {
  const deployedEarlier = (spec: Partial<TaskSpec>) => deployed(spec, 14);

  it('is rolled back with the data of its slot only, and all its writes become branches', () => {
    const { upgrade, fail, outcome, run, state, task, set, g } = deployedEarlier({ ...DATA, replicas: 2 });
    upgrade();
    run(commit('app', 0, taken(11, g, 2)));
    fail();
    expect(outcome()).toMatchObject({ ...WITH_DATA, message: expect.stringContaining('kept as a branch') });
    run(commit('app', 0, taken(12, g, 9)));
    expect(nextBase(state, task(), 0)).toMatchObject({ root: rootOf(10), chosen: true });
    expect(set()?.branches.map(({ root }) => root)).toEqual([rootOf(11), rootOf(12)]);
    expect(task().slots[1]?.state.kind).toBe('assigned');
    expect(nextBase(state, task(), 1)).not.toHaveProperty('chosen');
  });

  it('cannot replace a kept backup that had been restored before', () => {
    const { upgrade, fail, run, state, task, report, g } = deployedEarlier(DATA);
    for (const command of [desire('app', 'stopped'), choose('app', 0, 10), desire('app', 'running')]) run(command);
    run(assign('app', 0, g + 1, 'n1'));
    report({});
    upgrade();
    fail();
    run(commit('app', 0, taken(11, g + 1, 1)));
    expect(nextBase(state, task(), 0)?.root).toBe(rootOf(10));
  });

  it.each([
    ['app:2', paused('task-org restore app --at ')],
    ['app:1', WITH_DATA],
  ])('is paused if compose run has used another image on its data: %s', (image, expected) => {
    const { upgrade, fail, outcome, run, task } = deployedEarlier({ ...DATA, ...SERVICE, image: 'app:1' });
    const { service: _, backup: _backup, ...own } = task().spec;
    const spec = { ...own, name: 'migrate', image, group: 'app', oneOff: { service: 'app' } };
    run({ type: 'feature', name: 'stack.run', body: { id: 'migrate', spec } });
    run({ type: 'task.remove', taskId: taskId('migrate') });
    upgrade();
    fail();
    expect(outcome()).toMatchObject(expected);
  });

  const bind = { binds: [{ source: '/srv/db', target: '/db', readOnly: false }] };
  it.each<[string, Partial<TaskSpec>, object?]>([
    ['no backup holds /data', NO_BACKUP],
    ['no backup holds /srv/db', { ...DATA, ...bind }],
    ['no backup holds /srv/db', bind],
    ['may lack the last writes', DATA, {}],
    ['no backup from before', { ...DATA, replicas: 1 }, { root: rootOf('other') }],
    ['onPartition: keep', { ...DATA, onPartition: 'keep' }],
  ])('is paused if its data cannot be restored: %s', (why, spec, saved) => {
    const { upgrade, fail, outcome, run, set } = deployedEarlier(spec);
    if (why === 'no backup from before') run({ type: 'backup.drop', set: dataSetOf('app', 0), roots: [], all: true });
    upgrade(undefined, saved);
    fail();
    expect(outcome()).toMatchObject(paused(why));
    expect(outcome().message).toMatch(/task-org restart app.*task-org rollback app --to 1$/);
    expect(outcome().message?.includes('--with-data')).toBe(set() !== undefined);
  });

  it('is paused if an image volume has no backup', () => {
    const { upgrade, fail, outcome, run } = deployedEarlier({});
    run({ type: 'task.image-volumes', taskId: taskId('app'), specVersion: 1, volumes: [VOLUME] });
    upgrade();
    fail();
    expect(outcome()).toMatchObject(paused('no backup holds /data'));
  });

  it.each([
    [true, WITH_DATA],
    [false, paused('also written by other')],
  ])('in a group whose other member only reads: %s', (readOnly, expected) => {
    const { upgrade, fail, outcome, run, state } = deployedEarlier({});
    run(submit('owner', { ...DATA, stack: 'shop', runtime: 'process', command: OWNER_COMMAND }));
    const owner = () => state.tasks.get(taskId('owner'))?.slots[0];
    const g = (owner()?.generation.g ?? 0) + 1;
    run(assign('owner', 0, g, 'n1'));
    run(commit('owner', 0, taken(10, g, 1)));
    run(submit('other', { group: 'owner', onPartition: 'stop', volumes: [{ ...VOLUME, readOnly }] }));
    const member = { ...NO_BACKUP, group: 'owner' };
    upgrade(member);
    run({
      type: 'feature',
      name: 'rollout.advance',
      body: { taskId: 'app', revision: 2, step: { action: 'complete' } },
    });
    upgrade({ ...member, args: ['new'] }, { root: rootOf(10), isExact: true });
    fail();
    expect(outcome()).toMatchObject(expected);
    expect(owner()?.state.kind).toBe(readOnly ? 'pending' : 'assigned');
  });

  it('is paused if it replaced an unfinished update, although it never started itself', () => {
    const { upgrade, report, fail, outcome } = deployedEarlier({ ...DATA, ...SERVICE });
    upgrade({ args: ['first'] });
    report({ health: 'unhealthy' });
    upgrade();
    fail({ state: 'failed', startedAt: null });
    expect(outcome()).toMatchObject(paused('had not completed'));
  });
});

describe('a version that has served is paused', () => {
  it.each<[string, Partial<ReplicaFact>, Partial<ReplicaFact>]>([
    ['an earlier master saw it healthy', { health: 'healthy' }, CRASHED],
    ['only its machine saw it', { health: 'starting' }, { ...CRASHED, hasServed: true }],
    ['it ran for seconds without a check', {}, CRASHED],
  ])('if %s', (_, first, last) => {
    const { upgrade, report, wait, changeMaster, fail, outcome } = deployed(DATA, 14);
    upgrade();
    report(first);
    wait(3);
    changeMaster();
    fail(last);
    expect(outcome()).toMatchObject(paused('clients may have written'));
  });

  it('and a rollback with data spares the replicas that were not updated', () => {
    const { upgrade, fail, run, send, set, g } = deployed({ ...DATA, replicas: 2 });
    upgrade();
    fail({ ...CRASHED, hasServed: true });
    run(desire('app', 'stopped'));
    for (const slot of [0, 1]) run(commit('app', slot, taken(10 * (slot + 1) + 1, g, 2)));
    send('task.rollback', { to: 1, withData: true, untouched: [1] });
    expect([0, 1].map((slot) => set('app', slot)?.backups.at(-1)?.root)).toEqual([rootOf(10), rootOf(21)]);
  });
});

it.each<[string, Partial<TaskSpec>, Partial<TaskSpec>, Partial<ReplicaFact>, number?]>([
  ['has no data', {}, { args: ['new'] }, { ...CRASHED, hasServed: true }],
  ['only reads', { volumes: [{ ...VOLUME, readOnly: true }] }, { args: ['new'] }, CRASHED],
  ['changed only a limit', DATA, { memoryBytes: 1 << 24 }, { ...CRASHED, hasServed: true }],
  ['is in a cluster of version 8', NO_BACKUP, { args: ['new'] }, CRASHED, 8],
])('a task that %s is rolled back without its data', (_, spec, change, fact, version) => {
  const { upgrade, fail, outcome } = deployed(spec, version);
  upgrade(change, {});
  fail(fact);
  expect(outcome()).toMatchObject(PLAIN);
});

describe.each(['noReplication', 'noBackup'] as const)("the owner's choice %s", (field) => {
  const choice = { [field]: true };

  it('does not keep a failed limit in place, and outlasts its rollback', () => {
    const { upgrade, fail, outcome, task } = deployed(NO_BACKUP);
    upgrade({ ...choice, memoryBytes: 1 << 24 }, {});
    fail();
    expect(outcome()).toMatchObject(PLAIN);
    expect(task().spec).toMatchObject(choice);
  });

  it('does not return with a revision that had it', () => {
    const { run, send, task } = deployed({ ...NO_BACKUP, ...choice });
    run(update('app', { ...DATA, args: ['new'] }));
    send('task.rollback', { to: 1, withData: false });
    expect(task().spec.args).toEqual(['old']);
    expect(task().spec).not.toHaveProperty(field);
  });
});

describe('a failed version stays, and no data goes back,', () => {
  const NEVER_STARTED = { state: 'failed', startedAt: null } as const;
  const CONTAINER = { runtime: 'docker', image: 'app:1' } as const;
  const on = (name: string) => ({ networks: [{ name, aliases: [] }] });

  it('although it was never healthy and the backup from before is exact', () => {
    const { upgrade, fail, outcome, run, set, g } = deployed(DATA);
    upgrade();
    run(commit('app', 0, taken(11, g, 2)));
    fail();
    expect(outcome()).toMatchObject({ ...paused('task-org rollback app --to 1 --with-data'), slot: 'assigned' });
    expect([set()?.backups.at(-1)?.root, set()?.branches]).toEqual([rootOf(11), []]);
  });

  it.each<[string, Partial<TaskSpec>, Partial<TaskSpec>, Partial<ReplicaFact>]>([
    ['has the first volume', {}, { ...NO_BACKUP, args: ['new'] }, CRASHED],
    ['is reported as not started', NO_BACKUP, { args: ['new'] }, NEVER_STARTED],
    [
      'is labelled as using external data',
      { labels: { 'task-org.external-data': 'true' } },
      { args: ['new'] },
      CRASHED,
    ],
    ['is given the address of a database', { env: { DATABASE_URL: 'sealed' } }, { args: ['new'] }, CRASHED],
    [
      'shares a network with containers under Docker',
      { ...CONTAINER, networks: [{ name: 'old', aliases: [], dockerOn: nodeId('n1') }] },
      { args: ['new'] },
      CRASHED,
    ],
  ])('if it %s', (_, spec, change, fact) => {
    const { upgrade, fail, outcome } = deployed(spec);
    upgrade(change);
    fail(fact);
    expect(outcome()).toMatchObject(paused('It stays in place'));
  });

  const stays = paused('it may have changed the data of db');
  const proxy = { ports: [{ host: 443, container: 443, protocol: 'tcp' as const }] };
  it.each<[string, Partial<TaskSpec>, Partial<TaskSpec>, object]>([
    ['of its stack', { ...SERVICE, ...on('front') }, { stack: 'shop', ...on('back') }, stays],
    ['on the default network', {}, {}, stays],
    ['of another stack on its network', { ...SERVICE, ...on('back') }, { stack: 'data', ...on('back') }, stays],
    ['that it depends on', { ...on('front'), dependsOn: [{ task: 'db' }] }, on('back'), stays],
    ['that its machine reaches', on('host'), { image: 'postgres:17', ...on('back') }, stays],
    ['on another network, unlike', on('front'), on('back'), PLAIN],
    ['that is its reverse proxy, unlike', {}, proxy, PLAIN],
  ])('beside a task with data %s', (_, own, theirs, expected) => {
    const { upgrade, fail, outcome, run } = deployed({ ...CONTAINER, ...own });
    run(submit('db', { ...CONTAINER, ...DATA, ...theirs }));
    upgrade();
    fail();
    expect(outcome()).toMatchObject(expected);
  });

  it('unless no replica was replaced yet', () => {
    const { run, send, wait, task } = deployed({ ...CONTAINER, ...DATA });
    run(update('app', { ...CONTAINER, ...DATA, image: 'app:typo' }));
    send('rollout.fetched', { error: 'no such image' });
    wait(2);
    expect(task()).toMatchObject({ specVersion: 1, update: { status: 'rolled-back' } });
  });

  it('also if a further version fails before it replaces anything', () => {
    const { upgrade, fail, run, send, wait, outcome } = deployed({ ...CONTAINER, ...SERVICE });
    run(submit('db', { ...DATA, stack: 'shop' }));
    upgrade();
    fail();
    run(update('app', { ...CONTAINER, ...SERVICE, image: 'app:typo' }));
    send('rollout.fetched', { error: 'no such image' });
    wait(2);
    expect(outcome()).toMatchObject(paused('--to 1'));
  });

  it('until it has worked for a minute, which completes the update', () => {
    const { upgrade, fail, report, wait, outcome } = deployed(DATA);
    upgrade();
    fail();
    for (const restarts of [2, 3]) {
      report({ restarts });
      wait(50);
    }
    expect(outcome().status).toBe('paused');
    wait(20);
    expect(outcome()).toMatchObject({ status: 'completed', message: '', runs: 'new' });
  });
});

describe('a migration that is deployed with the new version', () => {
  const app: Partial<TaskSpec> = { ...SERVICE, replicas: 2, dependsOn: [{ task: 'migrate', condition: 'completed' }] };
  function migrating(fields: Partial<TaskSpec> = {}) {
    const cluster = deployed({ ...app, ...fields });
    const { run } = cluster;
    run(submit('db', { ...DATA, stack: 'shop' }));
    run(submit('migrate', { stack: 'shop', service: 'migrate' }));
    run(assign('migrate', 0, 1, 'n1'));
    run(update('migrate', { stack: 'shop', service: 'migrate', args: ['new'] }));
    cluster.upgrade();
    const versions = () => [0, 1].map((slot) => taskAt(cluster.task(), slot).spec.args[0]);
    const waitFor = (isBlocked: boolean) => {
      const cause = { kind: 'dependency', task: 'migrate', isBlocked } as const;
      for (const slot of [0, 1]) cluster.report({ slot, state: 'preparing', startedAt: null, cause });
    };
    return { ...cluster, versions, waitFor };
  }

  it('stops all old replicas, has no deadline, and does not bring them back if it fails', () => {
    const { versions, waitFor, wait, outcome, run } = migrating();
    expect(versions()).toEqual(['new', 'new']);
    waitFor(false);
    run({
      type: 'feature',
      name: 'rollout.advance',
      body: { taskId: 'migrate', revision: 2, step: { action: 'complete' } },
    });
    wait(400);
    expect(outcome().status).toBe('updating');
    waitFor(true);
    wait(2);
    expect(outcome()).toMatchObject(paused('its dependency migrate did not complete'));
    expect(outcome().message).toMatch(
      /task-org compose -p shop stop; task-org restore --stack shop --data-only --at \S+Z; task-org rollback app/,
    );
  });

  it('runs beside the old replicas of a task with its own update policy', () => {
    expect(migrating({ update: DEFAULT_UPDATE_POLICY }).versions()).toEqual(['old', 'old']);
  });
});

describe('a worker that is deployed with a service that it depends on', () => {
  const worker: Partial<TaskSpec> = { stack: 'shop', dependsOn: [{ task: 'app', condition: 'healthy' }] };

  it.each<[string, Partial<TaskSpec>, Partial<ReplicaFact>, string]>([
    ['loses its old version if that crashes beside their database', SERVICE, CRASHED, 'new'],
    ['loses its old version if that is left unhealthy', SERVICE, { health: 'unhealthy', error: UNHEALTHY }, 'new'],
    ['keeps its old version while that starts', SERVICE, { health: 'starting' }, 'old'],
    ['keeps its old version if that is a database', { ...SERVICE, ...DATA, image: 'postgres:17' }, CRASHED, 'old'],
  ])('%s', (_, app, fact, version) => {
    const { run, upgrade, fail, state } = deployed(app);
    run(submit('db', { ...DATA, stack: 'shop' }));
    run(submit('worker', { ...worker, args: ['old'] }));
    run(assign('worker', 0, 1, 'n1'));
    run(update('app', { ...app, args: ['new'] }));
    run(update('worker', { ...worker, args: ['new'] }));
    upgrade();
    fail(fact);
    const task = state.tasks.get(taskId('worker')) ?? expect.unreachable();
    expect(taskAt(task, 0).spec.args).toEqual([version]);
  });
});

describe('a Compose service', () => {
  it('may convert its data for longer than the timeout, and the update of its dependents waits', () => {
    const { upgrade, run, report, wait, outcome, state } = deployed({ ...DATA, ...SERVICE });
    run(submit('web'));
    run(assign('web', 0, 1, 'n1'));
    const web = () => state.tasks.get(taskId('web'));
    upgrade();
    run(update('web', { args: ['new'], dependsOn: [{ task: 'app', condition: 'healthy' }] }));
    report({ health: 'unhealthy', error: UNHEALTHY });
    wait(400);
    report({ state: 'starting', startedAt: null });
    wait(10);
    expect(outcome()).toMatchObject({ status: 'updating', runs: 'new' });
    expect(web()?.rollout?.held).toHaveLength(1);
    report({ health: 'healthy' });
    wait(9);
    expect(outcome()).toMatchObject({ status: 'completed', runs: 'new' });
    expect(web()?.rollout?.held).toHaveLength(0);
  });

  it('fails the update if it turns unhealthy after a check has passed, although it keeps running', () => {
    const { upgrade, report, wait, outcome } = deployed({ ...DATA, ...SERVICE });
    upgrade();
    report({ health: 'unhealthy', hasServed: true, error: UNHEALTHY, cause: { kind: 'unhealthy' } });
    wait(2);
    expect(outcome()).toMatchObject(paused(UNHEALTHY));
  });

  it('that keeps crashing between reports still times out', () => {
    const { upgrade, report, wait, outcome } = deployed({ ...DATA, ...SERVICE });
    upgrade();
    for (let restarts = 0; restarts < 110 && outcome().status === 'updating'; restarts++) {
      report({ health: 'starting', restarts });
      wait(3);
    }
    expect(outcome()).toMatchObject(paused('not healthy within'));
  });
});
