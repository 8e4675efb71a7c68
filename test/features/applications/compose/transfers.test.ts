import { expect, it } from 'vitest';
import { deploymentCommands } from '#features/applications/compose/core/commands.ts';
import { stackFromText } from '#features/applications/compose/document.ts';
import { stacks } from '#features/applications/compose/model.ts';
import { planRegrouping, withoutOwnReplication } from '#features/applications/compose/service/regroup.ts';
import { dataSetOf } from '#model/backups.ts';
import { nodeId, wallMs } from '#model/ids.ts';
import type { ApiContext } from '#services/api/context.ts';
import { parseTask } from '#services/api/routes-tasks.ts';
import { assign, commit, START, taken } from '#test/core/state/fixtures.ts';
import { recordsApi } from '#test/fixtures/records-api.ts';

const file = (...services: string[]): string => `{name: s, volumes: {a: {}}, services: {${services.join()}}}`;
const service = (name: string, more = ''): string => `${name}: {image: a, volumes: ['a:/a'], ${more}}`;

it('a dry run names the move and what it restarts, and changes nothing', async () => {
  const { call, task } = await recordsApi();
  await call('POST', '/stacks', { compose: file(service('web')) });
  const plan = await call('POST', '/stacks', { compose: file(service('tool')), dryRun: true });
  expect(plan.warnings).toContainEqual(expect.stringContaining('s_a moves from s-web to s-tool.volumes'));
  expect(plan.steps).toContainEqual(expect.objectContaining({ service: 'web', action: 'update' }));
  expect(task('s-web').desired).toBe('running');
});

it('starts no renamed service beside the former one on its data', async () => {
  const { call, run, task } = await recordsApi();
  await call('POST', '/stacks', { compose: file(service('db')) });
  const compose = file(service('postgres'));
  const advice = 'db is no longer in the project, but still writes';
  expect((await call('POST', '/stacks', { compose })).error.message).toContain(advice);
  const blocked = async (body: object) => (await call('POST', '/stacks', { compose, dryRun: true, ...body })).blocked;
  expect(await blocked({})).toContain(advice);
  expect(await blocked({ removeOrphans: true })).toBeUndefined();
  expect(await blocked({ compose: file("dump: {image: a, volumes: ['a:/source']}") })).toBeUndefined();
  run({ type: 'task.desire', taskId: task('s-db').id, desired: 'stopped', restart: false });
  expect(await blocked({})).toBeUndefined();
});

it('a new holder stays replicated, with the settings that the next deployment gives it', async () => {
  const { state, call, task } = await recordsApi();
  await call('POST', '/stacks', { compose: file(service('web')), replication: 'sync' });
  const { tasks } = stackFromText({ compose: file(service('tool'), service('web')) });
  const documents = tasks.map(({ document }) => withoutOwnReplication(document));
  const clusterView = () => ({ state, facts: new Map(), isAlive: () => true });
  const api = {
    driver: { peer: { state: () => state }, clusterView },
    admit: (spec: unknown) => spec,
  } as unknown as ApiContext;
  const change = { stack: 's', specs: documents.map((document) => parseTask(api, document)), remove: [] };
  const owner = (await planRegrouping(api, { locate: async () => new Map() } as never, change, documents))?.specs[0];
  expect(owner?.replication).toEqual(task('s-web').spec.replication);
  expect(parseTask(api, documents[0], undefined, owner)).toEqual(owner);
});

it('refuses to move a volume that has no backup', async () => {
  const { call } = await recordsApi();
  const web = service('web', 'x-task-org: {backup: off}');
  await call('POST', '/stacks', { compose: file(web) });
  const { error } = await call('POST', '/stacks', { compose: file(web, service('tool')) });
  expect(error.message).toContain('s-web is not backed up');
});

it('commits a transfer only while its source is stopped and has no newer backup', async () => {
  const { state, call, run, task } = await recordsApi();
  await call('POST', '/stacks', { compose: file(service('old')) });
  const { id, slots } = task('s-old');
  const g = (slots[0]?.generation.g ?? 0) + 1;
  const [first, last] = [taken(1, g, 1), taken(2, g, 2, { parent: taken(1, g, 1).root })];
  const record = (backup: typeof first) => run({ ...commit('s-old', 0, backup), taskId: id } as never);
  run({ ...assign('s-old', 0, g, 'n1'), taskId: id } as never);
  expect(record(first)).toMatchObject({ ok: true });
  const deploy = (backup: typeof first) => {
    const specs = stackFromText({ compose: file(service('web')) }).tasks.map(({ spec }) => spec);
    const transfer = {
      basis: [
        { task: 's-old', root: backup.root },
        { task: 's-web', root: null },
      ],
      results: [{ task: 's-web', backup: { ...backup, holders: [...backup.holders] }, historyOf: 's-old' }],
      volumes: [{ volume: 's_a', task: 's-web' }],
    };
    const deployment = { name: 's', id: 'move', source: '', specs, remove: ['s-old'], transfer };
    return run(deploymentCommands({ by: nodeId('n1'), at: wallMs(START) }, deployment)[0] as never);
  };
  expect(deploy(first)).toMatchObject({ code: 'stale' });
  run({ type: 'task.desire', taskId: id, desired: 'stopped', restart: false });
  record(last);
  expect(deploy(first)).toMatchObject({ code: 'stale' });
  expect(state.taskNames.has('s-web')).toBe(false);
  expect(deploy(last)).toMatchObject({ ok: true });
  expect(state.dataSets.get(dataSetOf('s-web', 0))?.backups.map(({ root }) => root)).toEqual([first.root, last.root]);
  expect(stacks.get(state, 's')?.volumeHolders).toEqual({ s_a: 's-web' });
});
