import { createHash, randomBytes } from 'node:crypto';
import { existsSync, mkdirSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { basename, join } from 'node:path';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import { sleeper, TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { Counter } from '#test/fixtures/replicated-counter.ts';

// Restores of a replicated volume on local peers. test/soak/restore-power-cuts.test.ts interrupts them.

const MIB = 1024 * 1024;
const NODES = [1, 2, 3];

describe.skipIf(lacks('volumes'))('a restore of a replicated volume', () => {
  let cluster: TestCluster;
  let db: Counter;
  const at = async (path: string) => join(db.dataOn((await db.inSync()).primary), path);
  const sumOf = async (path: string) =>
    createHash('sha256')
      .update(readFileSync(await at(path)))
      .digest('hex');
  const copies = () => NODES.flatMap((node) => db.copiesOn(node));
  const volumeIds = () => new Set(copies().map((copy) => basename(copy)));
  const kept = async () => (await cluster.client(db.via).backups('db')).items;
  const branches = async () => (await kept()).filter(({ kind }) => kind === 'branch');
  async function backUp(): Promise<string> {
    await db.cli('backup', 'now', 'db');
    return (await kept()).filter(({ pinned }) => pinned).toSorted((a, b) => b.at - a.at)[0]?.id ?? '';
  }
  /** A restore takes the count back, so the earlier lines of the report no longer apply. */
  async function restore(backup: string): Promise<string> {
    const { code, stderr } = await cluster.cli(db.via, ['restore', 'db', '--backup', backup, '--yes']);
    expect(code, stderr).toBe(0);
    await cluster.untilRunning(db.via, 'db');
    writeFileSync(join(cluster.dir, 'db.report'), '');
    await db.counts();
    return stderr;
  }

  beforeAll(async () => {
    cluster = await TestCluster.start(3);
    db = await new Counter(cluster, 'db').run({ replication: { copies: 2, size: '96MiB' } });
    mkdirSync(await at('library'));
    for (const name of ['large', 'photo']) writeFileSync(await at(`library/${name}`), randomBytes(4 * MIB));
  });
  afterAll(() => cluster.dispose());

  test('is refused while the task runs if it does not fit into the size', async () => {
    writeFileSync(await at('film'), Buffer.alloc(45 * MIB, 'old'));
    const backup = await backUp();
    rmSync(await at('film'));
    writeFileSync(await at('other'), Buffer.alloc(45 * MIB, 'new'), { flush: true });
    await db.survives(async () => {
      const { code, stderr } = await cluster.cli(1, ['restore', 'db:/data/film', '--backup', backup, '--yes']);
      expect([code, stderr]).toEqual([1, expect.stringMatching(/needs 45 MiB.*size is 96 MiB.*--replication-size/s)]);
    });
    rmSync(await at('other'));
  });

  test('changes only what differs, keeps both copies, and survives a failover', async () => {
    const [backup, photo, large] = [await backUp(), await sumOf('library/photo'), await sumOf('library/large')];
    const [before, { ctimeMs }] = [volumeIds(), statSync(await at('library/large'))];
    rmSync(await at('library/photo'));
    writeFileSync(await at('mistake'), 'later');

    expect(await restore(backup)).toMatch(
      /Only what differs is written \(4.* MiB\). The expected downtime is about \d+s/,
    );
    const { primary, replica } = await db.inSync();
    expect([volumeIds(), statSync(await at('library/large')).ctimeMs]).toEqual([before, ctimeMs]);
    // On a busy machine, any write can drop a copy that is slow to answer.
    expect(await db.cli('events')).not.toMatch(/no longer in sync: (?!it did not answer in time)/);

    db.via = replica;
    await cluster.kill(primary);
    await db.counts();
    expect([await sumOf('library/photo'), await sumOf('library/large')]).toEqual([photo, large]);
    expect([existsSync(await at('mistake')), db.reported('error')]).toEqual([false, []]);
    expect(await branches()).toMatchObject([{ reason: expect.stringContaining('an operator chose') }]);
    await cluster.restart(primary);
  });

  test('keeps a manual backup that has become a branch when that branch is discarded', async () => {
    await cluster.fleet.submit({
      ...sleeper('idle'),
      volumes: [{ name: 'data', path: '/data' }],
      constraints: ['node.name==node1'],
    });
    await cluster.untilRunning(db.via, 'idle');
    const manual: string[] = [];
    for (const text of ['first', 'precious']) {
      writeFileSync(join(cluster.dataDir(1), 'volumes/idle.0/data/file'), text);
      manual.push((await db.cli('backup', 'now', 'idle')).split(/[ ,]/)[1] ?? '');
    }
    const [first = '', precious = ''] = manual;
    await db.cli('restore', 'idle', '--backup', first, '--yes');
    expect(await db.cli('volume', 'branches', 'idle')).toContain(precious);
    await db.cli('volume', 'discard', 'idle', precious, '--yes');
    expect(await db.cli('volume', 'branches', 'idle')).not.toContain(precious);
    await db.cli('volume', 'cp', '--backup', precious, 'idle:/data/file', cluster.dir);
    expect(readFileSync(join(cluster.dir, 'file'), 'utf8')).toBe('precious');
    expect(readFileSync(join(cluster.dataDir(1), 'volumes/idle.0/data/file'), 'utf8')).toBe('first');
  });

  test.skipIf(lacks('soak'))('makes the volume anew for a lower size, and no branch of the old copies', async () => {
    const [backup, photo, before, known] = [await backUp(), await sumOf('library/photo'), copies(), await branches()];
    await db.cli('volume', 'convert', 'db', '--replication-size', '64MiB');
    expect(await restore(backup)).toContain('its size was lowered');
    await until('the old copies are gone', WAIT_MS, () => !copies().some((copy) => before.includes(copy)));
    expect([await sumOf('library/photo'), (await db.replication())?.sizeBytes]).toEqual([photo, 64 * MIB]);
    expect(await branches()).toHaveLength(known.length + 1);
  });
});
