import { execFileSync } from 'node:child_process';
import { linkSync, mkdirSync, readFileSync, renameSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { buffer } from 'node:stream/consumers';
import { afterAll, beforeAll, beforeEach, expect, it } from 'vitest';
import { apiSocket } from '#chaos/scenario/peer-command.ts';
import { ApiClient } from '#client/api-client.ts';
import { imageVolumeAt } from '#model/data-paths.ts';
import { packFiles, readFiles } from '#services/archive/pack.ts';
import { setKeptXattr } from '#storage/snapshots/tree.ts';
import { TestCluster } from '#test/fixtures/cluster.ts';
import { composeLabels, ListingEngine } from '#test/fixtures/docker-project.ts';
import { withEnvironment } from '#test/fixtures/environment.ts';

// `up` beside a project that ran under Docker. No container runs here, so the stored data is read with GNU tar.
// test/soak/moving-in.test.ts has real engines.

let cluster: TestCluster;
let client: ApiClient;
let engine: ListingEngine;

beforeAll(async () => {
  cluster = await TestCluster.start(1);
  client = new ApiClient({ host: apiSocket(cluster.dataDir(1)) });
  engine = new ListingEngine(cluster.dir);
  await engine.listen();
});
beforeEach(() => void Object.assign(engine, { containers: [], networks: [], hangs: false, onListing: () => {} }));
afterAll(async () => {
  engine?.close();
  await cluster?.dispose();
});

const cli = (...args: string[]) => withEnvironment({ DOCKER_HOST: engine.host }, () => cluster.cli(1, args));
const compose = (name: string, ...args: string[]) =>
  cli('compose', '-f', join(cluster.dir, name, 'compose.yaml'), ...args);
const up = (name: string, ...flags: string[]) => compose(name, 'up', '--no-start', ...flags);
const storedSets = async (): Promise<string[]> =>
  (await client.get<{ items: { id: string }[] }>('/v1/volumes')).items.map(({ id }) => id);
const tar = async (set: string, ...args: string[]): Promise<string> =>
  execFileSync('tar', args, { input: await buffer(await client.stream('GET', `/v1/volumes/${set}/files`)) }).toString();
const stored = (set: string, path: string): Promise<string> => tar(set, '-xO', `volume/${path}/file`);

function project(name: string, services: Record<string, object>): string {
  const dir = join(cluster.dir, name);
  mkdirSync(dir);
  const withImages = Object.entries(services).map(([key, service]) => [key, { image: 'app', ...service }]);
  writeFileSync(
    join(dir, 'compose.yaml'),
    JSON.stringify({ services: Object.fromEntries(withImages), volumes: { a: {}, b: {} } }),
  );
  return dir;
}

it('names old containers, volumes and networks, imports the volume, and is quiet afterwards', async () => {
  project('notes', { app: { volumes: ['a:/a'] } });
  const dir = engine.volume('notes_a', 'mine');
  linkSync(join(dir, 'file'), join(dir, 'twin'));
  setKeptXattr(Buffer.from(join(dir, 'file')), { name: 'user.tag', value: Buffer.from('red') });
  engine.containers = [
    { name: 'notes-app-1', labels: composeLabels('notes', 'app'), restart: 'always', mounts: { '/a': 'notes_a' } },
    { name: 'taskorg-notes-app', labels: { ...composeLabels('notes', 'app'), 'org.task-org.task': 'id' } },
  ];
  engine.networks = [{ name: 'notes_default', project: 'notes' }];
  const first = await up('notes', '--format', 'json');
  expect(first.stderr).toContain('docker update --restart=no notes-app-1\n');
  expect(first.stderr).toContain('docker network rm notes_default\n');
  expect(first.stderr).toMatch(/importing Docker's volume notes_a/);
  expect(JSON.parse(first.stdout).engine).toMatchObject({
    containers: [{ name: 'notes-app-1', isRunning: false, restart: 'always' }],
    volumes: [{ name: 'notes_a', content: 'files', use: { task: 'notes-app', hasData: false } }],
    networks: ['notes_default'],
  });
  const refused = { code: 1, stderr: expect.stringMatching(/nothing was imported.*notes_a.*add --replace-volumes/s) };
  expect(await stored('notes-app', 'notes_a')).toBe('mine');
  expect(await tar('notes-app', '-tvv', '--xattrs')).toMatch(/x: 3 user\.tag.*twin link to volume\/notes_a\/file/s);
  const again = await up('notes', '--import-volumes');
  expect(again).toMatchObject({ code: 0, stderr: expect.not.stringContaining('notes_a') });
  writeFileSync(join(dir, 'file'), 'back under Docker');
  expect(await up('notes', '--import-volumes')).toMatchObject(refused);
  engine.containers = [];
  expect(await up('notes')).toMatchObject({ code: 0, stderr: '' });
  await compose('notes', 'down');
  expect(await up('notes')).toMatchObject({ code: 1, stderr: expect.stringContaining('changed since its import') });
  expect(await up('notes', '--replace-volumes')).toMatchObject({ code: 0 });
  expect(await stored('notes-app', 'notes_a')).toBe('back under Docker');
});

it('copies no folder that a container writes to, and tolerates one that only mounts a directory above', async () => {
  const data = join(project('shop', { db: { volumes: ['./data:/data'] } }), 'data');
  mkdirSync(data);
  writeFileSync(join(data, 'file'), 'rows');
  const before = await storedSets();
  const refused = (name: string) => ({ code: 1, stderr: expect.stringContaining(`in use by the container ${name}`) });
  const writer = { name: 'shop-db-1', isRunning: true, mounts: { '/data': data } };
  engine.containers = [writer];
  expect(await up('shop')).toMatchObject(refused('shop-db-1'));

  // The engine is asked for the plan, before the copy, and after it.
  const duringCopy = (change: () => void): void => {
    let listings = 0;
    engine.onListing = () => void (++listings === 3 && change());
  };
  engine.containers = [];
  duringCopy(() => engine.containers.push(writer));
  expect(await up('shop')).toMatchObject(refused('shop-db-1'));
  engine.containers = [{ name: 'editor', isRunning: true, mounts: { '/home': cluster.dir } }];
  duringCopy(() => writeFileSync(join(data, 'file'), 'more rows'));
  expect(await up('shop')).toMatchObject(refused('editor'));
  expect(await storedSets()).toEqual(before);
  expect(await up('shop')).toMatchObject({
    code: 0,
    stderr: expect.stringContaining('editor mounts a directory above'),
  });
  engine.containers = [writer];
  writeFileSync(join(data, 'file'), 'newer rows');
  expect(await compose('shop', 'start')).toMatchObject(refused('shop-db-1'));
});

it('imports anonymous volumes, all or none, and keeps backing them up', async () => {
  project('mix', {
    bare: { scale: 2, deploy: { endpoint_mode: 'vip' } },
    listed: { volumes: ['/data'] },
    member: { volumes: ['a:/a'] },
    other: { volumes: ['a:/a'] },
  });
  engine.containers = ['bare-1', 'bare-2', 'listed-1', 'member-1'].map((name, i) => {
    const [service = '', number] = name.split('-');
    engine.volume(`${i}`.repeat(64), name);
    return { name, labels: composeLabels('mix', service, Number(number)), mounts: { '/data': `${i}`.repeat(64) } };
  });
  const before = await storedSets();
  let listings = 0;
  const writer = { name: 'late', isRunning: true, mounts: { '/data': '0'.repeat(64) } };
  engine.onListing = () => void (++listings === 3 && engine.containers.push(writer));
  expect((await up('mix', '--import-volumes')).stderr).toContain('in use by the container late');
  expect(await storedSets()).toEqual(before);
  engine.containers.pop();
  expect(await up('mix', '--import-volumes')).toMatchObject({ code: 0 });
  const { name } = imageVolumeAt('/data');
  expect([await stored('mix-bare.0', name), await stored('mix-bare.1', name)]).toEqual(['bare-1', 'bare-2']);
  expect(await tar('mix-listed', '-xO')).toBe('listed-1');
  expect(await stored('mix-member.volumes', `task-org.members/mix-member.0/${name}`)).toBe('member-1');
  engine.containers = [];
  expect(await up('mix')).toMatchObject({ stdout: expect.stringMatching(/^(\S+ unchanged\n)+$/), stderr: '' });
  expect((await cluster.task(1, 'mix-bare'))?.data).not.toBeNull();
});

it('says after down where the present data is, and finds it when the folder is renamed', async () => {
  const dir = project('wiki', { app: { volumes: ['a:/a'] } });
  engine.volume('wiki_a', 'pages');
  await up('wiki', '--import-volumes');
  const { stderr } = await compose('wiki', 'down');
  expect(stderr).toMatch(/not in Docker's volumes\n.*sudo task-org eject/);
  expect(await cli('volume', 'cp', '--archive', 'wiki-app:volume/wiki_a', dir)).toMatchObject({ code: 0 });
  expect(readFileSync(join(dir, 'wiki_a/file'), 'utf8')).toBe('pages');
  renameSync(dir, join(cluster.dir, 'docs'));
  engine.hangs = true;
  const plan = await up('docs', '--dry-run', '--format', 'json');
  expect(plan.stderr).toMatch(/Docker does not answer.*task-org compose -p wiki up/s);
  expect(JSON.parse(plan.stdout)).toMatchObject({ engine: null, otherNames: expect.arrayContaining(['wiki']) });
});

it('names --remove-orphans when a renamed service finds its port taken', async () => {
  const file = join(project('forum', { old: { ports: ['18080:80'] } }), 'compose.yaml');
  await up('forum');
  writeFileSync(file, readFileSync(file, 'utf8').replace('"old"', '"new"'));
  expect(await up('forum')).toMatchObject({ code: 1, stderr: expect.stringContaining('--remove-orphans') });
  expect(await up('forum', '--remove-orphans')).toMatchObject({ code: 0 });
});

it('replaces the volume of a running task, and names the command that brings back its last write', async () => {
  const script = 'trap "echo -n last >v/file; exit" TERM; sleep 600 & wait';
  await client.json('POST', '/v1/tasks', {
    name: 'live',
    command: ['sh', '-c', script],
    volumes: ['v:/v'],
    backup: '1h',
  });
  const runs = () => cluster.untilTask(1, 'live', ({ slots }) => slots[0]?.state === 'running', 'running');
  await runs();
  engine.volume('v', 'imported');
  expect((await cli('volume', 'import-docker', 'v', 'live')).stderr).toContain('--replace');
  const { stderr } = await cli('volume', 'import-docker', 'v', 'live', '--replace');
  await runs();
  expect((await cli('exec', 'live', 'cat', 'v/file')).stdout).toBe('imported');
  const [, undo = ''] = /back to the state before: task-org (.*)/.exec(stderr) ?? [];
  expect(await cli(...undo.split(' '), '--yes')).toMatchObject({ code: 0 });
  expect(await stored('live', 'v')).toBe('last');
});

it.each([
  ['paths=a.0/volume/..', 'invalid_input'],
  ['paths=a.0/volume/absent', 'invalid_input'],
  ['paths=wiki-app.0/volume/wiki_a', 'already_exists'],
])('refuses an import with %s', async (query, code) => {
  const archive = packFiles(readFiles(engine.volume('spare', 'x'), 'wiki-app.0/volume/wiki_a'), String);
  const sent = client.stream('PUT', `/v1/mounts/imports?${query}`, { 'content-type': 'application/x-tar' }, archive);
  expect(
    await sent.then(
      () => 'accepted',
      (error) => error.code,
    ),
  ).toBe(code);
  expect(await stored('wiki-app', 'wiki_a')).toBe('pages');
});
