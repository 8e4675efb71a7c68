import { afterAll, beforeAll, expect, test } from 'vitest';
import { apiSocket } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import { ApiClient } from '#client/api-client.ts';
import { TestCluster } from '#test/fixtures/cluster.ts';
import { ProcessStack } from '#test/fixtures/process-stack.ts';

let cluster: TestCluster;
let client: ApiClient;
beforeAll(async () => {
  cluster = await TestCluster.start(2);
  client = new ApiClient({ host: apiSocket(cluster.dataDir(1)) });
});
afterAll(() => cluster?.dispose());

async function cli(...args: string[]): Promise<string> {
  const { stdout, stderr } = await cluster.cli(1, args);
  return stdout + stderr;
}
const follow = (output: string): Promise<string> =>
  cli(...(/task-org (restore .*)/.exec(output)?.[1] ?? output).split(' '), '--yes');

test.concurrent('a stack goes back to its manual backup as a whole, and the restore can be undone', async () => {
  const stack = new ProcessStack('shop', client);
  await stack.up({ app: 'a', worker: 'a', db: 'b' });
  const write = (text: string) =>
    Promise.all([
      cli('exec', 'shop-app', 'sh', '-c', `echo ${text} >a/log`),
      cli('exec', 'shop-db', 'sh', '-c', `echo ${text} >b/log`),
    ]);
  const read = (task: string, volume: string): Promise<string> =>
    until(`${task} runs`, 30_000, async () => {
      const { code, stdout } = await cluster.cli(1, ['exec', task, 'cat', `${volume}/log`]);
      return code === 0 && stdout.trim().split('\n').sort().join(' ');
    });
  const readBoth = () => Promise.all([read('shop-worker', 'a'), read('shop-db', 'b')]);
  await write('old');
  const saved = await cli('backup', 'now', '--stack', 'shop');
  expect(saved).toContain('at one instant');
  await write('new');

  const backups = [
    { set: 'shop-db.0', backup: (await stack.backups('db'))[0] },
    { set: 'shop-app.volumes.0', backup: 'unknown' },
  ];
  await expect(client.json('POST', '/v1/stacks/shop/restore', { backups })).rejects.toThrow('no backup or branch');
  expect(await readBoth()).toEqual(['new', 'new']);

  const restored = await follow(saved);
  expect(restored.match(/continues from backup \w+ of \d{4}-/g)).toHaveLength(2);
  expect(await readBoth()).toEqual(['old', 'old']);
  await follow(restored);
  // With what each service wrote as it stopped.
  expect(await readBoth()).toEqual(['app new worker', 'db new']);
});

test.concurrent('services that keep writing are backed up at one instant, and so are stopped ones', async () => {
  const command = ['sh', '-c', 'while :; do echo x >>data/log; done'];
  const tasks = ['a', 'b'].map((service) => ({
    name: `busy-${service}`,
    stack: 'busy',
    service,
    command,
    volumes: [`${service}:/data`],
    backup: '1h',
  }));
  await client.json('PUT', '/v1/stacks/busy', { tasks });
  const saved = await until('both have started', 30_000, async () => {
    const output = await cli('backup', 'now', '--stack', 'busy');
    return output.includes('back to them') && output;
  });
  expect(saved).toMatch(/busy-a\.0 .*busy-b\.0 .*at one instant/s);
  await client.json('POST', '/v1/stacks/busy/stop', {});
  expect(await cli('backup', 'now', '--stack', 'busy')).toMatch(/busy-a\.0 .*busy-b\.0 .*at one instant/s);
  await client.json('DELETE', '/v1/stacks/busy');
  expect(await follow(saved)).toContain('back to the state before');
});
