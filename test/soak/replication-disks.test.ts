import { execFileSync } from 'node:child_process';
import { mkdirSync, readFileSync, rmSync, statfsSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, afterEach, beforeAll, describe, expect, test } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { Counter, volumeServerPid } from '#test/fixtures/replicated-counter.ts';

// Replicated volumes on disks that fill up, lose a copy or go back in time. Two peers hold copies, and node1 is a witness.

describe.skipIf(lacks('soak', 'volumes'))('the disks of a replicated volume', { timeout: 120_000 }, () => {
  const cluster = new TestCluster();
  const copiesOf = (node: number) => join(cluster.dataDir(node), 'replicated');
  const filler = (node: number) => join(copiesOf(node), 'filler');
  const fill = (node: number) => expect(() => writeFileSync(filler(node), Buffer.alloc(300e6, 1))).toThrow('ENOSPC');
  let task: Counter;
  const run = async (name: string, more: object = {}, env = {}) =>
    (task = await new Counter(cluster, name).run(more, env));

  beforeAll(async () => {
    cluster.extras.set(1, { args: ['--witness', '--runtime', 'none'] });
    for (const node of [2, 3]) {
      mkdirSync(copiesOf(node), { recursive: true, mode: 0o700 });
      execFileSync('mount', ['-t', 'tmpfs', '-o', 'size=256m', 'copies', copiesOf(node)]);
    }
    await cluster.fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
  });
  afterEach(async () => {
    expect(task.reported('error')).toEqual([]);
    await task.cli('rm', '--force', '--volumes', task.name);
  });
  afterAll(() => cluster.dispose());

  test('a full disk drops the replica, or moves the task, without an error', async () => {
    await run('full', {}, { FILL: '16384' });
    const { primary, replica } = await task.inSync();
    await task.survives(async () => {
      fill(replica);
      await task.untilState('degraded');
    });
    await until('the reason is shown', WAIT_MS, async () =>
      JSON.stringify(await task.replication()).includes('its disk is full'),
    );
    rmSync(filler(replica));
    await task.inSync();
    fill(primary);
    await until('the task has moved', WAIT_MS, () => task.reported('start').length === 2);
    await task.counts();
    rmSync(filler(primary));
    expect((await task.inSync()).primary).toBe(replica);
  });

  test('with minCopies, nothing is acknowledged while the other copy hangs', async () => {
    await run('strict', { replication: { minCopies: 2 } });
    const { replica } = await task.inSync();
    await task.survives(async () => {
      process.kill(volumeServerPid(cluster, replica), 'SIGSTOP');
      const acknowledged = task.reported('ack').length;
      await until('writes wait', WAIT_MS, async () => ((await task.replication())?.writesWaiting ?? '') !== '');
      expect(task.reported('ack').length).toBeLessThanOrEqual(acknowledged + 1);
      process.kill(volumeServerPid(cluster, replica), 'SIGCONT');
    });
  });

  test('size is a limit, and can be raised', async () => {
    await run('capped', { replication: { size: '64MiB' } });
    const sizeMiB = async () => {
      const { blocks, bsize } = statfsSync(task.dataOn((await task.inSync()).primary));
      return (blocks * bsize) / 2 ** 20;
    };
    expect(await sizeMiB()).toBeLessThan(64);
    const { stdout, stderr } = await cluster.cli(1, ['volume', 'convert', 'capped', '--replication-size', '200MiB']);
    expect(stdout + stderr).toMatch((await sizeMiB()) > 170 ? 'its size is' : 'it has not grown to 200');
    // Without CAP_SYS_RESOURCE it grows only now.
    await task.cli('restart', 'capped');
    await until('it has restarted', WAIT_MS, () => task.reported('start').length === 2);
    await task.counts();
    expect(await sizeMiB()).toBeGreaterThan(170);
  });

  test('a deleted copy is made again, and one that was rolled back is not used', async () => {
    await run('undone');
    const { primary, replica } = await task.inSync();
    const [copy = ''] = task.copiesOn(replica);
    await task.survives(() => rmSync(copy, { recursive: true }));
    await until('the copy is back', WAIT_MS, () => task.copiesOn(replica).length === 1);
    await task.inSync();
    const stop = async () => {
      await task.cli('stop', 'undone');
      await until('it is unmounted', WAIT_MS, () => !task.isMounted());
      // replication-disk-errors.test.ts rolls back a copy that is still open.
      await until('its copies are closed', WAIT_MS, () => ![2, 3].some((node) => task.hasOpenCopyOn(node)));
    };
    const saved = join(cluster.dir, 'saved');
    await stop();
    execFileSync('cp', ['-a', '--sparse=always', task.copiesOn(primary)[0] ?? '', saved]);
    await task.cli('start', 'undone');
    await task.counts();
    const last = (await task.inSync()).primary;
    await stop();
    execFileSync('cp', ['-aT', '--sparse=always', saved, task.copiesOn(last)[0] ?? '']);
    await task.cli('start', 'undone');
    await task.counts();
    expect((await task.inSync()).primary).not.toBe(last);
  });

  test('without an in-sync copy the task waits; after a restore, the returning copy becomes a branch', async () => {
    await run('alone', { backup: { every: '1h' } });
    const { primary, replica } = await task.inSync();
    await task.cli('backup', 'now', 'alone');
    await cluster.kill(replica);
    await task.untilState('degraded');
    await task.counts();
    writeFileSync(join(task.dataOn(primary), 'late'), 'only here', { flush: true });
    await cluster.kill(primary);
    await cluster.launch(replica);
    await until(
      'a master',
      WAIT_MS,
      async () => (await cluster.cluster(1)).master !== null && (await cluster.node(1, replica))?.status === 'alive',
    );
    await until('it waits for the copy', WAIT_MS, async () =>
      (await cluster.cli(1, ['why', 'alone'])).stdout.includes('task-org restore alone'),
    );
    expect(task.reported('start')).toHaveLength(1);
    await task.cli('restore', 'alone', '--at', 'now', '--yes');
    await until('it runs again', WAIT_MS, () => task.reported('start').length === 2);
    await cluster.launch(primary);
    const branch = await until('a branch has the late write', 2 * WAIT_MS, async () =>
      (await cluster.client(1).backups('alone')).items.find(
        ({ kind, source }) => kind === 'branch' && source === `node${primary}`,
      ),
    );
    await task.cli('volume', 'cp', '--backup', branch.id, 'alone:/data/late', join(cluster.dir, 'late'));
    expect(readFileSync(join(cluster.dir, 'late'), 'utf8')).toBe('only here');
  });
});
