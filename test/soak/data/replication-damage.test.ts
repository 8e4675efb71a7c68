import { execFileSync, spawnSync } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { closeSync, openSync, readdirSync, readFileSync, rmSync, truncateSync, writeFileSync } from 'node:fs';
import { basename, join } from 'node:path';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import { replicationAlerts } from '#features/monitoring/alerts/conditions.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { overwrite } from '#test/fixtures/overwrite.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { Counter } from '#test/fixtures/replicated-counter.ts';

// Damaged copies and file systems under a running task. node1 is a witness. `npm run campaign -- damage` adds real power cuts.

describe.skipIf(lacks('volumes'))('a replicated volume on bad disks', { timeout: 120_000 }, () => {
  const cluster = new TestCluster();
  let db: Counter;
  const mountOn = (node: number) => join(cluster.dataDir(node), `mounts/${db.name}.0`);
  const fileOn = (node: number, name: string) => join(mountOn(node), `data/volumes/${db.name}.0/data`, name);
  const copyOn = (node: number, name = '') => join(db.copiesOn(node)[0] ?? '', name);
  const run = (program: string, ...args: string[]) => execFileSync(program, args, { stdio: 'pipe' });
  const readUncached = (path: string) => run('dd', `if=${path}`, 'iflag=direct', 'bs=64k');
  const deviceOn = (node: number) => String(run('findmnt', '-no', 'SOURCE', mountOn(node))).trim();
  const alerts = async () => {
    const task = await cluster.task(1, 'db');
    return (task ? replicationAlerts(task) : []).map(({ type, message }) => `${type} ${message}`).join('\n');
  };
  const untilSaid = (what: () => Promise<string>, text: string) =>
    until(`it says "${text}"`, WAIT_MS, async () => {
      const said = await what();
      return said.includes(text) && said;
    });
  const why = () => db.cli('why', db.name);
  /** A planned move takes a checkpoint. */
  const move = async () => {
    await db.cli('migrate', 'db', '--to', `node${(await db.inSync()).replica}`);
    await db.counts();
    return await db.inSync();
  };

  beforeAll(async () => {
    cluster.extras.set(1, { args: ['--witness', '--runtime', 'none'] });
    await cluster.fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
    db = await new Counter(cluster, 'db').run({ replication: { size: '64MiB' }, backup: { every: '1h' } });
  });
  afterAll(() => cluster.dispose());

  test('takes direct I/O in sectors of 512 bytes', async () => {
    const [source, target] = [join(cluster.dir, 'sectors'), fileOn((await db.inSync()).primary, 'sectors')];
    writeFileSync(source, randomBytes(19 * 512));
    run('dd', `if=${source}`, `of=${target}`, 'bs=512', 'oflag=direct');
    expect(run('dd', `if=${target}`, 'bs=512', 'iflag=direct')).toEqual(readFileSync(source));
  });

  test('drops and refills an idle copy that was emptied', async () => {
    const { replica } = await db.inSync();
    await db.survives(async () => {
      truncateSync(copyOn(replica, 'image'));
      await untilSaid(why, `the copy on node${replica} is no longer in sync`);
    });
    expect((await move()).primary).toBe(replica);
  });

  test('fails the reads of a block that no copy has, names its file and backup, and repairs it when a copy returns', async () => {
    const content = randomBytes(8192);
    const ledger = fileOn((await db.inSync()).primary, 'ledger');
    writeFileSync(ledger, content, { flush: true });
    const block = Number(/^ +0: +0\.\. +1: +(\d+)/m.exec(String(run('filefrag', '-e', ledger)))?.[1]);
    await db.cli('backup', 'now', 'db');
    const { primary, replica } = await move();
    // The mount does not need these either, but the kernel reads them ahead of the superblock.
    const unused = String(run('debugfs', '-R', 'blocks lost+found', deviceOn(primary)))
      .trim()
      .split(' ')
      .map(Number);
    for (const lost of [block, ...unused]) overwrite(copyOn(replica, 'image'), lost * 4096, 'damage');
    await cluster.kill(primary);
    await db.counts();
    expect(() => readUncached(fileOn(replica, 'ledger'))).toThrow('Input/output error');
    const said = await untilSaid(alerts, '/data/ledger (newest');
    expect(said).toContain('replication.mismatch volume db.0: no reachable copy');
    const backup = /\/data\/ledger \(newest backup with it: (\w+)\)/.exec(said)?.[1] ?? said;
    await db.cli('volume', 'cp', '--backup', backup, 'db:/data/ledger', join(cluster.dir, 'ledger'));
    expect(readFileSync(join(cluster.dir, 'ledger'))).toEqual(content);
    expect(await db.replication()).toMatchObject({ state: 'degraded', inSync: [] });
    expect((await cluster.cli(1, ['backup', 'now', 'db'])).stderr).toContain('EIO');
    await cluster.restart(primary);
    await db.inSync();
    expect(readUncached(fileOn(replica, 'ledger'))).toEqual(content);
  });

  test('restarts its task after an error of the file system, and keeps an undo of the repair', async () => {
    const { primary } = await db.inSync();
    const starts = db.reported('start').length;
    // This puts the superblock into the journal, whose replay then erases the record of the error.
    const orphan = openSync(fileOn(primary, 'orphan'), 'w');
    rmSync(fileOn(primary, 'orphan'));
    closeSync(orphan);
    await db.counts();
    writeFileSync(`/sys/fs/ext4/${basename(deviceOn(primary))}/trigger_fs_error`, 'test');
    await untilSaid(alerts, 'the task was restarted because an error made its file system read-only');
    await until('it starts again', WAIT_MS, () => db.reported('start').length > starts);
    await db.counts();
    expect(await why()).toContain(`the task is restarted on node${primary} because an error`);
    expect(readdirSync(copyOn(primary)).filter((name) => name.endsWith('.e2undo'))).toHaveLength(1);
  });

  test('says that it is full', async () => {
    const filler = fileOn((await db.inSync()).primary, 'filler');
    expect(() => writeFileSync(filler, Buffer.alloc(64 * 1024 ** 2, 1))).toThrow('ENOSPC');
    await untilSaid(alerts, 'its file system is full');
    rmSync(filler);
    await db.counts();
  });

  test.skipIf(lacks('soak'))('does not list the damaged copy of a stopped task as in sync', async () => {
    const { primary, replica } = await db.inSync();
    await db.cli('stop', 'db');
    await until('its copies are closed', WAIT_MS, () => ![2, 3].some((node) => db.hasOpenCopyOn(node)));
    rmSync(copyOn(replica, 'stamps'));
    await db.untilState('degraded', (names) => names.join() === `node${primary}`);
    await db.cli('start', 'db');
    await db.counts();
    await db.inSync();
  });

  describe.skipIf(lacks('soak'))('under a task that ignores it', () => {
    const startedAt = async () => (await cluster.untilRunning(1, 'idle')).startedAt;

    beforeAll(async () => {
      await db.cli('rm', '--force', '--volumes', 'db');
      db = new Counter(cluster, 'idle');
      const volumes = [{ name: 'data', path: '/data' }];
      const command = ['sleep', '1000'];
      await cluster.fleet.submit({ name: 'idle', runtime: 'process', command, volumes, replication: 'sync' });
      await startedAt();
    });

    test('waits with the mount while no copy has a block of the file system itself', async () => {
      const { primary, replica } = await db.inSync();
      writeFileSync(fileOn(primary, 'kept'), 'kept', { flush: true });
      await db.cli('stop', 'idle');
      await until('its copies are closed', WAIT_MS, () => ![2, 3].some((node) => db.hasOpenCopyOn(node)));
      // The group descriptors.
      overwrite(copyOn(replica, 'image'), 4096, randomBytes(4096));
      await cluster.kill(primary);
      await until('it is started', WAIT_MS, async () => (await cluster.cli(1, ['start', 'idle'])).code === 0);
      await untilSaid(why, 'its file system is damaged on every reachable copy');
      await cluster.restart(primary);
      await startedAt();
      await db.inSync();
      expect(readFileSync(fileOn(replica, 'kept'), 'utf8')).toBe('kept');
    });

    test('restarts it three times, and then waits for an operator', async () => {
      const { primary } = await db.inSync();
      const isWritable = () => spawnSync('touch', [fileOn(primary, 'probe')]).status === 0;
      for (let restarts = 0; restarts < 3; restarts++) {
        const before = await startedAt();
        run('mount', '-o', 'remount,ro', mountOn(primary));
        await until('it is restarted', WAIT_MS, async () => (await startedAt()) !== before && isWritable());
      }
      run('mount', '-o', 'remount,ro', mountOn(primary));
      await untilSaid(why, 'restarted 3 times in 10 minutes');
      expect(isWritable()).toBe(false);
      await db.cli('restart', 'idle');
      await until('it takes writes', WAIT_MS, isWritable);
    });
  });
});
