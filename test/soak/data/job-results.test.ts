import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';

const cluster = new TestCluster();
beforeAll(async () => {
  for (const node of [1, 2, 3]) cluster.extras.set(node, { env: { TASKORG_DATA_QUOTA: '4MiB' } });
  await cluster.fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
});
afterAll(() => cluster.dispose());

const cli = async (...args: string[]): Promise<string> => {
  const { code, stdout, stderr } = await cluster.cli(1, args);
  expect(code, stderr).toBe(0);
  return stdout;
};

const submit = (name: string, script: string): Promise<string> =>
  cli('job', 'submit', '--name', name, '-v', 'out:/out', '--constraint', 'node.name!=node1', '--', 'sh', '-c', script);

async function backedUp(task: string, file: string): Promise<string> {
  await cli('volume', 'cp', `${task}:/out/${file}`, cluster.dir);
  return readFileSync(join(cluster.dir, file), 'utf8');
}

test("a group's member finishes only when its owner's volume is backed up", async () => {
  const shared = { runtime: 'process', volumes: ['out:/out'] };
  await cluster.fleet.submit({ ...shared, name: 'db', command: ['sleep', '600'], backup: { every: '1h' } });
  await cluster.untilRunning(1, 'db');
  await cli('backup', 'now', 'db');
  const command = ['sh', '-c', 'echo 2 >out/schema'];
  await cluster.fleet.submit({ ...shared, name: 'migration', group: 'db', restart: 'no', command });
  await cluster.untilTask(1, 'migration', ({ state }) => state === 'finished', 'finished');
  const [newest] = (await cli('backup', 'ls', '-q', 'db')).split('\n');
  await cli('volume', 'cp', '--backup', newest ?? '', 'db:/out/schema', cluster.dir);
  expect(readFileSync(join(cluster.dir, 'schema'), 'utf8')).toBe('2\n');
  await cli('rm', '--force', '--volumes', 'migration', 'db');
});

test('the result of a job that succeeded outlives its machine', async () => {
  await submit('result', 'echo 42 >out/answer');
  await cli('job', 'wait', 'result');
  const node = Number(/node(\d)/.exec(await cli('job', 'inspect', 'result'))?.[1]);
  await cluster.kill(node);
  expect(await backedUp('result', 'answer')).toBe('42\n');
  await cluster.restart(node);
});

test('a job whose last backup fails does not succeed, and says why', async () => {
  await submit('large', 'head -c 8000000 /dev/urandom >out/large');
  await until('the failure is an event', WAIT_MS, async () => /slot\.backup-failed +large/.test(await cli('events')));
  await until('the job names the failure', WAIT_MS, async () =>
    /"state":"running".*last backup failed/.test(await cli('job', 'ls', '--format', 'json')),
  );
  await cli('job', 'cancel', 'large');
});
