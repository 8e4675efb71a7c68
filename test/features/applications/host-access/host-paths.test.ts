import { describe, expect, it } from 'vitest';
import { withHostPaths } from '#core/master/host-paths.ts';
import { place } from '#core/scheduling/scheduling.ts';
import type { Candidate } from '#core/scheduling/types.ts';
import { createCatalog } from '#core/state/catalog.ts';
import { withHostPins } from '#core/state/host-pins.ts';
import { createState } from '#core/state/snapshot.ts';
import { applyEntry } from '#core/state/state.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { expectSource } from '#features/applications/compose/cli/import-binds.ts';
import { importedPaths, outdatedBind } from '#features/applications/compose/core/bind-imports.ts';
import { deploymentCommands } from '#features/applications/compose/core/commands.ts';
import { removeStack } from '#features/applications/compose/core/removal.ts';
import { planDeployment } from '#features/applications/compose/core/plan.ts';
import { importSource } from '#features/applications/compose/service/bind-imports.ts';
import { decideHostPaths, keepUnchangedBinds } from '#features/applications/compose/service/host-paths.ts';
import { translateProject } from '#features/applications/compose/translate/stack.ts';
import { FEATURE_CORES } from '#features/cores.ts';
import { pinTask } from '#features/applications/host-access/core.ts';
import type { MachinePaths } from '#features/applications/host-access/survey.ts';
import { importCandidates } from '#model/bind-imports.ts';
import { VERSION_SETTING } from '#model/cluster-version.ts';
import { encodeCommand } from '#model/command-codec.ts';
import type { Command } from '#model/commands.ts';
import type { NodeFacts } from '#model/facts.ts';
import type { PathKind } from '#model/host-paths.ts';
import { logIndex, nodeId, wallMs } from '#model/ids.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { admit, assign, type Draft, init, START, submit } from '#test/core/state/fixtures.ts';
import { load } from '#test/features/applications/compose/project.ts';

const META = { by: nodeId('n1'), at: wallMs(START) };
const NODES = ['n1', 'n2', 'n3'];

/** By service: its volumes, or its Compose keys. */
type Services = Record<string, string[] | object>;
/** What n1, n2 and n3 have at every path. `down`: nothing is known of it. */
type Disks = readonly (PathKind | 'down' | 'unscanned')[];

function specsOf(services: Services, importedBinds: string[] = []): TaskSpec[] {
  const entries = Object.entries(services).map(([name, one]) => [
    name,
    { image: 'a', ...(Array.isArray(one) ? { volumes: one } : one) },
  ]);
  const project = load(JSON.stringify({ services: Object.fromEntries(entries) }));
  return translateProject({ ...project, importedBinds }).tasks.map(({ spec }) => spec);
}
const sourcesOf = (specs: readonly TaskSpec[]): string[] =>
  specs.flatMap(({ binds = [] }) => binds.map(({ source }) => source));

const surveyOf = (paths: readonly string[], disks: Disks): MachinePaths[] =>
  disks.map((kind, i) => ({
    id: nodeId(`n${i + 1}`),
    name: `n${i + 1}`,
    states:
      kind === 'down' || kind === 'unscanned'
        ? undefined
        : new Map(paths.map((path) => [path, { kind, summary: kind, identity: `disk ${i + 1}` }])),
  }));

function candidateOf(name: string, kind: Disks[number], paths: string[]): Candidate {
  const those = (...kinds: string[]): string[] => (kinds.includes(kind) ? paths : []);
  return {
    ...{
      id: nodeId(name),
      name,
      labels: { rack: name },
      os: 'linux',
      arch: 'x64',
      cpus: 1,
      memoryBytes: 1,
      gpus: 0,
      load: 0,
    },
    ...{ devices: [], runtimes: ['docker'], images: ['a'], canFence: true, replicasOf: new Map() },
    used: { cpus: 0, memoryBytes: 0, gpus: 0, replicas: 0, hostPorts: new Set() },
    hostAccess: {
      allow: ['/srv'],
      paths: those('data', 'empty', 'special'),
      empty: those('empty'),
      special: those('special'),
      missing: those('missing'),
    },
  };
}

function cluster() {
  const state = createState(createCatalog(FEATURE_CORES));
  const run = (draft: Draft) => {
    const { result } = applyEntry(state, logIndex(state.applied + 1), encodeCommand({ ...META, ...draft } as Command));
    expect(result).toMatchObject({ ok: true });
  };
  for (const draft of [init, admit('n2'), admit('n3')]) run(draft);
  run({ type: 'setting.set', key: VERSION_SETTING, value: '9' });
  return {
    state,
    run,
    deploy: (specs: TaskSpec[]) =>
      deploymentCommands(META, { name: 'shop', id: `d${state.applied}`, source: '', specs }).forEach(run),
    put(service: string, node: string): void {
      const task = taskNamed(state, `shop-${service}`);
      run(assign(task?.id ?? '', 0, (task?.slots[0]?.generation.g ?? 0) + 1, node));
    },
    /** The machine of each pending slot, or why the first machine was rejected. */
    placePending(disks: Disks): string[] {
      const tasks = [...state.tasks.values()];
      const paths = sourcesOf(tasks.map(({ spec }) => spec));
      const candidates = NODES.flatMap((name, i) =>
        disks[i] === 'down' ? [] : candidateOf(name, disks[i] ?? 'missing', paths),
      );
      const facts = new Map(candidates.map(({ id, hostAccess }) => [id, { resources: { hostAccess } } as NodeFacts]));
      const requests = tasks.flatMap(({ id, spec, slots }) =>
        slots.flatMap(({ slot, state: at }) =>
          at.kind === 'pending' ? { taskId: id, slot, spec, avoid: new Map() } : [],
        ),
      );
      const prepared = withHostPaths({ state, facts }, withHostPins(state, requests), candidates, (id) =>
        facts.has(id),
      );
      return place(prepared, candidates).map((one) => (one.ok ? one.node : (one.rejections[0]?.reason ?? '')));
    },
    decide(specs: TaskSpec[], disks: Disks, chosen?: string) {
      const plan = planDeployment(state, { name: 'shop', specs });
      const steps = plan.ok ? plan.steps : [];
      return decideHostPaths(
        state,
        steps.map(({ spec }) => spec),
        steps,
        surveyOf(sourcesOf(specs), disks),
        chosen === undefined ? undefined : nodeId(chosen),
      );
    },
  };
}

const WRITER = ['/srv/a:/a'];
const PAIR = { app: WRITER, cron: WRITER };
const EMPTY: Disks = ['empty', 'empty', 'empty'];
const MISSING: Disks = ['missing', 'missing', 'missing'];
const constrained = (constraint: string) => ({ volumes: WRITER, deploy: { placement: { constraints: [constraint] } } });

describe('placement of services with host paths', () => {
  it.each<[string, Services, Disks, unknown[]]>([
    [
      'writers and replicas stay together',
      { app: { volumes: WRITER, scale: 2 }, cron: WRITER },
      MISSING,
      ['n1', 'n1', 'n1'],
    ],
    [
      'nested paths and readers join',
      { a: ['/srv/a/x:/x'], b: ['/srv/a:/a:ro'], c: ['/srv/a/y:/y'] },
      EMPTY,
      ['n1', 'n1', 'n1'],
    ],
    ['they go to the data', PAIR, ['empty', 'missing', 'data'], ['n3', 'n3']],
    ['they go where all may run', { app: WRITER, cron: constrained('node.labels.rack==n2') }, EMPTY, ['n2', 'n2']],
    [
      'a named machine is a choice',
      { app: WRITER, cron: constrained('node.name==n2') },
      ['data', 'missing', 'empty'],
      ['n2', 'n2'],
    ],
    [
      'two named machines separate them',
      { app: constrained('node.name==n3'), cron: constrained('node.name==n2') },
      MISSING,
      ['n3', 'n2'],
    ],
    ['separate paths spread', { app: WRITER, cron: ['/srv/ab:/a'] }, MISSING, ['n1', 'n2']],
    [
      'readers alone spread over machines with the files',
      { app: { volumes: ['/srv/a:/a:ro'], scale: 2 } },
      ['empty', 'data', 'data'],
      ['n2', 'n3'],
    ],
    ['sockets are per machine', PAIR, ['missing', 'special', 'special'], ['n2', 'n3']],
    [
      'shared storage spreads',
      { app: { volumes: WRITER, scale: 2, 'x-task-org': { onNodeLoss: 'reschedule' } } },
      ['missing', 'data', 'data'],
      ['n2', 'n3'],
    ],
    [
      'a global service gets its own path',
      { app: { volumes: WRITER, deploy: { mode: 'global' } } },
      ['missing', 'data', 'data'],
      ['n1'],
    ],
    [
      'time zone files need nothing',
      { app: ['/etc/localtime:/etc/localtime:ro', '/etc/timezone:/tz:ro'] },
      MISSING,
      ['n1'],
    ],
    [
      'a machine that is down may have the data',
      { app: WRITER },
      ['missing', 'missing', 'down'],
      [expect.stringContaining('n3 is down')],
    ],
    [
      'every machine looks first',
      { app: WRITER },
      ['empty', 'empty', 'unscanned'],
      [expect.stringContaining('waits for n3')],
    ],
    [
      'create_host_path is honoured',
      { app: { volumes: [{ type: 'bind', source: '/srv/a', target: '/a', bind: { create_host_path: false } }] } },
      MISSING,
      [expect.stringContaining('create it there')],
    ],
  ])('%s', (_, services, disks, expected) => {
    const { deploy, placePending } = cluster();
    deploy(specsOf(services));
    expect(placePending(disks)).toEqual(expected);
  });

  it('later services follow the writer, and wait while its machine is down', () => {
    const { deploy, put, placePending } = cluster();
    deploy(specsOf({ ...PAIR, reader: ['/srv:/all:ro'] }));
    put('app', 'n3');
    expect(placePending(EMPTY)).toEqual(['n3', 'n3']);
    expect(placePending(['empty', 'data', 'down'])).toEqual(Array(2).fill(expect.stringContaining('/srv/a on n3')));
  });

  it("follows the operator's choice", () => {
    const { run, deploy, placePending } = cluster();
    run(pinTask.create(META, { task: 'shop-cron', replicas: 1, node: nodeId('n2'), paths: ['/srv/a'] }));
    deploy(specsOf(PAIR));
    expect(placePending(['data', 'missing', 'data'])).toEqual(['n2', 'n2']);
  });
});

describe('a deployment with host paths', () => {
  it.each<[Disks, RegExp | undefined]>([
    [['data', 'empty', 'down'], undefined],
    [['data', 'missing', 'data'], /several machines.*n1 \(\/srv\/a: data\), n2 \(\/srv\/a: missing\), n3.*--binds-on/],
    [['empty', 'missing', 'down'], /n3 does not answer/],
  ])('on %j asks %s', (disks, question) => {
    const { decide } = cluster();
    expect(decide(specsOf(PAIR), disks).blocked).toEqual(question && expect.stringMatching(question));
    expect(decide(specsOf(PAIR), disks, 'n1').blocked).toBeUndefined();
  });

  it('only warns of services on different machines while it changes none of them', () => {
    const { deploy, put, decide } = cluster();
    deploy(specsOf(PAIR));
    put('app', 'n1');
    put('cron', 'n2');
    expect(decide(specsOf({ ...PAIR, other: [] }), EMPTY)).toMatchObject({
      blocked: undefined,
      warnings: [expect.stringContaining('used by cron')],
    });
    expect(decide(specsOf({ ...PAIR, third: WRITER }), EMPTY).blocked).toContain('on different machines');
    expect(decide(specsOf(PAIR), EMPTY, 'n2').choices).toMatchObject([{ node: 'n2' }]);
  });

  it('asks before a running service writes a path whose files are elsewhere', () => {
    const { deploy, put, decide } = cluster();
    deploy(specsOf({ app: [] }));
    put('app', 'n1');
    expect(decide(specsOf({ app: WRITER }), ['missing', 'data', 'missing']).blocked).toContain(
      'n1 has nothing in /srv/a',
    );
  });

  it('says that a reader of a written path does not survive its machine', () => {
    const services = {
      app: { image: 'a', volumes: WRITER },
      reader: { image: 'a', volumes: ['/srv/a/x:/x:ro', '/usr/share/fonts:/b:ro'] },
    };
    const { mounts } = translateProject(load(JSON.stringify({ services })));
    expect(mounts.filter(({ survives }) => survives)).toMatchObject([{ target: '/b' }]);
  });

  it('does not restart a service of the last release for create_host_path', () => {
    const { state, deploy } = cluster();
    const volumes = [{ type: 'bind', source: '/srv/a', target: '/a', bind: { create_host_path: false } }];
    const kept = (fields: object) =>
      keepUnchangedBinds(state, 'shop', specsOf({ app: { volumes, ...fields } }), {}).specs;
    expect(kept({})[0]?.binds).toMatchObject([{ create: false }]);
    deploy(specsOf({ app: WRITER }));
    expect(kept({})).toEqual(specsOf({ app: WRITER }));
    expect(kept({ image: 'b' })[0]?.binds).toMatchObject([{ create: false }]);
  });
});

describe('--import-binds', () => {
  it('takes written data with the binds around it, and no path of the system', () => {
    const system = [
      '/',
      '/proc',
      '/dev/snd',
      '/run/x',
      '/var/run/docker.sock',
      '/etc/localtime',
      '/var/log',
      '/etc/passwd',
    ];
    const specs = specsOf({
      app: ['/srv/a/db:/db', '/srv/media:/media:ro', '/srv/logs:/logs', ...system.map((path, i) => `${path}:/m${i}`)],
      backup: ['/srv/a:/a:ro'],
      shipper: { volumes: ['/srv/logs:/logs:ro'], deploy: { mode: 'global' } },
    });
    expect(importCandidates(specs).flatMap(({ path, obstacle }) => (obstacle ? [] : path))).toEqual(['/srv/a']);
  });

  it('mounts one backed-up volume, also when only a reader is left', () => {
    const [owner, app, reader] = specsOf({ app: WRITER, reader: ['/srv/a/x:/x:ro'] }, ['/srv/a']);
    expect(sourcesOf([app, reader] as TaskSpec[])).toEqual([]);
    const name = owner?.volumes[0]?.name;
    expect(reader).toMatchObject({ group: owner?.name, volumes: [{ name, subPath: 'content/x' }] });
    const [alone] = specsOf({ reader: ['/srv/a/x:/x:ro'] }, ['/srv/a']);
    expect(alone).toMatchObject({ backup: {}, volumes: [{ name }] });
    expect(alone?.volumes[0]?.seed).toBeUndefined();
  });

  it('bars the original from its deployment until the data is deleted', () => {
    const { state, run, deploy } = cluster();
    const isBarred = (bind: string): boolean =>
      outdatedBind(state, specsOf({ app: [bind] })[0] as TaskSpec) !== undefined;
    deploy(specsOf({ app: WRITER }, ['/srv/a']));
    run(removeStack.create(META, { name: 'shop', data: false }));
    expect(['/srv/a:/a', '/srv/a/x:/a:ro', '/srv:/a', '/srv/ab:/a'].map(isBarred)).toEqual([true, true, true, false]);
    run(removeStack.create(META, { name: 'shop', data: true }));
    expect(importedPaths(state, 'shop')).toEqual([]);
  });

  it('reads only the machine where the services wrote, and only with all of them', () => {
    const { state, run, deploy, put } = cluster();
    const specs = specsOf(PAIR);
    const source = (disks: Disks) =>
      importSource(state, { name: 'shop', specs, path: '/srv/a' }, surveyOf(['/srv/a'], disks), undefined);
    const full: Disks = ['data', 'data', 'data'];
    expect(() => expectSource(source(full), 'disk 1', () => true, 'shop')).toThrow('several machines');
    deploy(specs);
    put('app', 'n2');
    expect(() => expectSource(source(full), 'disk 2', () => true, 'shop')).not.toThrow();
    expect(() => expectSource(source(full), 'disk 1', () => true, 'shop')).toThrow('are on n2, not on this machine');
    expect(() => expectSource(source(['data', 'down', 'data']), 'disk 1', () => true, 'shop')).toThrow(
      'does not answer',
    );
    expect(() => expectSource(source(full), 'disk 2', (service) => service === 'app', 'shop')).toThrow(
      'cron uses /srv/a too',
    );
    run(submit('outsider', { binds: [{ source: '/srv', target: '/srv', readOnly: true }] }));
    expect(source(full).obstacle).toContain('outsider');
  });
});
