import { spawnSync } from 'node:child_process';
import { existsSync, readFileSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { afterAll, beforeAll, expect, it } from 'vitest';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { ApiClient } from '#client/api-client.ts';
import { waitForStack } from '#features/applications/compose/cli/wait.ts';
import type { DeployView } from '#features/applications/compose/schemas.ts';
import { TestCluster } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { StoredStack } from '#test/fixtures/stored-files.ts';

// One peer without Docker: stacks of processes run, and Compose services are accepted but stay pending.

let cluster: TestCluster;
let client: ApiClient;
beforeAll(async () => {
  cluster = await TestCluster.start(1);
  client = new ApiClient({ host: join(cluster.dataDir(1), 'api.sock') });
});
afterAll(() => cluster.dispose());

const actions = ({ steps }: DeployView): string[] => steps.map(({ service, action }) => `${service} ${action}`);

it('starts services in dependency order and stops them in reverse', async () => {
  const log = join(cluster.dir, 'order');
  const service = (name: string, script: string, fields: object) => ({
    name,
    service: name,
    stack: 'order',
    env: { LOG: log },
    command: ['sh', '-c', script],
    ...fields,
  });
  const daemon = (name: string) =>
    `trap 'echo stop-${name} >>$LOG; exit' TERM; echo ${name} | tee -a $LOG; sleep 600 & wait`;
  const tasks = [
    service('app', daemon('app'), { dependsOn: [{ task: 'migrate', condition: 'completed' }] }),
    service('migrate', 'echo migrate >>$LOG', { restart: 'no', dependsOn: [{ task: 'db', condition: 'healthy' }] }),
    service('db', `sleep 0.5; ${daemon('db')}`, {
      healthCheck: { command: ['test', '-s', log], interval: '1h', startInterval: '100ms' },
    }),
  ];
  await client.json('PUT', '/v1/stacks/order', { tasks });
  await waitForStack(client, 'order', ['app'], { healthy: true });
  const compose = (...args: string[]) => cluster.cli(1, ['compose', '-p', 'order', ...args]);
  expect(await compose('logs', 'app', 'db')).toMatchObject({ code: 0, stdout: 'app-1 | app\ndb-1  | db\n' });
  expect(await compose('exec', '-T', 'db', 'sh', '-c', 'exit 3')).toMatchObject({ code: 3 });
  expect(await compose('down')).toMatchObject({ code: 0 });
  expect(readFileSync(log, 'utf8')).toBe('db\nmigrate\napp\nstop-app\nstop-db\n');
});

it('deploys pasted text, changes only what differs, and hides its values', async () => {
  const compose =
    'name: shop\nservices: {a: {image: a, secrets: [key]}, b: {image: b, environment: [B]}}\nsecrets: {key: {environment: KEY}}';
  const paste = (body: object) =>
    client.json<DeployView>('POST', '/v1/stacks', { compose, env: 'KEY=one\nB=hunter2', ...body });
  expect(await paste({ dryRun: true })).toMatchObject({ changed: false });
  expect(await client.get('/v1/secrets')).toMatchObject({ items: [] });
  expect(actions(await paste({}))).toEqual(['a create', 'b create']);
  expect(JSON.stringify(await client.get('/v1/tasks/shop-b'))).not.toContain('hunter2');
  expect(await paste({})).toMatchObject({ changed: false });
  expect(actions(await paste({ env: 'KEY=two\nB=hunter2' }))).toEqual(['a update', 'b unchanged']);
  const smaller = 'name: shop\nservices: {c: {image: c, scale: 0}}';
  expect(await cluster.cli(1, ['apply', '-f', '-', '--yes'], smaller)).toMatchObject({
    code: 0,
    stderr: expect.stringContaining('--remove-orphans'),
  });
  expect(actions(await paste({ compose: smaller, removeOrphans: true }))).toEqual([
    'a remove',
    'b remove',
    'c unchanged',
  ]);
  expect(await client.get('/v1/stacks')).toMatchObject({ items: [{ name: 'shop', revision: 4 }] });
});

it('asks before it leaves behind the data of a bind, which only down -v without a file deletes', async () => {
  const file = join(cluster.dir, 'compose.yaml');
  const compose = (...args: string[]) => cluster.cli(1, ['compose', '-p', 'blog', '-f', file, ...args]);
  // Two services share the bind, so a process holds it, which runs without Docker.
  const write = (source: string) => {
    const service = { image: 'a', scale: 0, volumes: [`${source}:/data`] };
    writeFileSync(file, JSON.stringify({ services: { a: service, b: service } }));
  };
  const refusal = (text: RegExp) => ({ code: 1, stderr: expect.stringMatching(text) });
  write('./data/db');
  expect(await compose('up', '-d')).toMatchObject({ code: 0 });
  write('./data');
  expect(await compose('up', '-d')).toMatchObject(refusal(/would start without .* the bind data\/db.*--yes/s));
  await client.json('POST', '/v1/tasks/blog-a.volumes/backup');
  await client.json('DELETE', '/v1/stacks/blog');
  // The file names another folder now, so the stored bind is not its to delete.
  expect(await compose('down', '-v', '--yes')).toMatchObject({
    code: 0,
    stderr: expect.stringMatching(/kept.*blog-data-db/),
  });
  expect(await client.get('/v1/mounts/projects/blog')).toEqual({ items: [expect.any(String)] });
  write('./data/db');
  expect(await compose('down', '-v')).toMatchObject({ code: 0, stderr: expect.stringMatching(/kept blog-data-db/) });
  const downAll = (...flags: string[]) => cluster.cli(1, ['compose', '-p', 'blog', 'down', '-v', ...flags]);
  expect(await downAll()).toMatchObject(refusal(/also deletes .*the bind blog-data-db.*--yes/s));
  expect(await client.get('/v1/mounts/projects/blog')).toEqual({ items: [expect.any(String)] });
  expect(await downAll('--yes')).toMatchObject({ code: 0 });
  expect(await client.get('/v1/mounts/projects/blog')).toEqual({ items: [] });
});

/** Two services share the volumes, so a process holds them, which runs without Docker. */
function sharingProject(name: string, volumes: Readonly<Record<string, object>>, fields: object = {}) {
  const stack = new StoredStack(cluster, name);
  const service = { image: 'a', scale: 0, volumes: Object.keys(volumes).map((key, i) => `${key}:/${i}`) };
  stack.write(name, { 'compose.yaml': JSON.stringify({ services: { a: service, b: service }, volumes, ...fields }) });
  return {
    stack,
    compose: (words: string) => stack.compose(name, words),
    volumes: async () => (await client.get<{ items: string[] }>(`/v1/mounts/projects/${name}`)).items,
  };
}

it('finds a volume by its name, in up as in the page, and keeps an external one from down -v and other stacks', async () => {
  const first = sharingProject('album', { old: {}, media: { external: true } });
  expect((await first.compose('up -d')).stderr).toMatch(/external volume media would start empty.*--yes/s);
  expect(await first.compose('up -d --yes')).toMatchObject({ code: 0 });
  const renamed = sharingProject('album', { new: { name: 'album_old' }, media: { external: true } });
  expect(await renamed.compose('up -d')).toMatchObject({ code: 0, stdout: expect.not.stringContaining('updated') });
  const edit = await renamed.stack.edit('{"name":"album_old"}', '{}', { dryRun: true });
  expect(edit.leftData?.[0]?.message).toContain('set name: album_old');

  const second = sharingProject('uploader', { shared: { name: 'media', external: true } });
  expect(await second.compose('up -d --yes')).toMatchObject({
    code: 1,
    stderr: expect.stringContaining('the stack album has the data of the volume media'),
  });
  expect(await renamed.compose('down -v')).toMatchObject({ code: 0 });
  expect(await renamed.volumes()).toEqual(['album_media']);
});

it('asks before a renamed volume starts empty, also if the stack is down and its files were not kept', async () => {
  const task = { name: 'diary-a', service: 'a', stack: 'diary', command: ['sleep', '600'], backup: '1h' };
  await client.json('PUT', '/v1/stacks/diary', { tasks: [{ ...task, volumes: ['diary_old:/0'] }] });
  await cluster.untilRunning(1, 'diary-a');
  await client.json('DELETE', '/v1/stacks/diary');
  expect(await sharingProject('diary', { new: {} }).compose('up -d')).toMatchObject({
    code: 1,
    stderr: expect.stringMatching(/nothing would mount.*diary_old.*--yes/s),
  });
});

it('deletes volumes without backups for good, once that is confirmed', async () => {
  const { compose } = sharingProject('cache', { data: {} }, { 'x-task-org': { backup: 'off' } });
  expect(await compose('up -d')).toMatchObject({ code: 0 });
  await cluster.untilRunning(1, 'cache-a.volumes');
  const file = join(cluster.dataDir(1), 'volumes/cache-a.volumes.0/cache_data/file');
  writeFileSync(file, 'old');
  expect(await compose('down')).toMatchObject({ code: 0 });
  expect(await compose('down -v')).toMatchObject({ code: 1, stderr: expect.stringMatching(/for good.*--yes/s) });
  expect(existsSync(file)).toBe(true);
  expect(await compose('down -v --yes')).toMatchObject({ code: 0 });
  expect(existsSync(file)).toBe(false);
});

it('refuses an external network until it is created', async () => {
  const text = (network: string) =>
    `name: edge\nservices: {a: {image: a, scale: 0, networks: [n]}}\nnetworks: {n: {external: true, name: ${network}}}`;
  const up = (network: string, ...flags: string[]) =>
    cluster.cli(1, ['compose', '-f', '-', 'up', '-d', ...flags], text(network));
  const paste = (network: string) =>
    client.json<DeployView>('POST', '/v1/stacks', { compose: text(network), dryRun: true });
  expect(await up('front')).toMatchObject({
    code: 1,
    stderr: expect.stringMatching(/:3: networks.n.external: the network front does not exist.*network create front/s),
  });
  await expect(paste('front')).rejects.toMatchObject({ code: 'refused' });
  await client.json('POST', '/v1/networks', { name: 'front' });
  expect((await paste('front')).steps).toHaveLength(1);
  expect(await up('front')).toMatchObject({ code: 0 });
});

it.skipIf(lacks('linux'))('updates one line per service on a terminal, and prints each change to a pipe', async () => {
  const file = join(cluster.dir, 'waiting.yaml');
  writeFileSync(file, 'name: tty\nservices: {db: {image: a}, frontend: {image: b}}');
  const args = ['compose', '-f', file, 'up', '--wait', '--wait-timeout', '1'];
  const program = [process.execPath, join(dirname(peerProgram()), 'task-org.js'), '--data-dir', cluster.dataDir(1)];
  const line = `stty cols 40 rows 24; TERM=xterm ${[...program, ...args].join(' ')}`;
  const shown = spawnSync('script', ['-qefc', line, '/dev/null'], { encoding: 'utf8' }).stdout;
  expect(shown).toMatch(/db {8}pending.{21}…\r\nfrontend {2}pending.{21}…\r\nError: db did not come up/);
  expect((await cluster.cli(1, args)).stderr).toMatch(/^db: pending.*\nfrontend: pending/m);
});
