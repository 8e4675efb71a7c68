import { afterAll, beforeAll, expect, it } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import { sleeper, TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { PATIENT } from '#test/fixtures/environment.ts';

let cluster: TestCluster;
beforeAll(async () => {
  cluster = await TestCluster.start(3, 0, PATIENT);
});
afterAll(() => cluster.dispose());

const remove = (...flags: string[]) => cluster.cli(1, ['node', 'rm', ...flags, 'node3']);

it('a worker that is tied to a machine starts elsewhere only once that machine is named dead', async () => {
  for (const name of ['beat', 'stick'])
    await cluster.call(1, 'POST', '/v1/tasks', sleeper(name, { constraints: ['node.name==node3'] }));
  expect(await cluster.untilRunning(1, 'beat')).toMatchObject({ onPartition: 'stop' });
  await cluster.untilRunning(1, 'stick');
  expect(await remove('--force')).toMatchObject({ code: 1, stderr: expect.stringContaining('node drain node3') });

  await cluster.kill(3);
  await until('node3 is dead', WAIT_MS, async () => (await cluster.node(1, 3))?.status === 'dead');
  expect(await remove()).toMatchObject({ code: 1, stderr: expect.stringContaining('may still run beat, stick') });
  expect(await cluster.cli(1, ['stop', 'stick'])).toMatchObject({
    code: 1,
    stderr: expect.stringContaining('stick on node3 may still run'),
  });
  expect(await cluster.cli(1, ['rm', 'stick'])).toMatchObject({ code: 1, stdout: 'stick\n' });
  const mistyped = sleeper('beat', { constraints: ['node.name==node22'] });
  await expect(cluster.call(1, 'PUT', '/v1/tasks/beat', mistyped)).rejects.toThrow('no live machine meets');
  await cluster.call(1, 'PUT', '/v1/tasks/beat', sleeper('beat'));
  const advice = 'task-org cluster recover --force --dead node3';
  await until('why names the command', WAIT_MS, async () =>
    (await cluster.cli(1, ['why', 'beat'])).stdout.includes(advice),
  );

  expect(await cluster.cli(1, advice.split(' ').slice(1))).toMatchObject({ code: 0 });
  await cluster.untilTask(1, 'beat', ({ slots }) => slots[0]?.state === 'running', 'beat runs elsewhere');
  expect(await remove()).toMatchObject({ code: 0 });
});
