import { randomBytes } from 'node:crypto';
import { join } from 'node:path';
import { expect, onTestFinished, test } from 'vitest';
import { SecretFiles } from '#features/applications/secrets/files.ts';
import { TestCluster } from '#test/fixtures/cluster.ts';
import { filesWith } from '#test/fixtures/file-search.ts';
import { PATIENT_LEASES } from '#test/fixtures/environment.ts';

const random = (): string => randomBytes(18).toString('hex');
const values = { secret: random(), config: random(), env: random() };
const spellings = Object.values(values).flatMap((value) => [value, btoa(value)]);
const app = {
  name: 'app',
  stack: 'shop',
  command: ['sleep', '1000000'],
  env: { TOKEN: values.env },
  secrets: ['db', { source: 'db', env: 'DB' }],
  configs: [{ source: 'site', target: 'site.conf' }],
  labels: { control: random() },
};

async function start(peers: number): Promise<TestCluster> {
  const cluster = await TestCluster.start(peers, 0, PATIENT_LEASES);
  onTestFinished(async () => {
    await cluster.dispose();
    for (let node = 1; node <= peers; node++) await new SecretFiles(cluster.dataDir(node)).sweep(() => false);
  });
  return cluster;
}

async function expectDelivered(cluster: TestCluster): Promise<void> {
  await cluster.untilRunning(1, 'app');
  const script =
    'echo $TOKEN $DB $(cat $TASKORG_SECRETS/db $TASKORG_CONFIGS/site.conf) $(stat -fc %T $TASKORG_SECRETS)';
  expect((await cluster.cli(1, ['exec', 'app', 'sh', '-c', script])).stdout).toBe(
    `${values.env} ${values.secret} ${values.secret}${values.config} tmpfs\n`,
  );
}

test('secrets reach their task, also in a restored cluster, and no disk, view or log', {
  timeout: 180_000,
}, async () => {
  const [first, second] = await Promise.all([start(2), start(1)]);
  const post = (path: string, body: object) => first.call<{ name: string }>(1, 'POST', `/v1/${path}`, body);
  await expect(post('tasks', app)).rejects.toThrow('there is no secret db');
  expect(await first.cli(1, ['secret', 'create', 'db', '-'], values.secret)).toMatchObject({ code: 0, stdout: 'db\n' });
  await post('configs', { name: 'site', data: btoa('old') });
  await expect(post('configs', { name: 'site', data: btoa(values.config) })).rejects.toThrow('--replace');
  await post('configs', { name: 'site', data: btoa(values.config), replace: true });
  await post('tasks', app);
  await expectDelivered(first);
  expect(await first.call(1, 'PUT', '/v1/tasks/app', app)).toMatchObject({ changed: false });
  await expect(first.call(1, 'DELETE', '/v1/secrets/db')).rejects.toThrow('used by app');

  const largest = { name: 'big', data: randomBytes(60 * 1024).toString('base64'), versioned: true };
  const { name } = await post('secrets', largest);
  expect(await post('secrets', largest)).toEqual({ name, changed: false });
  await first.call(1, 'DELETE', `/v1/secrets/${name}`);

  const disk = join(first.dir, 'export');
  const key = ['--key-file', join(first.dir, 'key')];
  expect(await first.cli(1, ['backup', 'export', '--all', '--to', disk, ...key])).toMatchObject({ code: 0 });
  expect(await second.cli(1, ['cluster', 'restore', '--take-over', '--from', disk, ...key])).toMatchObject({ code: 0 });
  await expectDelivered(second);

  const views = await Promise.all(
    ['tasks/app', 'secrets', 'configs', 'export'].map((path) => first.call(2, 'GET', `/v1/${path}`)),
  );
  expect(views[1]).toMatchObject({ items: [{ name: 'db', tasks: ['app'] }] });
  const shown = JSON.stringify([views, first.peer(1).text, first.peer(2).text, second.peer(1).text]);
  for (const text of spellings) expect(shown).not.toContain(text);
  // The search does find what is stored unencrypted.
  for (const dir of [first.dataDir(1), first.dataDir(2), second.dataDir(1)])
    expect(filesWith(dir, [app.labels.control])).not.toEqual([]);
  for (const { dir } of [first, second]) expect(filesWith(dir, spellings)).toEqual([]);
});
