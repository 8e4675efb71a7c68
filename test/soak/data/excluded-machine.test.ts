import { existsSync, readdirSync } from 'node:fs';
import { join } from 'node:path';
import { expect, it, onTestFinished, vi } from 'vitest';
import { chunksOf } from '#test/features/cluster/key-rotation/fixtures.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { Counter } from '#test/fixtures/replicated-counter.ts';

it.skipIf(lacks('soak', 'volumes'))('an excluded machine gets nothing, even while the other one is down', async () => {
  const cluster = new TestCluster();
  onTestFinished(() => cluster.dispose());
  for (const node of [1, 2]) cluster.extras.set(node, { args: ['--label', 'site=home'] });
  await cluster.fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
  const task = new Counter(cluster, 'db');
  task.via = 3;
  await task.run({ constraints: ['node.labels.site==home'], backup: { every: '1s' } });
  const { primary, replica } = await task.inSync();
  expect([primary, replica].sort()).toEqual([1, 2]);
  const hasFiles = (node: number, name: string): boolean =>
    existsSync(join(cluster.dataDir(node), name)) && readdirSync(join(cluster.dataDir(node), name)).length > 0;
  const backups = async () => (await cluster.client(primary).backups('db')).items;
  await vi.waitFor(async () => expect((await backups())[0]?.holders).toHaveLength(2), WAIT_MS);

  await cluster.kill(replica);
  const since = Date.now();
  // Repairs of backups and logs begin within 20 s.
  await vi.waitFor(async () => expect((await backups())[0]?.at).toBeGreaterThan(since + 25_000), WAIT_MS);
  expect(await task.replication()).toMatchObject({ state: 'degraded' });
  expect([task.copiesOn(3), hasFiles(3, 'logs')]).toEqual([[], false]);
  expect(hasFiles(3, 'chunks') ? chunksOf(cluster, 3) : []).toEqual([]);
});
