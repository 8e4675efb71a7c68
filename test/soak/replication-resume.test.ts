import { execFileSync } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { readFileSync, statSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, onTestFinished, test } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import { readHeader } from '#features/data/replication/server/copy-layout.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { Counter, volumeServerPid } from '#test/fixtures/replicated-counter.ts';
import { SlowFlush } from '#test/fixtures/slow-flush.ts';

const MIB = 1024 ** 2;
const DATA_BYTES = 384 * MIB;

/** Read by system calls, from files and sockets. */
const bytesReadBy = (pid: number): number => Number(/^rchar: (\d+)/.exec(readFileSync(`/proc/${pid}/io`, 'utf8'))?.[1]);

test.skipIf(lacks('soak', 'volumes'))(
  'a first copy shows its progress, and continues after either machine was killed',
  { timeout: 480_000 },
  async () => {
    const cluster = await TestCluster.start(1);
    onTestFinished(() => cluster.dispose());
    const task = new Counter(cluster, 'library');
    task.waitMs = 3 * WAIT_MS;
    await cluster.fleet.submit({
      name: 'library',
      runtime: 'process',
      command: ['sleep', '9999'],
      volumes: [{ name: 'data', path: '/data' }],
      replication: { size: '512MiB' },
      backup: { every: '1d' },
    });
    await cluster.untilRunning(1, 'library');
    const photos = randomBytes(DATA_BYTES);
    writeFileSync(join(task.dataOn(1), 'photos'), photos, { flush: true });
    const headerOn = async (node: number) => await readHeader(task.copiesOn(node)[0] ?? '');
    const written = (await headerOn(1))?.period ?? 0;
    await until('a checkpoint covers the data', WAIT_MS, async () => ((await headerOn(1))?.checkpoint ?? 0) > written);

    // The slow disk keeps the resync running for long enough to interrupt it twice.
    cluster.extras.set(2, { env: { LD_PRELOAD: new SlowFlush(cluster.dir, 500).library } });
    await cluster.launch(2, await cluster.client(1).createToken(1));
    const image = () => join(task.copiesOn(2)[0] ?? '', 'image');
    const storedBytes = () => statSync(image()).blocks * 512;
    const reaches = (mib: number) => until(`the copy has ${mib} MiB`, task.waitMs, () => storedBytes() >= mib * MIB);
    await reaches(96);
    for (const command of [['ps'], ['volume', 'ls']])
      expect(await task.cli(...command)).toMatch(/catching up 1\/2 \(node2 [1-9]\d%\)/);
    await cluster.kill(1);
    await cluster.launch(1);
    await reaches(256);
    await cluster.kill(2);

    const leftBytes = DATA_BYTES - storedBytes();
    cluster.extras.delete(2);
    await cluster.launch(2);
    await task.inSync();
    // It has received the rest, and compared again only what followed its bookmark.
    expect(bytesReadBy(volumeServerPid(cluster, 2))).toBeLessThan(leftBytes + 160 * MIB);

    const dumped = join(cluster.dir, 'photos');
    execFileSync('debugfs', ['-c', '-R', `dump /data/volumes/library.0/data/photos ${dumped}`, image()], {
      stdio: 'ignore',
    });
    expect(readFileSync(dumped).equals(photos)).toBe(true);
  },
);
