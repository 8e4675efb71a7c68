import { expect, it } from 'vitest';
import { setProjectReplication } from '#features/applications/compose/translate/replication.ts';
import { translateProject } from '#features/applications/compose/translate/stack.ts';
import { recordsApi } from '#test/fixtures/records-api.ts';
import { errorsOf, load } from './project.ts';

const file = (settings: Readonly<Record<string, string>> = {}): string => `name: shop
x-task-org: {${settings.project ?? ''}}
services:
  db: {image: a, volumes: ['db:/data'], x-task-org: {${settings.db ?? ''}}}
  app: {image: a, volumes: ['files:/data'], x-task-org: {${settings.app ?? ''}}}
  worker: {image: a, volumes: ['files:/data'], x-task-org: {${settings.worker ?? ''}}}
  proxy: {image: a, x-task-org: {${settings.proxy ?? ''}}}
  agent: {image: a, volumes: ['logs:/data'], deploy: {mode: global}}
volumes: {db: {}, files: {}, logs: {}}
`;

/** The number of copies, by replicated task. */
function copies(files: Parameters<typeof load>[0], flag?: 'sync' | 'none') {
  const project = load(files);
  setProjectReplication(project, flag);
  const { tasks } = translateProject(project);
  return Object.fromEntries(
    tasks.flatMap(({ spec }) => (spec.replication ? [[spec.name, spec.replication.copies]] : [])),
  );
}

it.each([
  [{}, undefined, {}],
  [{}, 'sync', { 'shop-db': 2, 'shop-app.volumes': 2 }],
  [{ project: 'replication: sync' }, undefined, { 'shop-db': 2, 'shop-app.volumes': 2 }],
  [{ project: 'replication: {copies: 3}' }, 'sync', { 'shop-db': 3, 'shop-app.volumes': 3 }],
  [{ project: 'replication: sync' }, 'none', {}],
  [{ db: 'replication: none' }, 'sync', { 'shop-app.volumes': 2 }],
  [{ db: 'backup: off', proxy: 'backup: 5s' }, 'sync', { 'shop-proxy': 2, 'shop-app.volumes': 2 }],
  [{ app: 'replication: none', worker: 'replication: sync' }, undefined, { 'shop-app.volumes': 2 }],
  [{ app: 'replication: sync', worker: 'replication: {copies: 3}' }, undefined, { 'shop-app.volumes': 3 }],
  [{ proxy: 'replication: sync' }, undefined, { 'shop-proxy': 2 }],
] as const)('%j with the flag %s', (settings, flag, expected) => {
  expect(copies(file(settings), flag)).toEqual(expected);
});

it('leaves a service without data unchanged, also in an included project', () => {
  const proxy = (text: string) => translateProject(load(text)).tasks.find(({ spec }) => spec.service === 'proxy');
  expect(proxy(file({ project: 'replication: sync' }))).toEqual(proxy(file()));
  const files = { 'compose.yaml': 'include: [inner.yaml]', 'inner.yaml': file({ project: 'replication: sync' }) };
  expect(copies(files)).toEqual({ 'shop-db': 2, 'shop-app.volumes': 2 });
});

it('names the line of a mistake', () => {
  expect(errorsOf(() => copies(file({ worker: 'replication: snyc' })))).toMatch(/compose.yaml:6.*expected sync, none/);
  expect(errorsOf(() => copies(file({ db: 'onPartition: keep' }), 'sync'))).toMatch(/compose.yaml:4.*never runs twice/);
});

it('warns when the flag has no effect', () => {
  const warnings = (text: string): string => {
    const project = load(text);
    setProjectReplication(project, 'sync');
    translateProject(project);
    return [...project.diagnostics.warnings].join();
  };
  expect(warnings(file())).not.toContain('replication');
  expect(warnings(file({ db: 'replication: none' }))).toContain('takes precedence over --replication sync');
});

it('a deployment keeps replication until it says none', async () => {
  const { state, call } = await recordsApi();
  const up = (options: object = {}, compose = file()) => call('POST', '/stacks', { compose, ...options });
  const replicated = () => [...state.tasks.values()].flatMap(({ spec }) => (spec.replication ? spec.name : []));
  expect((await up({ replication: 'sync' })).mounts).toContainEqual(
    expect.objectContaining({ service: 'db', reason: 'replicated, backed up' }),
  );
  expect(await up()).toMatchObject({ changed: false, warnings: [] });
  expect((await up({}, file({ db: 'replication: {copies: 3}' }))).warnings).toEqual([
    expect.stringContaining('shop-db needs 3 machines'),
  ]);
  expect((await up({}, file({ db: 'replication: none, backup: off' }))).error.message).toContain('was not changed');
  expect(replicated().sort()).toEqual(['shop-app.volumes', 'shop-db']);
  await up({ replication: 'none' });
  expect(replicated()).toEqual([]);
});

it('replicates a project that says nothing, and its plan tells what each mount survives', async () => {
  const { call, task } = await recordsApi(15);
  const mountOf = async (options: object) =>
    (await call('POST', '/stacks', { compose: file(), ...options })).mounts.find(
      ({ service }: { service: string }) => service === 'db',
    );
  expect(await mountOf({ replication: 'none', dryRun: true })).toMatchObject({ survives: true, reason: 'backed up' });
  expect(await mountOf({})).toMatchObject({ survives: true, reason: 'replicated, backed up' });
  expect(task('shop-db').spec.replication).toEqual({ copies: 2, minCopies: 1 });
});

it('calls only the mounts of replicated data replicated', () => {
  const services = {
    db: { image: 'a', volumes: ['own:/own', 'shared:/shared', './conf:/conf:ro', '/srv:/srv:ro'] },
    tool: { image: 'a', volumes: ['shared:/shared'] },
    cache: { image: 'a', volumes: ['cache:/cache'], 'x-task-org': { replication: 'none' } },
  };
  const volumes = { own: {}, shared: {}, cache: {} };
  const { mounts } = translateProject(
    load(JSON.stringify({ 'x-task-org': { replication: 'sync' }, services, volumes })),
  );
  const replicated = mounts.filter(({ reason }) => reason.startsWith('replicated, backed up'));
  expect(replicated.map(({ service, target }) => service + target)).toEqual(['db/own', 'db/shared', 'tool/shared']);
});
