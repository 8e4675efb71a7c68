import { describe, expect, it } from 'vitest';
import { createCatalog } from '#core/state/catalog.ts';
import { isOneShot } from '#core/state/restarts.ts';
import { createState, dumpState, restoreState } from '#core/state/snapshot.ts';
import { applyEntry } from '#core/state/state.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { deploymentCommands } from '#features/applications/compose/core/commands.ts';
import { dependenciesToAwait, type Start, unmetDependency } from '#features/applications/compose/core/dependencies.ts';
import { claimOneShotStart, earlierRun, oneShotStarts } from '#features/applications/compose/core/one-shots.ts';
import { FEATURE_CORES } from '#features/cores.ts';
import { VERSION_SETTING } from '#model/cluster-version.ts';
import { encodeCommand } from '#model/command-codec.ts';
import type { Command } from '#model/commands.ts';
import type { ReplicaFact } from '#model/facts.ts';
import { logIndex, nodeId, wallMs } from '#model/ids.ts';
import type { TaskRecord } from '#model/records.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { assign, close, type Draft, desire, end, init, START } from '#test/core/state/fixtures.ts';
import { stateDigest } from '#test/core/state/state-digest.ts';
import { taskSpec } from '#test/model/fixtures.ts';

const META = { by: nodeId('n1'), at: wallMs(START) };
const policy = (name: TaskSpec['restart']['policy']): Pick<TaskSpec, 'restart'> => ({
  restart: { policy: name, maxAttempts: 0, backoffMs: 100, backoffCapMs: 30_000 },
});
const service = (name: string, fields: Partial<TaskSpec> = {}): TaskSpec =>
  taskSpec({ name, stack: 'shop', service: name, ...policy('no'), ...fields });
const AFTER_JOB = [{ task: 'job', condition: 'completed' as const, restart: true }];

function cluster(version = 15) {
  const state = createState(createCatalog(FEATURE_CORES));
  const run = (draft: Draft) =>
    applyEntry(state, logIndex(state.applied + 1), encodeCommand({ ...META, ...draft } as Command)).result;
  run(init);
  run({ type: 'setting.set', key: VERSION_SETTING, value: String(version) });
  const task = (name: string) => taskNamed(state, name) as TaskRecord;
  const g = (name: string): number => task(name).slots[0]?.generation.g ?? 0;
  return {
    state,
    run,
    task,
    deploy: (specs: TaskSpec[], options: { keepStopped?: string[]; recreate?: boolean } = {}): void => {
      const deployment = { name: 'shop', id: `d${state.applied}`, source: '', specs, ...options };
      for (const command of deploymentCommands(META, deployment)) expect(run(command)).toEqual({ ok: true });
    },
    place: (name: string) => expect(run(assign(task(name).id, 0, g(name) + 1, 'n1'))).toEqual({ ok: true }),
    lose: (name: string) => expect(run(close(task(name).id, 0, g(name)))).toEqual({ ok: true }),
    exit: (name: string, outcome: 'finished' | 'failed' = 'finished') => run(end(task(name).id, 0, g(name), outcome)),
    describe: (name: string): string =>
      `${task(name).desired} ${task(name).slots[0]?.state.kind} ${task(name).specVersion}`,
    claim: (name: string, nonce: string) => {
      const { id: taskId, specVersion } = task(name);
      const generation = { epoch: 1, g: g(name) };
      return run(claimOneShotStart.create(META, { taskId, slot: 0, generation, specVersion, nonce }));
    },
    report: (name: string, fields: Partial<ReplicaFact>): { copies: ReplicaFact[] } => {
      const key = { taskId: task(name).id, slot: 0, generation: { epoch: 1, g: g(name) } };
      const fact = { ...key, state: 'running', health: 'none', restarts: 0, startedAt: 1, exitCode: null, error: '' };
      return { copies: [{ ...fact, ...fields } as ReplicaFact] };
    },
  };
}

describe('up', () => {
  it('runs a completed job again, and leaves its dependents running', () => {
    const c = cluster();
    const specs = [service('job'), service('app', { dependsOn: AFTER_JOB })];
    c.deploy(specs);
    c.place('job');
    c.exit('job');
    c.place('app');
    c.deploy(specs);
    expect(['job', 'app'].map(c.describe)).toEqual(['running pending 2', 'running assigned 1']);
  });

  it.each([
    [15, 'running assigned 1'],
    [14, 'running assigned 2'],
  ])('applies a new restart policy at records version %i: %s', (version, expected) => {
    const c = cluster(version);
    const specs = (name: 'on-failure' | 'no'): TaskSpec[] => [
      service('db', policy(name)),
      service('app', { dependsOn: [{ task: 'db', restart: true }] }),
    ];
    c.deploy(specs('on-failure'));
    for (const name of ['db', 'app']) c.place(name);
    c.deploy(specs('no'));
    expect(['db', 'app'].map(c.describe)).toEqual([expected, expected]);
    expect(c.task('db').spec.restart.policy).toBe('no');
  });

  it.each([
    [15, 'running assigned 1'],
    [14, 'running assigned 2'],
  ])('applies another dependency at records version %i: %s', (version, expected) => {
    const c = cluster(version);
    const specs = (task: string): TaskSpec[] => [
      service('db'),
      service('cache'),
      service('app', { dependsOn: [{ task }] }),
    ];
    c.deploy(specs('db'));
    c.place('app');
    c.deploy(specs('cache'));
    expect([c.describe('app'), c.task('app').spec.dependsOn]).toEqual([expected, [{ task: 'cache' }]]);
  });

  it('starts no service beside the old version of a dependency that it updates', () => {
    const c = cluster();
    c.deploy([service('db')]);
    c.place('db');
    const facts = new Map([[META.by, c.report('db', { specVersion: 1 })]]);
    const waits = (isOrdered: boolean) =>
      unmetDependency(c.state, facts, [{ task: 'db', condition: 'healthy' }], isOrdered) !== undefined;
    expect(waits(true)).toBe(false);
    c.deploy([service('db', { args: ['new'] })]);
    expect([waits(true), waits(false)]).toEqual([true, false]);
  });

  it.each([
    [{}, 'running pending 2'],
    // As a commit deploys it. Were it stopped, no later commit would run it.
    [{ keepStopped: ['import'] }, 'running finished 1'],
  ])('gives an exited service a new restart policy with %o: %s', (options, expected) => {
    const c = cluster();
    c.deploy([service('import', policy('on-failure'))]);
    c.place('import');
    c.exit('import');
    c.deploy([service('import')], options);
    expect(c.describe('import')).toBe(expected);
  });

  it('replaces a container with --force-recreate although only its policy has changed', () => {
    const c = cluster();
    c.deploy([service('db', policy('on-failure'))]);
    c.place('db');
    c.deploy([service('db')], { recreate: true });
    expect(c.describe('db')).toBe('running assigned 2');
  });
});

describe('a one-shot service', () => {
  it('is one that is awaited, or has completed as it is defined now and has no clients', () => {
    const c = cluster();
    const ports = [{ host: 80, container: 80, protocol: 'tcp' as const }];
    const specs = [
      service('job'),
      service('app', { dependsOn: [...AFTER_JOB, { task: 'db' }] }),
      service('db'),
      service('web', { ports }),
      service('retried', policy('on-failure')),
      service('mail'),
    ];
    const oneShots = (): string[] => specs.map(({ name }) => name).filter((name) => isOneShot(c.state, c.task(name)));
    c.deploy(specs);
    expect(oneShots()).toEqual(['job']);
    for (const name of ['db', 'web', 'retried', 'mail']) {
      c.place(name);
      c.exit(name);
    }
    c.deploy(specs);
    expect(oneShots()).toEqual(['job', 'mail']);
    c.deploy([service('mail', { args: ['--serve'] })]);
    expect(oneShots()).toEqual(['job']);
  });

  it('fails over until it has started, and then runs again only when ordered to', () => {
    const c = cluster();
    const earlier = () => earlierRun(c.state, c.task('job'), 0, []);
    c.deploy([service('job')]);
    c.place('job');
    c.lose('job');
    c.place('job');
    expect(earlier()).toBeUndefined();
    expect([c.claim('job', 'a'), c.claim('job', 'a')]).toEqual([{ ok: true }, { ok: true }]);
    c.lose('job');
    c.place('job');
    expect(earlier()).toMatchObject({ outcome: 'failed', exitCode: null });
    expect(c.claim('job', 'b')).toMatchObject({ code: 'refused' });
    expect(stateDigest(restoreState(dumpState(c.state), c.state.applied, c.state.catalog))).toBe(stateDigest(c.state));

    c.run(desire(c.task('job').id, 'running', true));
    expect(c.claim('job', 'c')).toEqual({ ok: true });
    for (const desired of ['stopped', 'running'] as const) c.run(desire(c.task('job').id, desired));
    c.place('job');
    expect(c.claim('job', 'd')).toEqual({ ok: true });
    c.exit('job');
    expect(oneShotStarts.all(c.state).size).toBe(0);
  });
});

it.each([
  [{ state: 'running' }, undefined],
  [{ state: 'stopped', exitCode: 137 }, undefined],
  [{ state: 'failed', startedAt: null }, undefined],
  [{ state: 'finished', exitCode: 0 }, 'finished'],
  [{ state: 'failed', exitCode: 1 }, 'failed'],
  [{ state: 'stopping', exitCode: 0 }, 'failed'],
] as const)("ends a service whose lost machine's last report was %o as %s", (fields, outcome) => {
  const c = cluster();
  c.deploy([service('send')]);
  c.place('send');
  const report = c.report('send', fields);
  c.lose('send');
  c.place('send');
  expect(earlierRun(c.state, c.task('send'), 0, [report])?.outcome).toBe(outcome);
});

describe('after a failover, a service', () => {
  function failedOver(dependsOn: NonNullable<TaskSpec['dependsOn']>, dependency: string) {
    const c = cluster();
    const specs = [service(dependency), service('app', { dependsOn })];
    c.deploy(specs);
    for (const { name } of specs) c.place(name);
    const waits = (start: Partial<Start>): boolean => {
      const facts = start.facts ?? new Map();
      const whole = { slot: 0, after: undefined, waitedMs: 0, ...start, facts };
      return (
        unmetDependency(c.state, facts, dependenciesToAwait(c.state, c.task('app'), dependsOn, whole)) !== undefined
      );
    };
    c.lose('app');
    c.place('app');
    return { c, specs, waits };
  }

  it('waits for a dependency that is on its way, for a limited time', () => {
    const { c, waits } = failedOver([{ task: 'db', condition: 'healthy' }], 'db');
    const facts = (health: ReplicaFact['health']) => new Map([[META.by, c.report('db', { health })]]);
    expect([19_000, 20_000].map((waitedMs) => waits({ waitedMs }))).toEqual([true, false]);
    expect([299_000, 300_000].map((waitedMs) => waits({ waitedMs, facts: facts('starting') }))).toEqual([true, false]);
    expect([waits({ facts: facts('healthy') }), waits({ facts: facts('unhealthy') })]).toEqual([false, false]);
    expect([waits({ after: 'interruption' }), waits({ after: 'crash' })]).toEqual([true, false]);
    c.run(desire(c.task('db').id, 'stopped'));
    expect(waits({})).toBe(false);
  });

  it('waits without limit for a job that has yet to succeed, but not for a repeat of one that has', () => {
    const { c, specs, waits } = failedOver(AFTER_JOB, 'job');
    expect(waits({ waitedMs: 3_600_000 })).toBe(true);
    c.exit('job');
    c.deploy(specs);
    c.place('job');
    c.exit('job', 'failed');
    expect(waits({})).toBe(false);
  });
});
