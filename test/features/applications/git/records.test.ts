import { describe, expect, test } from 'vitest';
import type { ApiClient } from '#client/api-client.ts';
import { dumpState } from '#core/state/snapshot.ts';
import { seedPrefix } from '#features/data/project-volumes/document.ts';
import { checkDeployment } from '#features/applications/compose/core.ts';
import {
  isRetryDue,
  needsComparison,
  revisionOf,
  wantsTrial,
  windowAt,
} from '#features/applications/git/core/link-state.ts';
import { type Comparison, decide } from '#features/applications/git/core/decision.ts';
import { viewLink, viewLinkInDetail } from '#features/applications/git/core/views.ts';
import { gitProblems } from '#features/applications/git/core.ts';
import { sealCredentials } from '#features/applications/git/credentials.ts';
import { fetchStates, links, repositories } from '#features/applications/git/model.ts';
import { gitRestore } from '#features/applications/git/restore.ts';
import { resultOfError, whyNotNow } from '#features/applications/git/service/deploy-stack.ts';
import { endedUpdates } from '#features/applications/stack-updates/model.ts';
import { auditEntries } from '#features/cluster/api-access/core.ts';
import { createKeyRotationService } from '#features/cluster/key-rotation/service.ts';
import { judgeGit } from '#features/cluster/local-install/model.ts';
import { planGuard } from '#features/data/export/restore-guard.ts';
import { gitAlerts, updateAlerts } from '#features/monitoring/alerts/update-alerts.ts';
import { encodeCbor } from '#model/cbor.ts';
import { type ErrorCode, TaskOrgError } from '#model/errors.ts';
import type { ApiContext } from '#services/api/context.ts';
import { assign, HOUR } from '#test/core/state/fixtures.ts';
import { BROKEN, editedShop, OK, SERVICES, some, withApp } from '../stack-updates/edited-shop.ts';
import { FAILED, NOT_TRIED, PASSED } from '../stack-updates/master.ts';
import { DB, PORT, TIMING } from '../stack-updates/shop.ts';

const MINUTE = 60_000;
const KEYS = [new Uint8Array(32)];
/** Version N of the stack's files has the image app:N, except for these two. */
const [FAILING, COMMENTED] = [9, 8];
const servicesOf = (version: number) =>
  withApp(version === FAILING ? BROKEN : { image: `app:${version === COMMENTED ? 2 : version}` });
const digest = (version: number) => String(version).repeat(32);
const commitOf = (number: number) => ({ id: String(number).padEnd(40, 'c'), subject: `Commit ${number}` });
const refusal = (text: string) => ({ ok: false, reason: expect.stringContaining(text) });
const repository = (name: string, fields = {}) => ({
  ...{ name, url: `https://git.example/${name}.git`, ref: 'HEAD', paths: [], pollMs: MINUTE, policy: {} },
  ...{ sealed: sealCredentials(KEYS, name, { token: 'the-token' }), ...fields },
});

/** The stack `shop`, and the repository `home` that has not been polled yet. */
function home(services = SERVICES, settings = {}, version = 13) {
  const s = editedShop(services, version);
  const { state } = s;
  let commits = 0;
  const link = () => some(links.get(state, 'shop'));
  const view = () => viewLink(state, 'shop', link());
  function poll(fields: object, name = 'home') {
    const { version, requested } = some(fetchStates.get(state, name));
    s.accept('git.polled', { name, version, served: requested, ...fields });
  }
  /** Records a new commit with these versions of its stacks. */
  function push(versions: number | Record<string, number>, name = 'home') {
    const commit = commitOf(++commits);
    const stacks = Object.entries(typeof versions === 'number' ? { shop: versions } : versions).map(
      ([stack, version]) => ({ stack, path: stack, digest: digest(version) }),
    );
    poll({ scan: { id: commit.id, commit, stacks, warnings: [] } }, name);
  }
  /** The body of `git.deploy` for the latest files. */
  function deployBody() {
    const { stamp, latest } = link();
    const deployment = s.deployment(servicesOf(Number(latest.digest[0])));
    const after = { ...latest, paths: ['compose.yaml'], stored: latest.digest };
    return {
      stack: 'shop',
      stamp,
      after,
      deployment,
      update: { request: { ...TIMING, ...(wantsTrial(state, link()) && { try: true }) } },
    };
  }
  /** What the master does with the stack in a round. Returns its decision. */
  function compare(fields: Partial<Comparison> = {}) {
    if (!needsComparison(state, 'shop', link())) return 'nothing';
    const body = deployBody();
    const plan = checkDeployment(state, body.deployment);
    const changesTasks = plan.ok && plan.steps.some(({ action }) => ['create', 'update', 'remove'].includes(action));
    const found = { after: body.after, changesTasks, isDrifted: false, questions: [], withheld: [], ...fields };
    const { action, ...verdict } = decide(state, 'shop', link(), found);
    if (action === 'deploy' || action === 'link') s.accept('git.deploy', body);
    else
      s.accept('git.compared', {
        ...{ stack: 'shop', stamp: body.stamp, revision: revisionOf(state, 'shop'), reason: link().reason },
        ...{ state: action === 'hold' ? 'held' : 'invalid', ...verdict },
      });
    return action;
  }
  function deploy(version: number) {
    push(version);
    expect(compare()).toBe('deploy');
    return s.until();
  }
  s.accept('git.put', { repository: repository('home', settings) });
  const api = {
    driver: { peer: { state: () => state, clusterView: () => ({ isAlive: () => true }) } },
    clock: { wall: s.now, mono: () => 0 },
  } as unknown as ApiContext;
  return {
    ...{ ...s, link, view, poll, push, deployBody, compare, deploy, api },
    approve: (choices = {}, shown = view().digest) =>
      s.send('git.approve', { stack: 'shop', digest: shown, by: 'ann', choices }),
    /** The link's state, the version that it names as deployed, and the image that runs. */
    summary: () => [view().state, Number(link().deployed?.digest[0] ?? 0), s.specs().app?.image],
    alerts: () => [...updateAlerts(state, 0, s.now()), ...gitAlerts(state, s.now())],
    problems: () => gitProblems(state, s.now()).map(({ name, state: kind }) => `${name} ${kind}`),
  };
}
type Home = ReturnType<typeof home>;
const alertTypes = (h: Home) => h.alerts().map(({ type }) => type);

/** The stack runs version 1, and is linked. */
function linked(settings = {}, version = 13) {
  const h = home(SERVICES, settings, version);
  h.push(1);
  expect([h.compare(), ...h.summary()]).toEqual(['link', 'deployed', 1, 'app:1']);
  return h;
}

describe('with the policy to try it, a commit', () => {
  function trying() {
    const h = linked({ policy: { try: true } }, 14);
    h.push(2);
    h.compare();
    return { ...h, tried: (trial: object) => h.step({ action: 'tried', trial, digest: digest(0), suspects: [] }) };
  }

  test('that fails on the test stack has failed, and names the logs', () => {
    const h = trying();
    h.tried(FAILED);
    expect([h.compare(), ...h.summary(), h.link().failed]).toEqual(['nothing', 'failed', 1, 'app:1', [digest(2)]]);
    expect([alertTypes(h), h.leftovers()]).toEqual([['update.failed'], []]);
    expect(h.view()).toMatchObject({
      detail: expect.stringContaining('try shop --logs'),
      next: expect.stringMatching(/^push/),
    });
  });

  test('that cannot be tried for now is tried again', () => {
    const h = trying();
    h.tried({ ...NOT_TRIED, isTransient: true });
    expect([...h.summary(), h.link().failed, h.view().isRetrying, h.alerts()]).toEqual([
      'waiting',
      1,
      'app:1',
      [],
      true,
      [],
    ]);
  });

  test('that cannot be tried is held, and an approval deploys only that commit without a trial', () => {
    const h = trying();
    h.tried(NOT_TRIED);
    expect([h.compare(), h.view().state, h.link().failed, alertTypes(h)]).toEqual([
      'nothing',
      'held',
      [],
      ['git.held'],
    ]);
    expect(h.view().detail).toContain('could not be tried: no machine has room');
    h.approve();
    expect([h.compare(), h.latest().request.try, h.until()]).toEqual(['deploy', undefined, 'completed']);
    h.push(3);
    expect([h.compare(), h.latest().request.try]).toEqual(['deploy', true]);
  });

  test('gives way to a newer one, unless it has passed', () => {
    const h = trying();
    h.push(3);
    expect([h.active(), ...h.summary(), h.link().failed, h.alerts()]).toEqual([
      undefined,
      'pending',
      1,
      'app:1',
      [],
      [],
    ]);
    h.compare();
    h.tried(PASSED);
    h.push(4);
    expect([h.until(), ...h.summary()]).toEqual(['completed', 'pending', 3, 'app:3']);
  });
});

describe('a commit', () => {
  test('counts as deployed only once its update has completed', () => {
    const h = linked();
    expect([h.task('app').specVersion, endedUpdates(h.state, 'shop')]).toEqual([1, []]);
    h.push(2);
    expect(h.summary()).toEqual(['pending', 1, 'app:1']);
    h.compare();
    h.until('monitoring');
    expect([h.compare(), ...h.summary()]).toEqual(['nothing', 'deploying', 1, 'app:2']);
    h.until();
    expect([h.compare(), ...h.summary()]).toEqual(['nothing', 'deployed', 2, 'app:2']);
    expect([h.view().deployed, h.latest().edit?.commit]).toEqual([commitOf(2), commitOf(2)]);
    expect([alertTypes(h), h.problems()]).toEqual([['update.completed'], []]);
    h.expectSnapshot();
  });

  test('that leaves the files of a stack as they are does not touch its link', () => {
    const h = linked();
    const before = h.link();
    h.push({ shop: 1, blog: 1 });
    expect(h.link()).toBe(before);
  });

  test.each([
    [2, 'completed'],
    [FAILING, 'rolled-back'],
  ])('is deployed once, although its command is repeated or another master sends its own (%i)', (version, outcome) => {
    const h = linked();
    h.push(version);
    const [body, other] = [h.deployBody(), h.deployBody()];
    const verdict = { stack: 'shop', stamp: body.stamp, state: 'pending', reason: '' };
    h.accept('git.deploy', body);
    for (const state of ['preparing', 'monitoring', outcome]) {
      h.until(state);
      const before = h.link();
      const results = [h.send('git.deploy', body), h.send('git.deploy', other), h.send('git.compared', verdict)];
      expect(results).toMatchObject([{ ok: false }, { ok: false }, { ok: false, code: 'stale' }]);
      expect(h.link()).toBe(before);
    }
    expect(endedUpdates(h.state, 'shop').map(({ state }) => state)).toEqual([outcome]);
  });

  test('is not deployed by a command that was made before a newer commit', () => {
    const h = linked();
    h.push(2);
    const late = h.deployBody();
    h.push(3);
    expect([h.send('git.deploy', late), h.active()]).toMatchObject([{ code: 'stale' }, undefined]);
  });

  test.each([
    [2, 2, []],
    [FAILING, 1, [digest(FAILING)]],
  ])('that arrives during the update to version %i follows it', (first, deployed, failed) => {
    const h = linked();
    h.push(first);
    h.compare();
    h.until('starting');
    h.push(3);
    expect([h.compare(), h.view().state]).toEqual(['nothing', 'deploying']);
    h.until();
    expect([...h.summary(), h.link().failed]).toEqual(['pending', deployed, `app:${deployed}`, failed]);
    expect([h.compare(), h.until(), ...h.summary()]).toEqual(['deploy', 'completed', 'deployed', 3, 'app:3']);
  });

  test('whose update is postponed is tried again, without an alert', () => {
    const h = linked();
    h.push(2);
    h.compare();
    h.step({ action: 'postpone', reason: 'db waits for a machine' });
    expect([...h.summary(), h.link().failed, h.alerts(), h.leftovers()]).toEqual(['pending', 1, 'app:1', [], [], []]);
    expect([h.compare(), h.until(), ...h.summary()]).toEqual(['deploy', 'completed', 'deployed', 2, 'app:2']);
  });

  test('does not fail because a machine was lost', () => {
    const h = linked();
    h.push(2);
    h.compare();
    h.until('starting');
    h.loseMachineOf('db');
    h.until('preparing');
    expect(h.summary()).toEqual(['deploying', 1, 'app:1']);
    expect([h.until(), ...h.summary(), h.link().failed]).toEqual(['completed', 'deployed', 2, 'app:2', []]);
  });

  test('is in the audit log, with the person who approved it', () => {
    const h = linked({ policy: { approval: true } });
    h.push(2);
    h.compare();
    h.approve();
    h.compare();
    const entry = { user: 'git:home', method: 'PUT', path: '/v1/stacks/shop', node: 'n1' };
    expect([...auditEntries.all(h.state).values()]).toMatchObject([
      { ...entry, subject: 'commit 1ccccccccccc' },
      { ...entry, subject: 'commit 2ccccccccccc, approved by ann' },
    ]);
  });
});

describe('files that', () => {
  const ways: [string, number, string, (h: Home) => void][] = [
    ['failed', FAILING, 'it was rolled back, with the data from before: app: keeps exiting', (h) => h.deploy(FAILING)],
    [
      'were rolled back on request',
      2,
      'it was rolled back, with the data from before: a rollback was requested',
      (h) => {
        h.deploy(2);
        h.rollBack();
        h.until();
      },
    ],
    [
      'could not be pulled',
      2,
      'nothing was changed: no such image',
      (h) => {
        h.push(2);
        h.compare();
        h.step({ action: 'end', state: 'skipped', reason: 'no such image' });
      },
    ],
  ];

  test.each(ways)('%s are not tried again until a person says so', (_, version, reason, fail) => {
    const h = linked();
    fail(h);
    expect([...h.summary(), h.view().detail]).toEqual(['failed', 1, 'app:1', expect.stringContaining(reason)]);
    expect([alertTypes(h), h.problems()]).toEqual([['update.failed'], ['shop failed']]);
    h.accept('git.request-poll', { name: 'home' });
    h.push(version);
    expect(h.compare()).toBe('nothing');
    h.up(SERVICES);
    expect([h.compare(), h.view().state]).toEqual(['keep', 'failed']);
    h.push(1);
    expect([h.compare(), ...h.summary(), h.problems()]).toEqual(['keep', 'deployed', 1, 'app:1', []]);
    h.push(version);
    expect([h.compare(), ...h.summary()]).toEqual(['keep', 'failed', 1, 'app:1']);
    expect([h.approve(), h.compare()]).toEqual([OK, 'deploy']);
  });

  test('fail again after a retry stay failed, with one more alert', () => {
    const h = linked();
    h.deploy(FAILING);
    h.approve();
    expect([h.compare(), h.until(), h.compare(), h.view().state]).toEqual([
      'deploy',
      'rolled-back',
      'nothing',
      'failed',
    ]);
    expect(alertTypes(h)).toEqual(['update.failed', 'update.failed']);
  });

  test('were rolled back together with a later comment both count as failed', () => {
    const h = linked();
    h.deploy(2);
    h.push(COMMENTED);
    expect([h.compare(), ...h.summary()]).toEqual(['link', 'deployed', COMMENTED, 'app:2']);
    h.rollBack();
    expect([h.until(), ...h.summary()]).toEqual(['rolled-back', 'failed', 1, 'app:1']);
    h.push(2);
    expect([h.compare(), h.view().state]).toEqual(['keep', 'failed']);
  });

  test('were rolled back after a later commit was skipped no longer count as deployed', () => {
    const h = linked();
    h.deploy(2);
    h.push(3);
    h.compare();
    h.step({ action: 'end', state: 'skipped', reason: 'no such image' });
    expect([h.rollBack(), h.until(), ...h.summary()]).toEqual([OK, 'rolled-back', 'failed', 1, 'app:1']);
    h.push(2);
    expect([h.compare(), h.view().state]).toEqual(['keep', 'failed']);
  });

  test('failed in a new stack are not tried again, but a correction is', () => {
    const h = home({});
    expect([h.deploy(FAILING), h.compare(), ...h.summary()]).toEqual([
      'rolled-back',
      'nothing',
      'failed',
      0,
      undefined,
    ]);
    expect([h.deploy(2), ...h.summary()]).toEqual(['completed', 'deployed', 2, 'app:2']);
  });
});

describe('an obstacle outside git', () => {
  const DOWN = 'cannot pull app:2: connection refused';
  function failToPull(h: Home) {
    if (!needsComparison(h.state, 'shop', h.link())) h.accept('git.set-policy', { stack: 'shop', policy: null });
    expect(h.compare()).toBe('deploy');
    const during = h.alerts();
    expect(h.step({ action: 'postpone', reason: DOWN, isAfterError: true })).toEqual(OK);
    return during;
  }
  function failToCompare(h: Home, code: ErrorCode, stack = 'shop') {
    const link = some(links.get(h.state, stack));
    const verdict = resultOfError(h.api, stack, link, new TaskOrgError(code, 'no'));
    h.accept('git.compared', { stack, stamp: link.stamp, revision: revisionOf(h.state, stack), ...verdict });
  }

  test('is tried again after growing pauses, with one alert, until the commit is deployed', () => {
    const h = linked({}, 14);
    h.push(2);
    failToPull(h);
    expect([...h.summary(), h.link().failed, h.alerts(), h.leftovers()]).toEqual(['waiting', 1, 'app:1', [], [], []]);
    expect(h.view()).toMatchObject({
      ...{ detail: expect.stringContaining(DOWN), next: expect.not.stringContaining('push') },
      ...{ isRetrying: true, isComparing: false },
    });
    const [pauses, alerts] = [[] as number[], [] as unknown[]];
    for (let tries = 0; tries < 20; tries++) {
      let seconds = 0;
      for (; !isRetryDue(some(h.link().retry), h.now()); seconds++) h.advanceClock(1000);
      pauses.push(seconds);
      alerts.push(failToPull(h), h.alerts());
    }
    expect([pauses.slice(0, 7), pauses.slice(-2)]).toEqual([
      [5, 5, 5, 8, 12, 18, 27],
      [900, 900],
    ]);
    const alert = h.alerts();
    expect([alertTypes(h), h.problems()]).toEqual([['git.failing'], ['shop waiting']]);
    expect(alerts).toEqual([...Array(19).fill([]), ...Array(21).fill(alert)]);
    expect([endedUpdates(h.state, 'shop').length, h.task('app').specVersion]).toEqual([1, 1]);
    h.accept('git.request-poll', { name: 'home' });
    h.push(2);
    expect([h.compare(), h.until(), ...h.summary()]).toEqual(['deploy', 'completed', 'deployed', 2, 'app:2']);
    expect([alertTypes(h), h.link().retry]).toEqual([['update.completed'], undefined]);
    h.expectSnapshot();
  });

  test('does not delay the next commit', () => {
    const h = linked({}, 14);
    h.push(2);
    failToPull(h);
    h.push(3);
    expect([h.link().retry, h.compare()]).toEqual([undefined, 'deploy']);
  });

  test.each<[ErrorCode, string]>([
    ['invalid_input', 'invalid'],
    ['too_large', 'invalid'],
    ['disk_full', 'pending'],
    ['no_master', 'pending'],
    ['refused', 'waiting'],
    ['not_found', 'waiting'],
    ['name_in_use', 'waiting'],
    ['no_runtime', 'waiting'],
  ])('%s leaves the stack %s', (code, state) => {
    const h = linked({}, 14);
    h.push(2);
    failToCompare(h, code);
    expect(h.view()).toMatchObject({ state, isRetrying: state !== 'invalid' });
    expect(h.view().next?.includes('push a correction') ?? false).toBe(state === 'invalid');
  });

  test('that is another operation is no failure', () => {
    const h = linked({}, 14);
    h.push(2);
    const restore = { id: 'b'.repeat(32), what: 'restore of db', kind: 'restore', keepStopped: [] };
    h.accept('replacement.begin', { ...restore, tasks: [h.task('db').id] });
    failToCompare(h, 'refused');
    expect(h.view()).toMatchObject({ state: 'waiting', isRetrying: false, detail: expect.stringContaining('restore') });
  });

  test.each([
    [{}, 'completed', OK],
    [BROKEN, 'rolled-back', refusal('To swap ports, first move one stack to a free port')],
  ])('that is a port ends once its stack cannot need it again (%j)', (fields, outcome, result) => {
    const h = linked({}, 14);
    const take = () => h.send('stack.deploy', h.deployment({ web: { ports: [PORT] } }, 'blog'));
    h.push({ shop: 2, blog: 1 });
    expect(take()).toMatchObject(refusal('have stack shop give it up'));
    failToCompare(h, 'refused', 'blog');
    const isDue = () => needsComparison(h.state, 'blog', some(links.get(h.state, 'blog')));
    const deployment = h.deployment(withApp({ ...fields, ports: [{ ...PORT, host: 8081 }] }));
    h.accept('git.deploy', { ...h.deployBody(), deployment });
    h.until('starting');
    expect([take(), isDue()]).toMatchObject([refusal('is free once the update of stack shop has completed'), false]);
    expect([h.until(), isDue(), take()]).toMatchObject([outcome, true, result]);
  });

  test.each(['starting', 'monitoring'])('that is a machine which stays down in the state %s fails nothing', (state) => {
    const h = linked({}, 14);
    h.push(2);
    h.compare();
    h.until(state);
    h.machine.isAlive = false;
    for (let seconds = 0; seconds < 200; seconds++) h.tick();
    expect(h.latest().state).toBe(state);
    h.machine.isAlive = true;
    h.sick.add('app');
    h.tick();
    h.sick.clear();
    expect([h.until(), ...h.summary()]).toEqual(['completed', 'deployed', 2, 'app:2']);
  });

  test('that is the lost machine of a service with a host path does not pause the update', () => {
    const binds = [{ source: '/srv/media', target: '/media', readOnly: false }];
    const h = home({ db: DB, app: { binds } }, {}, 14);
    h.push(2);
    h.accept('git.deploy', { ...h.deployBody(), deployment: h.deployment({ db: DB, app: { binds, image: 'app:2' } }) });
    h.until('starting');
    h.loseMachineOf('app');
    h.machine.isAlive = false;
    for (let seconds = 0; seconds < 100; seconds++) h.tick();
    h.machine.isAlive = true;
    h.must(assign(h.task('app').id, 0, some(h.task('app').slots[0]).generation.g + 1, 'n1'));
    expect([h.until(), ...h.summary()]).toEqual(['completed', 'deployed', 2, 'app:2']);
  });

  test('that interrupts every attempt ends the downtime, and does not blame the commit', () => {
    const h = linked({}, 14);
    h.push(2);
    h.compare();
    while (h.until('starting') === 'starting') {
      h.loseMachineOf('db');
      h.tick();
    }
    expect(h.view()).toMatchObject({
      state: 'failed',
      next: 'remove the cause; to try it again: task-org git retry shop',
    });
  });
});

describe('a paused update', () => {
  function paused() {
    const h = linked();
    h.push(2);
    h.compare();
    h.until('monitoring');
    h.sick.add('app');
    expect(h.until()).toBe('paused');
    h.sick.clear();
    return h;
  }

  test('is reported once, and does not become deployed by a comparison', () => {
    const h = paused();
    expect([...h.summary(), alertTypes(h), h.problems()]).toEqual(['failed', 2, 'app:2', ['update.paused'], []]);
    expect(h.view().next).toBe('task-org compose -p shop update --status');
    h.approve();
    expect([h.compare(), h.view().state]).toEqual(['keep', 'failed']);
  });

  test('can be undone', () => {
    const h = paused();
    h.rollBack();
    expect([h.until(), ...h.summary(), h.link().failed]).toEqual(['rolled-back', 'failed', 1, 'app:1', [digest(2)]]);
  });

  test('holds a revert, which would start the old version on converted data', () => {
    const h = paused();
    h.push(1);
    expect([h.compare(), h.link().questions]).toEqual(['hold', [expect.stringContaining('its last update is paused')]]);
    h.approve();
    expect([h.compare(), h.until(), ...h.summary()]).toEqual(['deploy', 'completed', 'deployed', 1, 'app:1']);
  });
});

describe('a stack', () => {
  test('that has left git runs on, and is followed again when it returns', () => {
    const h = linked();
    expect(h.send('git.unlink', { stack: 'shop' })).toMatchObject(refusal('git still has it'));
    h.push({});
    expect([h.compare(), ...h.summary()]).toEqual(['nothing', 'missing', 1, 'app:1']);
    expect([alertTypes(h), h.approve()]).toMatchObject([['git.failing'], refusal('git no longer has it')]);
    h.push(1);
    expect([...h.summary(), h.alerts()]).toEqual(['deployed', 1, 'app:1', []]);
  });

  test.each([
    ['unlink', (h: Home) => h.accept('git.unlink', { stack: 'shop' }), 2],
    ['down', (h: Home) => h.down(), 0],
    ['git rm', (h: Home) => h.accept('git.remove', { name: 'home' }), 2],
  ])('that has left git is forgotten after %s', (_, act, tasks) => {
    const h = linked();
    h.push({});
    act(h);
    expect([links.all(h.state).size, h.problems(), h.state.tasks.size]).toEqual([0, [], tasks]);
  });

  test.each([false, true])('that is down is started by an approval, and by no commit (with data: %s)', (withData) => {
    const h = linked();
    h.down(withData);
    h.push(2);
    expect([h.compare(), h.view().state, h.problems()]).toEqual(['nothing', 'down', []]);
    h.approve();
    expect([h.compare(), h.until(), ...h.summary()]).toEqual(['deploy', 'completed', 'deployed', 2, 'app:2']);
  });

  test('that is down names the trash first, if that has its data', () => {
    const [kept, trashed] = [linked(), linked()];
    kept.down();
    expect(kept.view().next).toBe('to start it: task-org git approve shop');
    trashed.accept('stack.remove', { name: 'shop', data: true, trash: { seedPrefix: seedPrefix('shop'), sets: [] } });
    expect(trashed.view().next).toMatch(/^to get its data back: task-org restore shop --trash;/);
  });

  test('that is down is started by an approval without a new commit', () => {
    const h = linked();
    expect(h.approve()).toMatchObject(refusal('its latest commit is deployed'));
    h.down();
    expect([h.approve(), h.compare(), h.until(), ...h.summary()]).toEqual([
      OK,
      'deploy',
      'completed',
      'deployed',
      1,
      'app:1',
    ]);
  });

  test('that is taken down during its first update stays down', () => {
    const h = home({});
    h.push(1);
    h.compare();
    h.until('starting');
    h.down();
    h.push(2);
    expect([h.compare(), h.view().state]).toEqual(['nothing', 'down']);
  });

  test('that is stopped waits', () => {
    const h = linked();
    for (const name of ['db', 'app']) h.stop(name);
    h.push(2);
    expect(whyNotNow(h.api, 'shop', h.link())).toBe('the stack is stopped');
    expect(h.send('git.deploy', h.deployBody())).toMatchObject(refusal('it is stopped'));
    expect([...h.summary(), h.task('app').desired]).toEqual(['pending', 1, 'app:1', 'stopped']);
  });

  test('of one repository is ignored in another', () => {
    const h = linked();
    const before = h.link();
    h.accept('git.put', { repository: repository('other') });
    h.push(2, 'other');
    expect(gitProblems(h.state, h.now())).toMatchObject([
      { name: 'other', problem: 'shop is ignored, since stack shop follows the repository home' },
    ]);
    h.push({}, 'other');
    h.accept('git.remove', { name: 'other' });
    expect(h.link()).toBe(before);
  });

  test('that a later commit names is linked only with consent, even if the files are equal', () => {
    const h = home();
    h.push({ blog: 1 });
    h.push({ blog: 1, shop: 1 });
    expect([h.compare(), h.link().questions]).toEqual([
      'hold',
      [expect.stringContaining('that did not come from git')],
    ]);
    h.approve();
    expect([h.compare(), ...h.summary()]).toEqual(['link', 'deployed', 1, 'app:1']);
    expect(h.deploy(2)).toBe('completed');
  });

  test.each([
    [{ paths: ['*'] }, 'link'],
    [{ pollMs: HOUR }, 'hold'],
  ])('that is found after the change %j leads to: %s', (settings, action) => {
    const h = home();
    h.push({ blog: 1 });
    const { version } = some(fetchStates.get(h.state, 'home'));
    h.accept('git.put', { repository: repository('home', settings), replaces: version });
    expect(h.send('git.polled', { name: 'home', version, served: 0 })).toMatchObject({ code: 'stale' });
    h.push({ blog: 1, shop: 1 });
    expect(h.compare()).toBe(action);
  });
});

describe('the verdict', () => {
  const after = { digest: digest(2), paths: [], stored: digest(2) };

  test.each<[string, Partial<Comparison>]>([
    ['it was edited outside git (revision 2)', { isDrifted: true }],
    ['its files in conf.d have changed', { after: { ...after, undelivered: [{ name: 'conf.d', digest: digest(5) }] } }],
    ['git no longer has app.yml', { fileQuestions: ['git no longer has app.yml'] }],
    ['neither git nor the cluster sets KEY', { questions: ['neither git nor the cluster sets KEY'] }],
    ['Docker has this project on n1, n2', { underDocker: ['n1', 'n2'] }],
    ['a volume moves, so it would be deployed as by up', { irreversible: 'a volume moves' }],
    ['it needs more rights than a push has: a device', { privilege: 'a device' }],
  ])('holds a stack until it is approved: %s', (question, found) => {
    const h = linked();
    h.push(2);
    expect([h.compare(found), h.link().questions]).toEqual(['hold', [expect.stringContaining(question)]]);
    expect([...h.summary(), alertTypes(h)]).toEqual(['held', 1, 'app:1', ['git.held']]);
    h.approve();
    expect([h.compare(found), h.alerts()]).toEqual(['deploy', []]);
  });

  test('holds a stack that ran other files before git had it', () => {
    const h = home();
    h.push(2);
    expect([h.compare(), h.link().questions]).toEqual(['hold', ["git's files differ from what the stack runs"]]);
  });

  test('holds a new stack while another is missing', () => {
    const h = linked();
    h.push({ store: 1 });
    const found = { after, changesTasks: true, isDrifted: false, questions: [], withheld: [] };
    expect(decide(h.state, 'store', some(links.get(h.state, 'store')), found)).toEqual({
      action: 'hold',
      questions: [expect.stringContaining('shop has left git')],
    });
  });

  test.each<[string, (h: Home) => void, string]>([
    ['is still in git', () => {}, 'deploy'],
    ['is in git, but was taken down', (h) => h.down(), 'hold'],
    ['has left git, and was taken down', (h) => [h.push({ twin: 1 }), h.down()], 'hold'],
    [
      'has left git, and runs on unlinked',
      (h) => [h.push({ twin: 1 }), h.accept('git.unlink', { stack: 'shop' })],
      'hold',
    ],
    ['has left git', (h) => h.push({ twin: 1 }), 'hold'],
  ])('on a new stack with the mounts of one that %s', (_, act, action) => {
    const h = linked();
    h.push({ shop: 1, twin: 1 });
    act(h);
    const found = { after, changesTasks: true, isDrifted: false, questions: [], withheld: [], otherNames: ['shop'] };
    const questions = expect.arrayContaining([expect.stringContaining('under the name shop')]);
    expect(decide(h.state, 'twin', some(links.get(h.state, 'twin')), found)).toEqual({
      action,
      ...(action === 'hold' && { questions }),
    });
  });

  test.each<[string, Partial<Comparison>, string]>([
    ['a withheld bind', { withheld: ['./conf would lose files'] }, 'held'],
    ['what the allow-list refuses', { blocked: '/srv is not allowed' }, 'invalid'],
  ])('lets no approval override %s', (_, found, state) => {
    const h = linked();
    h.push(2);
    h.compare(found);
    h.approve();
    h.compare(found);
    expect(h.summary()).toEqual([state, 1, 'app:1']);
  });

  test("advises to adopt Docker's project before it asks for an entry in the allow-list", () => {
    const [h, found] = [linked(), { underDocker: ['n1'], blocked: '/srv is not allowed' }];
    h.push(2);
    expect([h.compare(found), h.link().questions]).toEqual(['hold', [expect.stringContaining('task-org adopt shop')]]);
    h.approve();
    expect(h.compare(found)).toBe('refuse');
  });

  test('keeps a change that was made without files, but asks before it undoes an edit', () => {
    const h = linked();
    h.up(withApp({ image: 'app:5' }));
    expect([h.compare(), ...h.summary()]).toEqual(['keep', 'deployed', 1, 'app:5']);
    h.up(withApp({ image: 'app:6' }));
    expect(h.compare({ isDrifted: true })).toBe('hold');
    h.push(6);
    expect([h.compare({ isDrifted: true }), ...h.summary()]).toEqual(['link', 'deployed', 6, 'app:6']);
  });

  test('takes an approval only for the questions and the files that were shown', () => {
    const h = linked();
    h.push(2);
    const unseen = h.view().digest;
    h.compare({ questions: ['first'] });
    expect([h.approve({}, unseen), h.approve()]).toMatchObject([{ code: 'stale' }, OK]);
    expect([h.compare({ questions: ['first', 'second'] }), h.link().questions]).toEqual(['hold', ['second']]);
    const shown = h.view().digest;
    h.push(3);
    expect([h.compare({ questions: ['first'] }), h.link().questions]).toEqual(['hold', ['first']]);
    expect(h.approve({}, shown)).toMatchObject({ code: 'stale' });
  });

  test("asks for each change if the policy says so, and the stack's policy wins", () => {
    const h = linked({ policy: { approval: true } });
    h.push(2);
    expect([h.compare(), h.view().detail]).toEqual(['hold', expect.stringContaining('waits for approval')]);
    h.approve();
    expect([h.compare(), h.until()]).toEqual(['deploy', 'completed']);
    h.push(3);
    expect(h.compare()).toBe('hold');
    h.accept('git.set-policy', { stack: 'shop', policy: { approval: false } });
    expect(h.compare()).toBe('deploy');
  });
});

describe('a window', () => {
  const window = { cron: '0 4 * * *', timezone: 'Europe/Paris', windowMs: HOUR };

  test.each([
    ['01T02:59', '01T03:00'],
    ['01T03:00', '01T03:00'],
    ['01T03:59', '01T03:00'],
    ['01T04:00', '02T03:00'],
  ])('at %s is the one from %s', (now, opens) => {
    const [at, opensAt] = [Date.parse(`2027-01-${now}Z`), Date.parse(`2027-01-${opens}Z`)];
    expect(windowAt(window, at)).toEqual({ opensAt, closesAt: opensAt + HOUR });
  });

  test('makes a commit wait, unless it is approved for now', () => {
    const h = linked({ policy: { window } });
    const why = () => whyNotNow(h.api, 'shop', h.link());
    h.push(2);
    expect(why()).toBe('its window opens at 2023-11-15T03:00:00.000Z');
    h.advanceClock(5 * HOUR);
    expect(why()).toBeUndefined();
    h.advanceClock(HOUR);
    h.approve();
    expect(why()).toBe('its window opens at 2023-11-16T03:00:00.000Z');
    h.approve({ now: true });
    expect(why()).toBeUndefined();
  });
});

describe('alerts', () => {
  test('leave out a server that has been down for less than 15 minutes, and then stay one alert', () => {
    const h = linked();
    const failAfter = (minutes: number) => {
      h.advanceClock(minutes * MINUTE);
      h.poll({ error: 'no answer' });
      return h.alerts();
    };
    expect([failAfter(0), failAfter(14), h.problems()]).toEqual([[], [], []]);
    const alerts = failAfter(2);
    expect(alerts).toMatchObject([{ type: 'git.failing', message: expect.stringContaining('no answer') }]);
    expect([failAfter(60), h.problems()]).toEqual([alerts, ['home unreachable']]);
    h.push(1);
    expect([h.alerts(), failAfter(1)]).toEqual([[], []]);
  });

  test('name at once a repository that has never been read', () => {
    const h = home();
    h.poll({ error: 'wrong token' });
    expect(alertTypes(h)).toEqual(['git.failing']);
  });

  test('have one for an invalid commit, however often it is compared', () => {
    const h = linked();
    h.push(2);
    h.compare({ blocked: 'not allowed' });
    const alerts = h.alerts();
    h.push({ shop: 2, blog: 1 });
    expect([h.alerts(), h.compare({ blocked: 'not allowed' }), h.alerts()]).toEqual([alerts, 'refuse', alerts]);
    expect(alertTypes(h)).toEqual(['git.failing']);
  });

  test('name a stack that could not be compared for 3 minutes', () => {
    const h = linked();
    h.push(2);
    h.accept('git.compared', { stack: 'shop', stamp: h.link().stamp, state: 'pending', reason: 'disk full' });
    expect(h.problems()).toEqual([]);
    h.advanceClock(4 * MINUTE);
    expect([h.problems(), alertTypes(h)]).toEqual([['shop pending'], ['git.failing']]);
  });
});

test.each([
  [{}, []],
  [
    { labels: { 'task-org.update': 'false', 'task-org.external-data': 'true' } },
    ['may change data outside the cluster'],
  ],
  [{ binds: [{ source: '/srv/media', target: '/media', readOnly: false }] }, ['no backup holds /srv/media of app']],
])('git show says whether a failure would pause, for %j', (app, causes) => {
  const h = home(withApp(app));
  h.push(1);
  expect(viewLinkInDetail(h.state, 'shop', h.link()).notes).toEqual(
    causes.map((cause) => expect.stringMatching(`^a failed update pauses instead of rolling back, since .*${cause}`)),
  );
});

test('the host key of the first contact stays pinned', () => {
  const h = home();
  for (const hostKey of ['ssh-ed25519 first', 'ssh-ed25519 second']) h.poll({ hostKey });
  expect(repositories.get(h.state, 'home')?.hostKey).toBe('ssh-ed25519 first');
});

test('a deployment from git and a restore of its data keep each other out', () => {
  const h = linked();
  const id = 'b'.repeat(32);
  const restore = () =>
    h.send('replacement.begin', {
      id,
      what: 'restore of db',
      kind: 'restore',
      tasks: [h.task('db').id],
      keepStopped: [],
    });
  h.push(2);
  expect(restore()).toEqual(OK);
  expect(whyNotNow(h.api, 'shop', h.link())).toContain('the restore of db is under way');
  expect(h.send('git.deploy', h.deployBody())).toMatchObject(refusal('the restore of db is under way'));
  h.accept('replacement.end', { id });
  expect([h.compare(), h.until('starting')]).toEqual(['deploy', 'starting']);
  expect(restore()).toMatchObject(refusal('the update of stack shop is under way'));
});

test('rotate-keys lists a repository among the credentials to replace', async () => {
  const { state } = home();
  const peer = { state: () => ({ ...state, peers: new Map() }) };
  let show = async (): Promise<unknown> => undefined;
  const app = { get: (_path: string, _route: object, handler: typeof show) => (show = handler), post: () => {} };
  createKeyRotationService().routes?.(app as never, { driver: { peer }, clusterId: 'c1', dataKeys: KEYS } as never);
  expect(await show()).toMatchObject({ credentials: [{ kind: 'git', names: ['home'] }] });
});

describe('a restored cluster', () => {
  function exportOf({ state }: Home) {
    const records = [...dumpState(state)]
      .filter(({ key }) => state.catalog.records.get(key.split('/')[0] ?? '')?.exportedSince && key.startsWith('git-'))
      .map(({ key, value }) => ({ key, value: Buffer.from(encodeCbor(value)).toString('base64url') }));
    return { clusterId: 'old', dataKeys: KEYS, records, settings: {}, tasks: [], images: [] };
  }

  test('follows its repositories with their keys, and remembers what has failed', async () => {
    const old = linked();
    old.deploy(FAILING);
    const [exported, h] = [exportOf(old), home()];
    const calls: [string, object][] = [];
    const client = { json: async (_: string, path: string, body: object) => calls.push([path, body]) };
    const feature = gitRestore(client as unknown as ApiClient, exported);
    expect(exported.records.map(({ key }) => [key, feature.ownsRecord(key)])).toEqual([
      ['git-repository/home', true],
      ['git-stack/shop', true],
    ]);
    for (const [, start] of feature.starts?.() ?? []) await start();
    const { sealed: _, ...settings } = repository('home');
    expect(calls).toEqual([
      ['/v1/import/git-stacks', { stack: 'shop', link: old.link() }],
      ['/v1/git/repositories', { ...settings, token: 'the-token' }],
    ]);
    h.accept('git.import-link', some(calls[0])[1]);
    h.push(FAILING);
    expect([h.link().attempt, h.compare(), ...h.summary()]).toEqual([undefined, 'keep', 'failed', 1, 'app:1']);
  });

  test('does not follow them in a rehearsal', async () => {
    const exported = exportOf(linked());
    const probed = { isOwn: false, answers: [], inUse: [], canIsolate: true, withheld: {} };
    const client = { json: async () => probed } as unknown as ApiClient;
    const guard = await planGuard(client, exported, [gitRestore(client, exported)], { mode: 'rehearse', isFull: true });
    expect([guard.isOn, guard.warnings[0]]).toEqual([true, 'left out: following the repository home']);
  });
});

test.each([
  [[], true, 'ok', 'git and ssh are installed'],
  [['ssh'], false, 'note', 'ssh is missing'],
  [['git', 'ssh'], true, 'warning', 'git and ssh are missing'],
])('doctor judges the missing programs %j (in use: %s) as %s', (missing, isUsed, status, detail) => {
  expect(judgeGit(missing, isUsed)).toMatchObject({ status, detail: expect.stringContaining(detail) });
});
