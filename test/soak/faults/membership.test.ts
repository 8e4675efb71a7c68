import { expect, it, onTestFinished } from 'vitest';
import { sleeper, TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';

it('a lone peer joins with a token, and takes over from the only voter when that leaves', {
  timeout: 120_000,
}, async () => {
  const cluster = await TestCluster.start(1);
  onTestFinished(() => cluster.dispose());
  const eventually = <T>(ask: () => T) => expect.poll(ask, { timeout: WAIT_MS, interval: 200 });
  const isEmpty = async (node: number) => (await cluster.call<{ empty: boolean }>(node, 'GET', '/v1/pairing')).empty;
  await cluster.launch(2);
  await expect(cluster.call(1, 'POST', '/v1/leave', {})).rejects.toThrow('the only member');
  await cluster.client(1).submit(sleeper('keeper', { volumes: ['data:/data'] }));
  await cluster.untilRunning(1, 'keeper');
  expect(await isEmpty(1)).toBe(false);
  await eventually(() => isEmpty(2)).toBe(true);
  await cluster.stop(2);
  await cluster.launch(2, await cluster.client(1).createToken(1));
  await eventually(async () => (await cluster.node(1, 2))?.runtimes).toEqual(['process']);

  const { self } = await cluster.cluster(1);
  await expect(cluster.call(1, 'POST', '/v1/leave', {})).rejects.toThrow('still runs keeper');
  const left = await cluster.cli(1, ['node', 'leave', '--yes', '--timeout', '30']);
  expect(left.code, left.stderr).toBe(0);
  expect((await cluster.peer(1).ended).code).toBe(0);
  await eventually(() => cluster.cluster(2)).toMatchObject({ masterName: 'node2', peers: [{ name: 'node2' }] });
  expect((await cluster.untilRunning(2, 'keeper')).node).toBe('node2');

  await cluster.launch(1);
  await eventually(() => isEmpty(1)).toBe(true);
  expect((await cluster.cluster(1)).self).not.toBe(self);
});
