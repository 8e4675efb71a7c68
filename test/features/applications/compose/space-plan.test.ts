import { mkdirSync, mkdtempSync, readFileSync, rmSync, truncateSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, it, onTestFinished, vi } from 'vitest';
import type { ApiClient } from '#client/api-client.ts';
import { up } from '#features/applications/compose/cli/up.ts';
import { TaskOrgError } from '#model/errors.ts';
import { FeatureViews } from '#services/api/feature-views.ts';
import { assign, commit, taken } from '#test/core/state/fixtures.ts';
import { recordsApi } from '#test/fixtures/records-api.ts';

const [MIB, GIB] = [2 ** 20, 2 ** 30];
const service = (name: string, fields: object = {}) => ({
  name: `s-${name}`,
  stack: 's',
  service: name,
  image: 'a',
  volumes: [`${name}:/data`],
  ...fields,
});

/** n1, n2 and n3 with empty disks of these sizes. */
async function cluster(...diskBytes: number[]) {
  const api = await recordsApi();
  await api.call('PUT', '/cluster/settings', { replication: 'none' });
  const facts = diskBytes.map((size, i) => [
    `n${i + 1}`,
    { resources: { diskBytes: size, canReplicate: true }, load: { diskUsedBytes: 0 } },
  ]);
  const members = new Map(facts.map(([id]) => [id, { status: 'alive' }]));
  Object.assign(api.ctx.driver.peer, { facts: () => new Map(facts as []), members: () => members });
  return api;
}

/** Runs the service db on n1, with a backup on n1 and n2. */
async function withData(sizeBytes: number, ...diskBytes: number[]) {
  const api = await cluster(...diskBytes);
  await api.call('PUT', '/stacks/s', { tasks: [service('db')] });
  const { id, slots } = api.task('s-db');
  const g = (slots[0]?.generation.g ?? 0) + 1;
  for (const draft of [assign(id, 0, g, 'n1'), commit(id, 0, taken(1, g, 1, { sizeBytes }), 's-db')])
    expect(api.run(draft)).toEqual({ ok: true });
  const plan = (fields: object) => api.call('PUT', '/stacks/s', { tasks: [service('db', fields)], dryRun: true });
  return { ...api, plan };
}

it('a deployment and a conversion that turn replication on plan the same space', async () => {
  const { call, plan } = await withData(60 * GIB, 100 * GIB, 200 * GIB, 150 * GIB);
  const { space } = await plan({ replication: 'sync' });
  expect(space).toMatchObject([{ set: 's-db.0', fits: true, isUpload: false }]);
  expect(space[0].machines).toEqual([
    { machine: 'n2', holds: ['live', 'backup'], neededBytes: 60 * GIB, freeBytes: 200 * GIB },
    { machine: 'n3', holds: ['backup'], neededBytes: 60 * GIB, freeBytes: 150 * GIB },
    { machine: 'n1', holds: ['live'], neededBytes: 60 * GIB, freeBytes: 100 * GIB },
  ]);
  expect((await call('PUT', '/tasks/s-db/replication?dryRun=true', { replication: 'sync' })).space).toEqual(space);
  expect((await plan({ image: 'b' })).space).toBeUndefined();
});

it("a machine's quota counts", async () => {
  const { ctx, plan } = await withData(60 * GIB, 100 * GIB, 100 * GIB, 100 * GIB);
  expect((await plan({ replication: 'sync' })).space[0].machines[2].holds).toEqual(['backup']);
  const room = { backupRoomBytes: 50 * GIB, reclaimableBytes: 0, keepFreeBytes: GIB };
  Object.assign(ctx, { views: new FeatureViews([{ plannedRoom: async () => room }]) });
  expect((await plan({ replication: 'sync' })).space[0].machines[2]).toMatchObject({ machine: 'n3', holds: [] });
});

it('small data is planned only if it does not fit, and that blocks nothing', async () => {
  const roomy = await withData(500 * MIB, 9 * GIB, 9 * GIB, 9 * GIB);
  expect((await roomy.plan({ replication: 'sync' })).space).toBeUndefined();
  const tight = await (await withData(500 * MIB, 9 * GIB, 600 * MIB, 600 * MIB)).plan({ replication: 'sync' });
  expect(tight.space).toMatchObject([{ fits: false, shortage: 'copies', choices: ['no-replication', 'backup-off'] }]);
  expect(tight.blocked).toBeUndefined();
});

it('uploads add up, and one into an existing volume does not count', async () => {
  const { call } = await withData(MIB, 100 * GIB, 100 * GIB, 100 * GIB);
  const names = ['db', 'photos', 'videos'];
  const { space } = await call('PUT', '/stacks/s', {
    tasks: names.map((name) => service(name)),
    uploads: names.map((name) => ({ task: `s-${name}`, volume: name, bytes: 40 * GIB })),
    dryRun: true,
  });
  expect(space).toMatchObject([{ set: 's-photos.0' }, { set: 's-videos.0' }]);
  expect(space[1].machines.map(({ freeBytes }: { freeBytes: number }) => freeBytes / GIB)).toEqual([60, 60, 20]);
});

it('up shows the space of a large bind', async () => {
  const { call } = await cluster(400 * MIB, 400 * MIB, 400 * MIB);
  const cwd = mkdtempSync(join(tmpdir(), 'up-space-'));
  const notes = vi.spyOn(process.stderr, 'write').mockReturnValue(true);
  vi.spyOn(process.stdout, 'write').mockReturnValue(true);
  vi.stubEnv('DOCKER_HOST', 'unix:///nonexistent/docker.sock');
  onTestFinished(() => {
    vi.restoreAllMocks();
    vi.unstubAllEnvs();
    rmSync(cwd, { recursive: true });
  });
  mkdirSync(join(cwd, 'photos'));
  writeFileSync(join(cwd, 'photos', 'one'), '');
  truncateSync(join(cwd, 'photos', 'one'), 70 * MIB);
  writeFileSync(join(cwd, 'compose.yaml'), 'name: s\nservices: {web: {image: a, volumes: ["./photos:/photos"]}}');
  const json = async (method: string, route: string, body?: object): Promise<object> => {
    if (route === '/v1/mounts/projects/s') return { items: [] };
    if (method !== 'PUT') throw new TaskOrgError('unreachable', 'no peer');
    return await call('PUT', route.slice('/v1'.length), body);
  };
  const readFile = (path: string) => (path.endsWith('/compose.yaml') ? readFileSync(path, 'utf8') : undefined);
  const get = (route: string) => json('GET', route);
  await up({ json, get } as unknown as ApiClient, { cwd, environment: {}, readFile }, [], { dryRun: true });
  const shown = /too little space for s-web\.0, which has at most 70 MiB:.*n1 needs 140 MiB .* has 400 MiB free/s;
  expect(notes.mock.calls.join('')).toMatch(shown);
});
