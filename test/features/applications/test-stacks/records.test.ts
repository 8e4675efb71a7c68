import { describe, expect, it } from 'vitest';
import type { ControllerContext } from '#core/peer/controllers.ts';
import { createCatalog } from '#core/state/catalog.ts';
import { createState } from '#core/state/snapshot.ts';
import { apply } from '#core/state/state.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { stacks, stackTasks } from '#features/applications/compose/model.ts';
import { CONTROLLERS } from '#features/applications/test-stacks/core/controller.ts';
import { isolate } from '#features/applications/test-stacks/core/isolate.ts';
import { findingsOf, isFinal } from '#features/applications/test-stacks/core/judge.ts';
import {
  TEST_STACK_LIMITS,
  checkSchedules,
  failureLogs,
  lastCheck,
  pendingChecks,
  stackChecks,
  testStacks,
} from '#features/applications/test-stacks/model.ts';
import { FEATURE_CORES } from '#features/cores.ts';
import type { Command } from '#model/commands.ts';
import { logIndex, monoMs, nodeId } from '#model/ids.ts';
import type { TaskRecord } from '#model/records.ts';
import { admit, assign, end, HOUR, init, START, submit } from '#test/core/state/fixtures.ts';
import { taskSpec } from '#test/model/fixtures.ts';

const TEST_STACK = 'shop-copy-0000';
const SPECS = ['db', 'app'].map((service) =>
  taskSpec({
    ...{ name: `shop-${service}`, stack: 'shop', service, runtime: 'docker', image: service },
    networks: [{ name: 'shop_default', aliases: [] }],
    ...(service === 'app' && { dependsOn: [{ task: 'shop-db' }] }),
  }),
);

function cluster(realSpecs = SPECS, version = 14) {
  const state = createState(createCatalog(FEATURE_CORES));
  const world = { now: 0, wallOffset: 0, term: 1, lost: [] as string[] };
  const run = (draft: object) =>
    apply(state, logIndex(state.applied + 1), { ...draft, by: 'n1', at: START + world.now } as Command).result;
  const send = (name: string, body: object) => run({ type: 'feature', name, body });
  const deployment = (name: string, specs: object[]) => ({
    name,
    id: `${name}.${state.applied}`,
    source: '',
    parts: 0,
    specs,
    recreate: false,
    remove: [],
  });
  const begin = (fields = {}, name = TEST_STACK) => {
    const names = { stack: 'shop', testStack: name, node: nodeId('n2') };
    const { specs } = isolate(realSpecs, [], {
      ...names,
      hasFilesOf: () => true,
      memoryOf: () => 0,
      hostnameOf: () => undefined,
    });
    const testStack = {
      ...{ name, stack: 'shop', purpose: 'look', node: 'n2', createdAt: START, expiresAt: START + HOUR },
      ...{ absent: [], term: 1, snapshots: [], parts: [], notes: [], ...fields },
    };
    return send('stack-copy.begin', { copy: testStack, deployment: deployment(name, specs) });
  };
  let steps = CONTROLLERS.map((one) => one.create());
  function wait(ms: number): void {
    world.now += ms;
    const ctx = {
      ...{ state, self: 'n1', wall: START + world.now + world.wallOffset, consensus: { term: world.term } },
      condition: (id: string) => ({ kind: world.lost.includes(id) ? 'lost' : 'ok' }),
    } as unknown as ControllerContext;
    for (const step of steps) for (const command of step(ctx, monoMs(world.now)).commands ?? []) run(command);
  }
  function changeMaster(): void {
    world.term++;
    steps = CONTROLLERS.map((one) => one.create());
  }
  for (const draft of [
    { ...init, cluster: { ...(init as { cluster: object }).cluster, version } },
    admit('n2'),
    admit('n3'),
  ])
    expect(run(draft)).toMatchObject({ ok: true });
  expect(send('stack.deploy', deployment('shop', realSpecs))).toEqual({ ok: true });
  const records = () =>
    [...state.tables].flatMap(([prefix, table]) => [...table.keys()].map((key) => `${prefix}/${key}`)).sort();
  return {
    ...{ state, world, run, send, begin, wait, changeMaster, records, deployment },
    ending: () =>
      testStacks.get(state, TEST_STACK) ? undefined : state.events.at(-1)?.message.split('has ended: ')[1],
  };
}

describe("a test stack's records", () => {
  it.each([
    [14, 'copy'],
    [15, 'test stack'],
  ])('are announced at version %i as a %s, so that every member stores the same events', (version, noun) => {
    const c = cluster(SPECS, version);
    c.begin();
    c.send('stack-copy.end', { name: TEST_STACK, reason: 'x' });
    expect(c.state.events.filter(({ type }) => type.startsWith('stack.copy-')).map(({ message }) => message)).toEqual([
      `${TEST_STACK} is a temporary ${noun} of stack shop`,
      `the ${noun} ${TEST_STACK} of stack shop has ended: x`,
    ]);
  });

  it.each([
    ['stack-copy.end', { name: TEST_STACK, reason: 'x' }],
    ['stack.remove', { name: TEST_STACK, data: false }],
    ['stack.remove', { name: TEST_STACK, data: true }],
  ])('are all gone after %s %j, and the real ones are the same', (name, body) => {
    const c = cluster();
    const before = [c.records(), [...c.state.tasks.values()]];
    expect(c.begin()).toEqual({ ok: true });
    expect(stackTasks(c.state, TEST_STACK)).toHaveLength(2);
    expect(c.send(name, body)).toEqual({ ok: true });
    expect([c.records(), [...c.state.tasks.values()]]).toEqual(before);
  });

  it('never take the name of a stack, and ending such a name leaves that stack alone', () => {
    const c = cluster();
    const spec = taskSpec({ name: 'other', stack: TEST_STACK });
    c.send('stack.deploy', c.deployment(TEST_STACK, [spec]));
    expect(c.begin()).toMatchObject({ ok: false, code: 'name_in_use' });
    c.send('stack-copy.end', { name: TEST_STACK, reason: 'it could not begin' });
    expect(stacks.get(c.state, TEST_STACK)).toBeDefined();
    expect(taskNamed(c.state, 'other')).toBeDefined();
  });

  it('are limited in number', () => {
    const c = cluster();
    for (let i = 0; i < TEST_STACK_LIMITS.testStacks; i++) expect(c.begin({}, `shop-copy-${i}`)).toEqual({ ok: true });
    expect(c.begin()).toMatchObject({ ok: false, code: 'limit' });
  });

  it.each([
    { stack: TEST_STACK },
    { networks: [{ name: `${TEST_STACK}_default`, aliases: [] }] },
    { group: `${TEST_STACK}-db`, onPartition: 'stop' },
    { runsWith: `${TEST_STACK}-db` },
  ])('refuse a task with %j', (fields) => {
    const c = cluster();
    c.begin();
    const refusal = c.run(submit('guest', { runtime: 'docker', image: 'x', ...fields } as never));
    expect(refusal).toMatchObject({ ok: false, reason: expect.stringContaining('isolated test stack') });
  });
});

describe('the end of a test stack', () => {
  it("comes after its lifetime, whatever the master's wall clock says", () => {
    const c = cluster();
    c.world.wallOffset = 5 * HOUR;
    c.begin();
    c.wait(0);
    c.wait(HOUR - 1);
    expect(c.ending()).toBeUndefined();
    c.wait(1);
    expect(c.ending()).toBe('its time is over');
  });

  it('is not put off by a new master', () => {
    const c = cluster();
    c.begin();
    c.wait(0);
    c.changeMaster();
    c.wait(HOUR / 2);
    expect(c.ending()).toBeUndefined();
    c.wait(HOUR / 2);
    expect(c.ending()).toBe('its time is over');
  });

  it.each(['n2', 'n3'])('comes when %s fails', (node) => {
    const c = cluster();
    c.begin();
    c.world.lost = [node];
    c.wait(0);
    expect(c.ending()).toBe(`${node} is down`);
  });

  it('does not come for a machine that was down before, unless that has returned and failed again', () => {
    const c = cluster();
    c.begin({ absent: ['n3'] });
    c.world.lost = ['n3'];
    c.wait(0);
    expect(c.ending()).toBeUndefined();
    c.world.lost = [];
    c.wait(1000);
    c.world.lost = ['n3'];
    c.wait(1000);
    expect(c.ending()).toBe('n3 is down');
  });

  it('comes when its machine is drained', () => {
    const c = cluster();
    c.begin();
    expect(c.run({ type: 'peer.update', nodeId: 'n2', patch: { availability: 'drain' } })).toEqual({ ok: true });
    c.wait(0);
    expect(c.ending()).toBe('n2 is being drained or stopped');
  });

  it('comes with a new master, if the former one was judging it', () => {
    const c = cluster();
    c.begin({ purpose: 'check' });
    c.changeMaster();
    c.wait(0);
    expect(c.ending()).toBe('the master has changed');
  });
});

describe('checks', () => {
  const request = { waitTimeoutMs: 1000 };
  function finish(c: ReturnType<typeof cluster>, outcome: string, fields = {}): void {
    if (!pendingChecks.get(c.state, 'shop'))
      c.send('stack-check.request', { stack: 'shop', request: { ...request, ...fields } });
    const { id } = pendingChecks.get(c.state, 'shop') ?? {};
    c.send('stack-check.finish', { stack: 'shop', id, result: { outcome, at: 0, reason: '', notes: [] } });
  }

  it('run one at a time for a stack, and a cancelled one leaves neither a test stack nor a result', () => {
    const c = cluster();
    const before = c.records();
    c.send('stack-check.request', { stack: 'shop', request });
    const { id } = pendingChecks.get(c.state, 'shop') ?? {};
    expect(c.send('stack-check.request', { stack: 'shop', request })).toMatchObject({ ok: false });
    c.begin({ purpose: 'check' });
    c.send('stack-check.cancel', { stack: 'shop' });
    c.send('stack-check.finish', { stack: 'shop', id, result: { outcome: 'passed', at: 0, reason: '', notes: [] } });
    expect(c.records()).toEqual(before);
  });

  it('of older backups never hide the outcome for the newest', () => {
    const c = cluster();
    finish(c, 'failed');
    for (let i = 0; i < 2 * TEST_STACK_LIMITS.results; i++) finish(c, 'passed', { atMs: 5 });
    expect(lastCheck(c.state, 'shop')?.outcome).toBe('failed');
    expect(stackChecks.get(c.state, 'shop')?.passed).toBeUndefined();
    expect(stackChecks.get(c.state, 'shop')?.results).toHaveLength(TEST_STACK_LIMITS.results + 1);
  });

  it("keep the output of their last failure beside that of an update's trial", () => {
    const c = cluster();
    for (const [at, purpose] of ['check', 'check', 'update', 'update'].entries())
      c.send('stack-copy.keep-log', { stack: 'shop', log: { at, purpose, text: '' } });
    expect(failureLogs.get(c.state, 'shop')).toMatchObject([
      { at: 1, purpose: 'check' },
      { at: 3, purpose: 'update' },
    ]);
  });

  it('follow their schedule while the stack is up, and end with its data', () => {
    const c = cluster();
    const schedule = { ...request, cron: '0 * * * *', timezone: 'UTC', nextAt: START + 1 };
    c.send('stack-check.schedule', { stack: 'shop', schedule });
    c.wait(1);
    expect(pendingChecks.get(c.state, 'shop')).toMatchObject({ isScheduled: true, request });
    finish(c, 'passed');
    c.send('stack.remove', { name: 'shop', data: false });
    c.wait(2 * HOUR);
    expect([pendingChecks.get(c.state, 'shop'), checkSchedules.get(c.state, 'shop')?.cron]).toEqual([
      undefined,
      schedule.cron,
    ]);
    c.send('stack.remove', { name: 'shop', data: true });
    expect(c.records().filter((key) => key.startsWith('stack-check'))).toEqual([]);
  });
});

describe('the judgement of a test stack', () => {
  function judge(reports: Record<string, object>, elapsedMs: number, ended?: 'finished' | 'failed', specs = SPECS) {
    const c = cluster(specs);
    c.begin();
    const task = (service: string) => taskNamed(c.state, `${TEST_STACK}-${service}`) as TaskRecord;
    const g = task('db').slots[0]?.generation.g ?? 0;
    for (const service of ['db', 'app']) expect(c.run(assign(task(service).id, 0, g + 1, 'n2'))).toEqual({ ok: true });
    if (ended) c.run(end(task('db').id, 0, g + 1, ended));
    const replicas = ['db', 'app'].map((service) => ({
      ...{ taskId: task(service).id, slot: 0, generation: task(service).slots[0]?.generation },
      ...{ state: 'running', health: 'healthy', startedAt: 1, exitCode: null, restarts: 0, error: '' },
      ...reports[service],
    }));
    const observer = {
      state: c.state,
      facts: new Map([['n2', { copies: replicas }]]),
      isAlive: () => true,
      elapsed: () => elapsedMs,
    };
    const findings = findingsOf(observer as never, stackTasks(c.state, TEST_STACK));
    return [
      ...findings.map(({ task, phase }) => `${task.spec.service} ${phase}`),
      ...(isFinal(findings) ? ['final'] : []),
    ];
  }
  const waiting = { state: 'starting', startedAt: null };
  const crashing = { state: 'backoff', exitCode: 1, restarts: 3 };

  it.each([
    ['healthy services', {}, 0, []],
    [
      'an application that crashes while its database recovers',
      { db: { health: 'starting' }, app: crashing },
      1e6,
      ['app crashing', 'db checking'],
    ],
    [
      'one that crashes while the image of its database is on its way',
      { db: { ...waiting, cause: { kind: 'image-transfer' } }, app: crashing },
      1e6,
      ['db preparing', 'app crashing'],
    ],
    ['a service without a check that has just started', { app: { health: 'none' } }, 9000, ['app settling']],
    ['one that has kept running', { app: { health: 'none' } }, 10_000, []],
    ['a service that crashes while its database may be starting', { app: crashing }, 19_000, ['app starting']],
    ['one that keeps crashing', { db: crashing, app: waiting }, 20_000, ['db crashing', 'app starting', 'final']],
    [
      'a database that its application waits for',
      { db: { health: 'starting' }, app: waiting },
      1e6,
      ['db checking', 'app starting'],
    ],
    ['data that is being restored', { db: { ...waiting, cause: { kind: 'filling' } } }, 1e6, ['db preparing']],
    [
      'an image that nobody has',
      { db: { state: 'failed', startedAt: null, cause: { kind: 'image-missing' } } },
      20_000,
      ['db unprepared', 'final'],
    ],
    [
      'data that could not be restored at the first try',
      { db: { state: 'backoff', startedAt: null } },
      19_000,
      ['db starting'],
    ],
    [
      'data that cannot be restored',
      { db: { state: 'backoff', startedAt: null }, app: waiting },
      20_000,
      ['db unprepared', 'app starting', 'final'],
    ],
    [
      'a container that cannot be created',
      { db: { state: 'failed', startedAt: null } },
      20_000,
      ['db blocked', 'final'],
    ],
  ])('of %s', (_, reports, elapsedMs, expected) => expect(judge(reports, elapsedMs)).toEqual(expected));

  it.each(['finished', 'failed'] as const)('fails a service that has %s while the real one runs', (ended) =>
    expect(judge({}, 0, ended)).toEqual(['db failed', 'final']),
  );

  it.each([
    ['healthy', ['db failed', 'final']],
    ['completed', []],
  ] as const)(
    'of a service without restarts that exits with 0, where another waits until it is %s',
    (condition, expected) => {
      const specs = SPECS.map((spec) => ({
        ...spec,
        restart: { ...spec.restart, policy: 'no' as const },
        ...(spec.dependsOn && { dependsOn: [{ task: 'shop-db', condition }] }),
      }));
      expect(judge({}, 0, 'finished', specs)).toEqual(expected);
    },
  );
});
