import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, onTestFinished, test } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { Counter } from '#test/fixtures/replicated-counter.ts';

const fileOn = (cluster: TestCluster, node: number, name: string) =>
  join(cluster.dataDir(node), 'mounts/db.0/data/volumes/db.0/data', name);

test.skipIf(lacks('soak', 'volumes'))(
  'after a forced recovery from a copy that had been dropped, the newer copy becomes a branch',
  { timeout: 240_000 },
  async () => {
    const cluster = await TestCluster.start(3);
    onTestFinished(() => cluster.dispose());
    const db = await new Counter(cluster, 'db').run({ backup: { every: '1h' } });
    const { primary, replica: survivor } = await db.inSync();
    const third = 6 - primary - survivor;
    writeFileSync(fileOn(cluster, primary, 'early'), 'on both', { flush: true });
    db.via = primary;
    await cluster.kill(survivor);
    await db.untilState('in-sync', (names) => !names.includes(`node${survivor}`));
    writeFileSync(fileOn(cluster, primary, 'late'), 'not on the survivor', { flush: true });
    await Promise.all([cluster.kill(primary), cluster.kill(third)]);
    await cluster.launch(survivor);

    const recover = ['cluster', 'recover', '--force', '--dead', `node${primary}`, '--dead', `node${third}`];
    await until('it is recovered', 2 * WAIT_MS, async () => (await cluster.cli(survivor, recover)).code === 0);
    db.via = survivor;
    await cluster.untilRunning(survivor, 'db');
    expect(readFileSync(fileOn(cluster, survivor, 'early'), 'utf8')).toBe('on both');

    await cluster.launch(primary);
    const branch = await until('a branch is made', 3 * WAIT_MS, async () =>
      (await cluster.client(survivor).backups('db')).items.find(
        ({ kind, source }) => kind === 'branch' && source === `node${primary}`,
      ),
    );
    await db.cli('volume', 'cp', '--backup', branch.id, 'db:/data/late', join(cluster.dir, 'late'));
    expect(readFileSync(join(cluster.dir, 'late'), 'utf8')).toBe('not on the survivor');
    expect((await db.inSync()).primary).toBe(survivor);
  },
);

test.skipIf(lacks('soak', 'volumes'))(
  'a removed machine is replaced as a copy, and an export restores the volume in another cluster',
  { timeout: 240_000 },
  async () => {
    const cluster = await TestCluster.start(3);
    onTestFinished(() => cluster.dispose());
    const db = await new Counter(cluster, 'db').run({ backup: { every: '1h' } });
    const { primary, replica } = await db.inSync();
    db.via = primary;
    await db.survives(async () => {
      await cluster.kill(replica);
      await until(
        'it is removed',
        WAIT_MS,
        async () => (await cluster.cli(primary, ['node', 'rm', '--yes', `node${replica}`])).code === 0,
      );
    });
    expect(await db.inSync()).toEqual({ primary, replica: 6 - primary - replica });

    writeFileSync(fileOn(cluster, primary, 'exported'), 'kept', { flush: true });
    const [disk, key] = [join(cluster.dir, 'export'), join(cluster.dir, 'key')];
    await db.cli('backup', 'export', '--all', '--to', disk, '--key-file', key);
    await db.cli('stop', 'db');
    const other = await TestCluster.start(2);
    onTestFinished(() => other.dispose());
    const restored = new Counter(other, 'db');
    await restored.cli('cluster', 'restore', '--take-over', '--from', disk, '--key-file', key);
    await other.untilRunning(1, 'db');
    expect(readFileSync(fileOn(other, (await restored.inSync()).primary, 'exported'), 'utf8')).toBe('kept');
  },
);
