import { existsSync, readdirSync, readFileSync, rmSync, statSync, symlinkSync } from 'node:fs';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import type { ProjectView, RevisionList } from '#features/applications/compose/files-schemas.ts';
import type { FilesDeployed } from '#features/applications/compose/schemas.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { TestCluster } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { changes, StoredStack } from '#test/fixtures/stored-files.ts';

// One peer without Docker. The services have no replicas, but a process holds a bind that two of them share.

let cluster: TestCluster;
beforeAll(async () => {
  cluster = await TestCluster.start(1);
});
afterAll(() => cluster.dispose());

const OK = { code: 0 };
const COMPOSE = `# The shop\r
include: [../common/tools.yaml]\r
services:\r
  web:\r
    image: web:\${TAG}\r
    scale: 0\r
    env_file: web.env\r
    secrets: [key]\r
    volumes: [./conf:/conf:ro, ./data:/data]\r
  worker: {image: worker, scale: 0, environment: [MODE=slow, FROM_SHELL], volumes: [./data:/data]}\r
secrets: {key: {file: ./key.txt}}\r
`;

describe('a stack from a folder', () => {
  let shop: StoredStack;
  const specs = async () =>
    (await shop.client.get<{ tasks: { document: TaskSpec }[] }>('/v1/export?stack=shop')).tasks.map(
      ({ document }) => document,
    );
  beforeAll(async () => {
    shop = new StoredStack(cluster, 'shop');
    shop.write('old/shop', {
      'compose.yaml': COMPOSE,
      '../common/tools.yaml': 'services: {tool: {image: tool, scale: 0, profiles: [tools]}}',
      '.env': 'TAG=1 # a comment\n',
      'web.env': 'PASSWORD=hunter2\n',
      'key.txt': 'first key',
      'conf/site.conf': 'first conf',
      'data/seed.txt': 'seed',
    });
    const env = { FROM_SHELL: 'used', UNUSED: 'never' };
    expect(await shop.compose('old/shop', '--profile tools up -d', env)).toMatchObject(OK);
  });

  it('keeps its files as written, with only the variables that they use, and encrypted', async () => {
    const { files, ...rest } = await shop.files();
    expect(rest).toEqual({ revision: 1, latest: 1, variables: { FROM_SHELL: 'used' } });
    expect(files[0]).toEqual({ path: 'compose.yaml', role: 'compose', text: COMPOSE });
    expect(files.map(({ path }) => path).sort()).toEqual(['../common/tools.yaml', '.env', 'compose.yaml', 'web.env']);
    const { records } = await shop.client.get<{ records: { value: string }[] }>('/v1/export');
    const stored = Buffer.concat(records.map(({ value }) => Buffer.from(value, 'base64url')));
    // The last is how gzip begins.
    for (const text of ['hunter2', 'The shop', '\x1f\x8b\x08\x00'])
      expect(stored.includes(text, 0, 'latin1')).toBe(false);
  });

  it('changes only the edited service, and stores a comment', async () => {
    expect(await shop.edit('', '')).toMatchObject({ changed: false, revision: 1 });
    expect(await shop.edit('The shop', 'Our shop')).toMatchObject({ changed: true, revision: 2 });
    expect(changes(await shop.edit('slow', 'fast'))).toEqual(['worker update']);
    await expect(shop.edit('fast', 'x', { basis: 2 })).rejects.toMatchObject({ code: 'refused' });
    const { files } = await shop.files();
    await expect(shop.client.json('PUT', `${shop.route}/files`, { files })).rejects.toThrow('exists already');
  });

  it.each([
    ['./conf:/conf:ro', './nginx.conf:/etc/nginx.conf', { line: 9 }, 'does not have nginx.conf'],
    ['./conf:/conf:ro', './html:/html:ro', { line: 9 }, 'does not have html'],
    ['image: worker', 'build: .', { line: 10 }, 'needs the project directory'],
    ['./key.txt', './other.txt', { line: 11 }, 'other.txt'],
    ['scale: 0\r', 'x-task-org: {mounts: {/data: pinned}}', { line: 9 }, 'the cluster has its present data'],
    ['    scale', '\tscale', { line: 6, column: 1 }, 'Tabs'],
  ])('refuses %j changed to %j at its line', async (before, after, place, message) => {
    const error = await shop.edit(before, after).catch((cause: unknown) => cause);
    const details = expect.arrayContaining([
      expect.objectContaining({ file: 'compose.yaml', ...place, message: expect.stringContaining(message) }),
    ]);
    expect(error).toMatchObject({ code: 'invalid_input', details });
  });

  it('is checked out into a folder from which up changes nothing, and works with -p alone', async () => {
    expect(await shop.compose('.', '-p shop checkout old')).toMatchObject({ code: 2 });
    expect(await shop.compose('.', '-p shop checkout new')).toMatchObject(OK);
    expect(readFileSync(shop.path('new/shop/conf/site.conf'), 'utf8')).toBe('first conf');
    expect(['.env', 'key.txt'].map((name) => statSync(shop.path(`new/shop/${name}`)).mode & 0o777)).toEqual([
      0o600, 0o600,
    ]);
    expect(await shop.plan('new/shop')).toEqual([]);
    expect(await shop.plan('.', '-p shop')).toEqual([]);
    expect(await shop.compose('.', '-p shop config --images')).toMatchObject({ stdout: 'tool\nweb:1\nworker\n' });
  });

  it('rolls back to the secrets and shipped files of a revision', async () => {
    const before = await specs();
    const { revision } = await shop.files();
    shop.write('new/shop', { 'key.txt': 'second key', 'conf/site.conf': 'second conf' });
    const up = await shop.compose('new/shop', 'up -d');
    expect(up).toMatchObject({ code: 0, stderr: expect.not.stringContaining('lack that edit') });
    expect(await specs()).not.toEqual(before);
    const rollback = await shop.edit('', '', { from: revision });
    expect(changes(rollback)).toEqual(['web update']);
    expect(rollback.warnings.flatMap((one) => /^(\S+) returns to its content/.exec(one)?.[1] ?? [])).toEqual([
      'key.txt',
      'conf',
    ]);
    expect(await specs()).toEqual(before);
  });

  it.skipIf(lacks('linux'))('tells an older folder of the edit, until that is answered', async () => {
    const up = (answer?: string) => shop.compose('old/shop', 'up -d', { FROM_SHELL: 'used' }, answer);
    expect(await up('n')).toMatchObject({
      code: 1,
      stdout: expect.stringMatching(/edited shop .*revision 3.*checkout DIR/s),
    });
    expect((await shop.files()).files[0]?.text).toContain('fast');
    expect(await up()).toMatchObject({ code: 1, stderr: expect.stringMatching(/lack that edit.*--yes/s) });
    expect(await shop.compose('old/shop', 'up -d --yes', { FROM_SHELL: 'used' })).toMatchObject(OK);
    expect(await up()).toMatchObject({ code: 0, stderr: expect.not.stringContaining('lack that edit') });
  });

  it('says what differs from its files after a partial up, or a change without them', async () => {
    shop.write('old/shop', { 'compose.yaml': COMPOSE.replace('slow', 'never') });
    expect(await shop.compose('old/shop', 'up -d web', { FROM_SHELL: 'used' })).toMatchObject(OK);
    expect((await shop.files()).outdated).toMatch(/^Only a part.* worker\.$/);
    await shop.edit('', '');
    expect((await shop.files()).outdated).toBeUndefined();
    const { text, version } = await shop.client.get<{ text: string; version: string }>(`${shop.route}/definition`);
    await shop.client.json('PUT', `${shop.route}/definition`, { text: text.replace('web:1', 'web:2'), version });
    expect((await shop.files()).outdated).toMatch(/changed without them.* web\.$/);
    const { items } = await shop.client.get<RevisionList>(`${shop.route}/revisions`);
    expect(items.slice(0, 3).map(({ origin, hasFiles }) => `${origin} ${hasFiles}`)).toEqual([
      'api false',
      'page true',
      'cli true',
    ]);
  });

  it('keeps its files after down, until down -v', async () => {
    rmSync(shop.path('old'), { recursive: true });
    expect(await shop.compose('.', '-p shop down')).toMatchObject(OK);
    expect(await shop.compose('.', '-p shop up -d')).toMatchObject({
      code: 0,
      stdout: expect.stringContaining('shop-web'),
    });
    expect(await shop.compose('.', '-p shop down -v --yes')).toMatchObject(OK);
    await expect(shop.files()).rejects.toMatchObject({ code: 'not_found' });
    const { records } = await shop.client.get<{ records: { key: string }[] }>('/v1/export');
    expect(records.filter(({ key }) => key.startsWith('stack'))).toEqual([]);
  });
});

it('gives a pasted ./data the volume that up makes of a missing folder', async () => {
  const blog = new StoredStack(cluster, 'blog');
  const service = { image: `a\${TAG}`, scale: 0, volumes: ['./data:/data'] };
  const text = JSON.stringify({ services: { a: service, b: service } });
  const files = [{ path: 'compose.yaml', role: 'compose', text }];
  const created = await blog.client.json<FilesDeployed>('PUT', `${blog.route}/files`, { files });
  expect(created).toMatchObject({
    revision: 1,
    unsetVariables: ['TAG'],
    mounts: [{ survives: true }, { survives: true }],
  });
  await cluster.untilRunning(1, 'blog-a.volumes');
  blog.write('blog', { 'compose.yaml': text });
  expect(await blog.plan('blog')).toEqual([]);
  const renamed = await blog.edit(text, text.replaceAll('./data', './other'), { dryRun: true });
  expect(renamed.leftData?.[0]?.message).toMatch(/would start without what the application wrote to the bind data/);
  await expect(blog.edit(text, text.replaceAll('./data', './other'))).rejects.toMatchObject({ code: 'refused' });
});

it('deploys a project that is too large to keep, and says so', async () => {
  const large = new StoredStack(cluster, 'large');
  large.write('large', { 'compose.yaml': `services: {a: {image: a, scale: 0}}\n${'# comment\n'.repeat(60_000)}` });
  expect(await large.compose('large', 'up -d')).toMatchObject({
    code: 0,
    stderr: expect.stringContaining('does not keep'),
  });
  expect(await large.client.get(`${large.route}/revisions`)).toMatchObject({ items: [{ hasFiles: false }] });
});

it('checks out nothing outside the folder, whatever the stored paths are', async () => {
  const odd = new StoredStack(cluster, 'odd');
  odd.write('odd', { 'compose.yaml': 'services: {a: {image: a, scale: 0, volumes: [./conf:/conf:ro]}}', 'conf/a': '' });
  odd.write('outside', { kept: '' });
  symlinkSync(odd.path('outside'), odd.path('odd/conf/link'));
  expect(await odd.compose('odd', 'up -d')).toMatchObject(OK);
  const { files } = await odd.files();
  const more = ['conf/link/x', odd.path('outside/y'), '../outside/z'].map((path) => ({ path, role: 'env', text: '' }));
  await odd.client.json('PUT', `${odd.route}/files`, { files: [...files, ...more], basis: 1 });
  expect((await odd.client.get<ProjectView>(`${odd.route}/project`)).project.files).toHaveLength(4);
  expect(await odd.compose('.', '-p odd checkout odd-copy')).toMatchObject(OK);
  expect(readdirSync(odd.path('outside'))).toEqual(['kept']);
  expect(existsSync(odd.path('odd-copy/outside/z'))).toBe(true);
});
