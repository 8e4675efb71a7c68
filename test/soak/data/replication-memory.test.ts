import { spawn } from 'node:child_process';
import { mkdirSync, realpathSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, onTestFinished, test } from 'vitest';
import { cgroupMounts } from '#adapters/process/cgroup-fs.ts';
import { removeCgroup } from '#adapters/process/replica-cgroup.ts';
import { until } from '#chaos/scenario/until.ts';
import { abortConnections, waitsInReclaim } from '#features/data/replication/server/deadlock.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { Counter, volumeServerPid } from '#test/fixtures/replicated-counter.ts';

const LIMIT_BYTES = 96 * 1024 ** 2;
/** The agent gives a silent server 15 s, and its successor waits another 5 s. */
const RECOVERY_MS = 20_000 + 2 * WAIT_MS;

test.skipIf(lacks('volumes', 'reclaim-deadlock'))(
  'a volume server that deadlocks at a memory limit is replaced, and no acknowledged write is lost',
  { timeout: 4 * RECOVERY_MS },
  async () => {
    const cluster = await TestCluster.start(2);
    const hierarchy = cgroupMounts().find(({ controllers }) => controllers.includes('memory'))?.dir ?? '';
    const group = join(hierarchy, `task-org-reclaim-${process.pid}`);
    onTestFinished(async () => {
      // No signal ends a deadlocked server.
      for (const node of [1, 2]) await abortConnections(realpathSync(cluster.dataDir(node)));
      await cluster.dispose();
      await removeCgroup([group]);
    });
    const db = await new Counter(cluster, 'db').run();
    const { primary } = await db.inSync();
    const server = volumeServerPid(cluster, primary);
    mkdirSync(group);
    writeFileSync(join(group, 'memory.limit_in_bytes'), String(LIMIT_BYTES));
    writeFileSync(join(group, 'cgroup.procs'), String(server));
    const flood = 'echo $$ >"$0"; while dd if=/dev/zero of="$1" bs=1M count=512 conv=notrunc; do :; done';
    const args = ['-c', flood, join(group, 'cgroup.procs'), join(db.dataOn(primary), 'flood')];
    const writer = spawn('sh', args, { stdio: 'ignore' });
    onTestFinished(() => void writer.kill());

    const isStuck = async () => (await db.replication())?.error?.includes('does not answer') && waitsInReclaim(server);
    await until('the server deadlocks', RECOVERY_MS, isStuck);
    const starts = db.reported('start').length;
    await until('the task restarts', RECOVERY_MS, () => db.reported('start').length > starts);
    await db.counts(20);
    await db.inSync();
    expect(waitsInReclaim(server)).toBe(false);
    expect(volumeServerPid(cluster, primary)).not.toBe(server);
    expect((await cluster.cli(primary, ['doctor', '--', '--runtime', 'process'])).stdout).toMatch(
      /memory +without CAP_SYS_RESOURCE/,
    );
  },
);
