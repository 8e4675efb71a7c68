import { existsSync, readFileSync } from 'node:fs';
import { totalmem } from 'node:os';
import { join } from 'node:path';
import { expect, onTestFinished, test } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';

// The victim counts in its volume and acknowledges each number in a file outside it. It counts five more after SIGTERM.
// That signal goes to its whole group and can end `mv`, which is then repeated.
const COUNTER = `trap 'left=5' TERM
i=$(cat data/n 2>/dev/null || echo 0)
while [ "$left" != 0 ]; do
  i=$((i+1)); until echo $i >data/n.new && mv data/n.new data/n; do :; done; echo $i >>"$LOG"
  [ "$left" ] && left=$((left-1)); sleep 0.1
done
echo stopped >>"$LOG"`;

test('a victim stops before its successor starts, and continues elsewhere with every write', async () => {
  const cluster = await TestCluster.start(3);
  onTestFinished(() => cluster.dispose());
  const file = join(cluster.dir, 'log');
  const lines = (): string[] => (existsSync(file) ? readFileSync(file, 'utf8').trim().split('\n') : []);
  const say = async (...args: string[]): Promise<string> => (await cluster.cli(1, args)).stdout;
  const submit = async (name: string, script: string, more: object): Promise<void> => {
    const memory = `${Math.floor((totalmem() * 0.6) / 2 ** 20)}MiB`;
    const document = { name, runtime: 'process', command: ['sh', '-c', script], env: { LOG: file }, memory, ...more };
    await cluster.fleet.submit(document);
    await cluster.untilRunning(1, name);
  };
  const IDLE = 'exec sleep 600';

  await submit('pinned', IDLE, { priority: 20, constraints: ['node.name==node1'] });
  await submit('db', `echo db >>"$LOG"; ${IDLE}`, { priority: 10 });
  await submit('spare', COUNTER, { volumes: [{ name: 'count', path: '/data' }], backup: { every: '1h' } });
  const [lost, full] = await Promise.all(['db', 'spare'].map(async (name) => (await cluster.task(1, name))?.node));
  expect(await say('what-if', lost ?? '')).toContain(`spare.0 on ${full} would yield to db, and wait`);

  await cluster.kill(Number(lost?.slice('node'.length)));
  const waiting = await cluster.untilTask(1, 'spare', ({ state }) => state === 'pending', 'spare has yielded');
  expect(waiting.slots[0]).toMatchObject({
    node: null,
    error: expect.stringMatching(/^it yielded to db \(priority 10\)/),
  });
  await until('db starts again', WAIT_MS, () => lines().lastIndexOf('db') > 0);
  expect(lines().slice(-2)).toEqual(['stopped', 'db']);
  expect(await say('why', 'db')).toContain('spare (priority 0) yields');

  await say('rm', '--force', 'pinned');
  await until('spare counts on', WAIT_MS, () => lines().at(-1) !== 'db');
  expect((await cluster.untilRunning(1, 'spare')).node).toBe('node1');
  const numbers = lines().map(Number).filter(Boolean);
  expect(numbers).toEqual(numbers.map((_, i) => i + 1));
});
