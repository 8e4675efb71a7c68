import { describe, expect, it } from 'vitest';
import type { ControllerContext } from '#core/peer/controllers.ts';
import { createCatalog } from '#core/state/catalog.ts';
import { createState, dumpState, restoreState } from '#core/state/snapshot.ts';
import { applyEntry } from '#core/state/state.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { missingImages, planImages } from '#features/applications/compose/cli/images-for-up.ts';
import { refreshIntervalMs } from '#features/applications/compose/cli/pull.ts';
import { oneOffDocument, overrideService, type RunFlags } from '#features/applications/compose/cli/run-document.ts';
import { applyUpFlags } from '#features/applications/compose/cli/up-overrides.ts';
import { deploymentCommands } from '#features/applications/compose/core/commands.ts';
import { dependenciesToAwait, unmetDependency } from '#features/applications/compose/core/dependencies.ts';
import {
  expectNoOneOffInterrupted,
  keepDeployed,
  notToStart,
  withConsequences,
  withMoves,
} from '#features/applications/compose/core/deploy-options.ts';
import { findVolumeSource } from '#features/applications/compose/core/one-off-volumes.ts';
import { claimStart, createOneOff, oneOffController } from '#features/applications/compose/core/one-offs.ts';
import { type Deployment, planDeployment } from '#features/applications/compose/core/plan.ts';
import { stacks } from '#features/applications/compose/model.ts';
import { translateProject } from '#features/applications/compose/translate/stack.ts';
import { FEATURE_CORES } from '#features/cores.ts';
import { VERSION_SETTING } from '#model/cluster-version.ts';
import { encodeCommand } from '#model/command-codec.ts';
import type { Command } from '#model/commands.ts';
import { logIndex, monoMs, nodeId, taskId, wallMs } from '#model/ids.ts';
import type { TaskRecord } from '#model/records.ts';
import { parseTaskDocument } from '#model/task-document.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { assign, close, type Draft, desire, end, init, POLICY, START } from '#test/core/state/fixtures.ts';
import { stateDigest } from '#test/core/state/state-digest.ts';
import { taskSpec } from '#test/model/fixtures.ts';
import { errorsOf, load, web } from './project.ts';

const META = { by: nodeId('n1'), at: wallMs(START) };
const mount = (name: string) => ({ name, path: `/${name}`, readOnly: false });
const service = (name: string, fields: Partial<TaskSpec> = {}): TaskSpec =>
  taskSpec({ name, stack: 'shop', service: name, onPartition: 'stop', ...fields });
const DB = service('db', { volumes: [mount('data')], backup: POLICY });
const oneOff = (name: string, fields: Partial<TaskSpec> = {}): TaskSpec =>
  taskSpec({ name, stack: 'shop', oneOff: { service: 'db' }, onPartition: 'stop', ...fields });

function cluster() {
  const state = createState(createCatalog(FEATURE_CORES));
  const run = (draft: Draft) =>
    applyEntry(state, logIndex(state.applied + 1), encodeCommand({ ...META, ...draft } as Command)).result;
  run(init);
  run({ type: 'setting.set', key: VERSION_SETTING, value: '9' });
  const task = (name: string) => taskNamed(state, name) as TaskRecord;
  const generation = (name: string): number => task(name).slots[0]?.generation.g ?? 0;
  return {
    state,
    run,
    task,
    generation,
    deploy: (specs: TaskSpec[], options: Partial<Deployment> = {}) =>
      deploymentCommands(META, { name: 'shop', id: `d${state.applied}`, source: '', specs, ...options })
        .map(run)
        .at(-1),
    plan: (specs: TaskSpec[]) => {
      const plan = planDeployment(state, { name: 'shop', specs });
      return plan.ok ? plan.steps : [];
    },
    start: (spec: TaskSpec, holder?: TaskSpec) =>
      run(createOneOff.create(META, { id: taskId(spec.name), spec, ...(holder && { holder }) })),
    place: (name: string) => expect(run(assign(task(name).id, 0, generation(name) + 1, 'n1'))).toEqual({ ok: true }),
    finish: (name: string) => run(end(task(name).id, 0, generation(name))),
    /** Runs the controller until it is content, while the machine reports replicas of `present`. */
    settle: (...present: string[]) => {
      const replicas = present.map((name) => ({ taskId: task(name).id, state: 'stopping' }));
      const ctx = {
        state,
        self: META.by,
        wall: META.at,
        isAlive: () => true,
        facts: new Map([[META.by, { copies: replicas }]]),
      };
      const step = () => oneOffController.create()(ctx as unknown as ControllerContext, monoMs(0)).commands ?? [];
      for (let round = 0; round < 4; round++) for (const command of step()) run(command);
      expect(step()).toEqual([]);
    },
  };
}

describe('a one-off task', () => {
  it('is created once and started once, and is stopped after its machine is lost', () => {
    const { state, run, task, start, place, settle } = cluster();
    const claim = (g: number, nonce: string) =>
      run(claimStart.create(META, { taskId: taskId('once'), generation: { epoch: 1, g }, nonce }));
    expect(start(oneOff('once', { autoRemove: true }))).toEqual({ ok: true });
    place('once');
    expect([claim(2, 'a'), claim(1, 'a'), claim(1, 'a'), claim(1, 'b')].map((result) => result?.ok)).toEqual([
      false,
      true,
      true,
      false,
    ]);
    run(close('once', 0, 1));
    place('once');
    expect(claim(2, 'c')).toMatchObject({ ok: false });
    settle();
    expect(start(oneOff('once', { autoRemove: true }))).toEqual({ ok: true });
    expect(task('once')).toBeUndefined();
    expect(oneOffController.isActive(state)).toBe(false);
  });

  it.for(['stopped', 'finished'])('leaves a %s service as it was, once its last backup is taken', (was) => {
    const { state, run, task, deploy, start, place, finish, settle } = cluster();
    deploy([DB]);
    place('db');
    if (was === 'stopped') run(desire(task('db').id, 'stopped'));
    else finish('db');
    const { spec, specVersion, desired, slots } = task('db');
    for (const name of ['one', 'two']) expect(start(oneOff(name, { group: 'db' }), DB)).toEqual({ ok: true });
    for (const name of ['db', 'one', 'two']) place(name);
    expect(stateDigest(restoreState(dumpState(state), state.applied, state.catalog))).toBe(stateDigest(state));
    expect(unmetDependency(state, new Map(), [{ task: 'db' }])).toBeDefined();
    finish('one');
    settle('db');
    expect(task('db')).toMatchObject({ desired: 'running', spec: { volumesOnly: true } });
    expect(deploy([DB])).toMatchObject({ ok: false, reason: expect.stringContaining('task-org stop two') });
    finish('two');
    settle('db');
    expect(task('db')).toMatchObject({ desired: 'stopped', spec: { volumesOnly: true } });
    settle();
    expect(task('db').spec).toEqual(spec);
    expect(task('db')).toMatchObject({ specVersion, desired, slots: [{ state: slots[0]?.state }] });
  });

  it('leaves only the data of a service that was never deployed, for down -v to find', () => {
    const { state, start, place, finish, settle } = cluster();
    start(oneOff('once', { group: 'db', autoRemove: true }), DB);
    for (const name of ['db', 'once']) place(name);
    finish('once');
    settle();
    expect([state.tasks.size, stacks.get(state, 'shop')?.dataOwners]).toEqual([0, ['db']]);
  });

  it('joins the deployed holder of its volumes, which a deployment may then not replace', () => {
    const { state, deploy, plan, start } = cluster();
    deploy([DB, service('files', { volumes: [mount('files')], backup: POLICY })]);
    const source = (names: string[], isCrashing = false) =>
      findVolumeSource(state, service('tool', { volumes: names.map(mount) }), undefined, () => isCrashing);
    expect(source(['data'])).toEqual({ group: 'db', usesProposed: false, warnings: [] });
    expect(source(['data'], true).holder).toEqual(DB);
    expect(() => source(['data', 'files'])).toThrow('no deployed task has all the volumes');
    const user = service('tool', { volumes: [mount('data'), { ...mount('tv'), from: 'tv' }] });
    expect(findVolumeSource(state, user, undefined, () => false).group).toBe('db');
    start(oneOff('once', { group: 'db' }));
    expectNoOneOffInterrupted(state, plan([DB]));
    expect(() => expectNoOneOffInterrupted(state, plan([{ ...DB, user: 'new' }]))).toThrow('would interrupt once');
  });

  const DEFAULTS = {
    tty: false,
    interactive: true,
    deps: true,
    env: [],
    envFromFile: [],
    label: [],
    volume: [],
    publish: [],
    capAdd: [],
    capDrop: [],
  };
  function specOf(flags: Partial<RunFlags>, words: string[] = []) {
    const lines = ['command: [serve]', 'ports: ["80:80"]', 'restart: always', 'volumes: [/tmp/x]', 'scale: 2'];
    const project = load(web(...lines));
    const own = project.services.get('web') ?? {};
    overrideService(project, own, words, { ...DEFAULTS, ...flags });
    const { document = {} } = translateProject(project).tasks[0] ?? {};
    const parsed = parseTaskDocument(
      JSON.parse(JSON.stringify(oneOffDocument(document, own, { ...DEFAULTS, ...flags, name: 'x' }))),
    );
    return parsed.ok ? parsed.spec : parsed.issues;
  }

  it("has neither the service's ports, names nor restarts, unless it asks for them", () => {
    expect(specOf({})).toMatchObject({
      args: ['serve'],
      ports: [],
      networks: [{ aliases: [] }],
      volumes: [],
      replicas: 1,
      restart: { policy: 'no' },
    });
    expect(specOf({ servicePorts: true, useAliases: true })).toMatchObject({
      ports: [{ host: 80 }],
      networks: [{ aliases: ['web'] }],
    });
    expect(
      specOf({ entrypoint: 'sh -c', publish: ['81:80'], env: ['A=b'], label: ['l=v'], volume: ['/srv:/s:ro'] }),
    ).toMatchObject({
      command: ['sh', '-c'],
      args: [],
      ports: [{ host: 81 }],
      env: { A: 'b' },
      labels: { l: 'v' },
      binds: [{ source: '/srv', readOnly: true }],
    });
    expect(errorsOf(() => specOf({ volume: ['./out:/out'] }))).toContain('would not reach this directory');
    expect(errorsOf(() => specOf({ volume: ['other:/out'] }))).toContain('mounts a volume other');
    expect(errorsOf(() => specOf({ publish: ['x'] }))).toContain('--publish x');
  });
});

describe('up', () => {
  const OWNER = taskSpec({ name: 'owner', stack: 'shop', onPartition: 'stop', volumes: [mount('data')] });
  const members = ['a', 'b'].map((name) => service(name, { group: 'owner' }));

  it("reports the members that restart with their group's owner, named or not", () => {
    const { state, deploy, plan } = cluster();
    deploy([OWNER, ...members]);
    const actions = (owner: TaskSpec) =>
      withConsequences(state, plan([owner, ...members.slice(0, 1)])).map(
        ({ spec, action }) => `${spec.name} ${action}`,
      );
    expect(actions({ ...OWNER, volumes: [mount('data'), mount('more')] })).toEqual([
      'owner update',
      'a restart',
      'b restart',
    ]);
    expect(actions({ ...OWNER, backup: POLICY })).toEqual(['owner update', 'a unchanged']);
  });

  it('reports a service that --binds-on moves', () => {
    const { deploy, plan, place } = cluster();
    deploy([DB]);
    place('db');
    const action = (node: string) => withMoves(plan([DB]), new Map([['db', nodeId(node)]]))[0]?.action;
    expect(['n1', 'n2'].map(action)).toEqual(['unchanged', 'restart']);
  });

  it('--no-recreate only scales, and refuses to split a volume', () => {
    const { state, deploy } = cluster();
    deploy([DB]);
    expect(keepDeployed(state, [{ ...DB, user: 'new', replicas: 2 }], ['db'])).toEqual([{ ...DB, replicas: 2 }]);
    expect(() => keepDeployed(state, [OWNER, { ...DB, group: 'owner' }], ['db'])).toThrow('cannot stay as it is');
  });

  it('--no-start leaves only unchanged services running, and -t reaches a replaced one', () => {
    const { state, deploy, task, place, finish } = cluster();
    deploy([service('job'), service('web'), service('same', { user: 'changed' })]);
    for (const name of ['job', 'web', 'same']) place(name);
    finish('job');
    const specs = ['job', 'web', 'same', 'new'].map((name) => service(name, { user: 'changed' }));
    deploy(specs, { keepStopped: notToStart(state, specs), graceMs: 1000 });
    expect(specs.map(({ name }) => `${task(name).spec.user} ${task(name).desired}`)).toEqual([
      'changed stopped',
      'changed stopped',
      'changed running',
      'changed stopped',
    ]);
    expect(task('web').stopOrder).toEqual({ graceMs: 1000, specVersion: 2 });
  });

  it('--no-deps does not wait for dependencies, until the next start', () => {
    const { state, run, deploy, task } = cluster();
    const dependsOn = [{ task: 'db' }];
    const start = { slot: 0, after: undefined, waitedMs: 0, facts: new Map() };
    const awaited = () => dependenciesToAwait(state, task('web'), dependsOn, start);
    deploy([DB]);
    deploy([service('web', { dependsOn })], { noDeps: true });
    expect(awaited()).toEqual([]);
    run(desire(task('web').id, 'running', true));
    expect(awaited()).toEqual(dependsOn);
    // As in Docker, a restart does not wait for a service that was stopped.
    run(desire(task('db').id, 'stopped'));
    expect(awaited()).toEqual([]);
  });

  it('--scale replaces the number in the file, and names what is wrong', () => {
    const project = load(web('deploy: {replicas: 2}'));
    applyUpFlags(project, { scale: ['web=3'], exitCodeFrom: 'web' });
    expect(translateProject(project).tasks[0]?.spec).toMatchObject({
      replicas: 3,
      restart: { policy: 'no' },
      update: { failureAction: 'continue' },
    });
    for (const text of ['web', 'web=-1', 'web=501', 'db=1'])
      expect(errorsOf(() => applyUpFlags(project, { scale: [text] }))).toContain(`--scale ${text}:`);
  });

  it('pulls a missing image first if up changes more than its service', () => {
    const first = (lines: string[], other = 'restart', hasImage = false): string[] => {
      const project = load(web(...lines));
      const steps = [
        { service: 'web', action: 'update', hasImage },
        { service: 'import', action: other, hasImage: true },
      ] as never;
      return missingImages(project, steps, planImages(project, steps, {}));
    };
    expect(first([])).toEqual(['web']);
    const others = ['build: .', 'scale: 0', 'platform: linux/arm64', 'pull_policy: always'].map((line) =>
      first([line]),
    );
    expect([first([], 'unchanged'), first([], 'restart', true), ...others].flat()).toEqual([]);
  });

  it('pulls or builds as pull_policy and --pull say', () => {
    const decide = (lines: string[], hasImage: boolean, flags = {}): string => {
      const { pulls, builds, unavailable } = planImages(load(web(...lines)), [{ service: 'web', hasImage }], flags);
      return pulls.get('web') ?? (builds[0] && 'build') ?? (unavailable[0] && 'fail') ?? 'nothing';
    };
    expect([
      decide([], false),
      decide(['pull_policy: always', 'build: .'], false),
      decide(['pull_policy: always'], true, { pull: 'missing' }),
      decide(['pull_policy: weekly'], true),
      decide(['pull_policy: never'], false),
      decide(['pull_policy: never', 'build: .'], false),
      decide(['pull_policy: build', 'build: .'], true),
    ]).toEqual(['nothing', 'always', 'nothing', 'weekly', 'fail', 'build', 'build']);
    expect(['daily', 'every_1h30m', 'always'].map(refreshIntervalMs)).toEqual([86_400_000, 5_400_000, undefined]);
    const misspelt = load(web('pull_policy: often'));
    expect(errorsOf(() => translateProject(misspelt))).toContain('pull_policy: expected always, never');
  });
});
