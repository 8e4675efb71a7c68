import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, it, onTestFinished, vi } from 'vitest';
import { succeeds } from '#test/features/cluster/key-rotation/fixtures.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { PREVIOUS_RELEASE, releaseDist } from '#test/fixtures/releases.ts';

const eventually = (check: () => unknown) => vi.waitFor(check, { timeout: 2 * WAIT_MS, interval: 500 });

it.skipIf(lacks('release'))(
  'a witness of 0.8.0 hands over its backups, and deletes the data key once all are upgraded',
  async () => {
    const cluster = new TestCluster();
    onTestFinished(() => cluster.dispose());
    const argsOf = (node: number) => ({ args: node === 3 ? ['--witness', '--runtime', 'none'] : [] });
    for (const node of [1, 2, 3])
      cluster.extras.set(node, { programs: releaseDist(PREVIOUS_RELEASE), ...argsOf(node) });
    await cluster.fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
    const keys = (): string[] => JSON.parse(readFileSync(join(cluster.dataDir(3), 'cluster.json'), 'utf8')).dataKeys;
    const holders = async () => (await cluster.client(2).backups('db')).items.at(-1)?.holders.toSorted();
    const command = ['sh', '-c', 'echo data >file; exec sleep 1000'];
    await cluster.client(1).submit({ name: 'db', runtime: 'process', command, backup: { every: '1s' } });
    const { startedAt } = await cluster.untilRunning(1, 'db');
    await eventually(async () => expect(await holders()).toEqual(['node1', 'node2', 'node3']));

    for (const node of [3, 2, 1]) {
      expect(keys()).toHaveLength(1);
      cluster.extras.set(node, argsOf(node));
      await cluster.stop(node);
      await cluster.restart(node);
      await cluster.fleet.untilAlive(3);
    }
    await eventually(() => expect(keys()).toEqual([]));
    expect(await holders()).toEqual(['node1', 'node2']);
    expect((await cluster.untilRunning(1, 'db')).startedAt).toBe(startedAt);
    await succeeds(cluster, 2, 'backup', 'verify', 'db');
  },
  300_000,
);
