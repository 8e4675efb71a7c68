import { chmodSync, closeSync, mkdtempSync, openSync, readFileSync, readSync, writeFileSync, writeSync } from 'node:fs';
import { execFileSync } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { Counter, volumeServerPid } from '#test/fixtures/replicated-counter.ts';

// Replicated volumes on local peers. Their kills keep the page cache; test/soak/hosts/replication.test.ts cuts the power.

describe.skipIf(lacks('volumes'))('a replicated volume', () => {
  let cluster: TestCluster;
  let db: Counter;
  const kill = (pid: number, signal: NodeJS.Signals = 'SIGKILL') => void process.kill(pid, signal);
  const dataOn = (node: number) => join(cluster.dataDir(node), 'mounts/db.0/data/volumes/db.0/data');

  beforeAll(async () => {
    // Beside other tests, a killed agent can need more than the default 5 s, after which its task must fail over.
    cluster = await TestCluster.start(3, 0, { TASKORG_MEMBERSHIP_AGENT_DOWN: '15s' });
    db = await new Counter(cluster, 'db').run();
  });
  afterAll(() => cluster.dispose());

  test('goes on when the volume server of either side is killed, or the agent', async () => {
    const { primary, replica } = await db.inSync();
    for (let i = 0; i < 3; i++) await db.survives(() => kill(volumeServerPid(cluster, primary)));
    await db.inSync();
    await db.survives(() => kill(volumeServerPid(cluster, replica)));
    await db.inSync();
    await db.survives(async () => {
      cluster.killAgent(primary);
      await cluster.fleet.untilAlive(3);
    });
  });

  test('says so while the volume server of the primary hangs', async () => {
    const pid = volumeServerPid(cluster, (await db.inSync()).primary);
    await db.survives(async () => {
      kill(pid, 'SIGSTOP');
      await until('it is reported', WAIT_MS, async () => (await db.replication())?.error?.includes('does not answer'));
      kill(pid, 'SIGCONT');
    });
  });

  test('drops a replica that hangs, and fills a spare machine', async () => {
    const { replica } = await db.inSync();
    const pid = volumeServerPid(cluster, replica);
    await db.survives(() => kill(pid, 'SIGSTOP'));
    await db.untilState('in-sync', (names) => !names.includes(`node${replica}`));
    kill(pid);
  });

  test('repairs a damaged block on either side from the other', async () => {
    const { primary, replica } = await db.inSync();
    const content = randomBytes(8192);
    writeFileSync(join(dataOn(primary), 'cold'), content, { flush: true });
    const extents = execFileSync('filefrag', ['-e', join(dataOn(primary), 'cold')], { encoding: 'utf8' });
    const offset = Number(/^ +0: +0\.\. +1: +(\d+)/m.exec(extents)?.[1]) * 4096;
    const onImage = (node: number, work: (fd: number) => unknown) => {
      const fd = openSync(join(db.copiesOn(node)[0] ?? '', 'image'), 'r+');
      work(fd);
      closeSync(fd);
    };
    for (const [i, damaged] of [primary, replica].entries()) {
      onImage(damaged, (fd) => writeSync(fd, 'damage', offset + 4096 * i));
      expect(await db.cli('volume', 'verify', 'db')).toContain('1 pieces repaired, 0 still differ');
      const { checks } = JSON.parse(await db.cli('volume', 'inspect', 'db'))[0];
      expect(checks).toContainEqual({ kind: 'copies', node: expect.any(String), finishedAt: expect.any(Number) });
      await db.counts();
      for (const node of [primary, replica]) {
        const found = Buffer.alloc(content.length);
        onImage(node, (fd) => readSync(fd, found, 0, found.length, offset));
        expect(found.equals(content)).toBe(true);
      }
    }
  });

  test('moves to a machine that has no copy, although another program has a file open', async () => {
    const { primary, replica } = await db.inSync();
    const fd = openSync(join(dataOn(primary), 'numbers'), 'r');
    onTestFinished(() => closeSync(fd));
    const spare = 6 - primary - replica;
    await db.cli('migrate', 'db', '--to', `node${spare}`);
    await db.counts();
    expect((await db.inSync()).primary).toBe(spare);
    expect(cluster.mounts()).toEqual([join(cluster.dataDir(spare), 'mounts/db.0')]);
  });

  test('moves while the engine still has it mounted, and that mount takes no more writes', async () => {
    const { primary, replica } = await db.inSync();
    const bound = mkdtempSync(join(cluster.dir, 'bound-'));
    execFileSync('mount', ['--bind', dataOn(primary), bound]);
    onTestFinished(() => void execFileSync('umount', ['--lazy', bound]));
    writeFileSync(join(bound, 'unflushed'), 'last words');
    await db.cli('migrate', 'db', '--to', `node${replica}`);
    await db.counts();
    expect(() => chmodSync(bound, 0o700)).toThrow('EROFS');
    expect(readFileSync(join(dataOn(replica), 'unflushed'), 'utf8')).toBe('last words');
  });

  test('fails over with every acknowledged write', async () => {
    const { primary, replica } = await db.inSync();
    db.via = replica;
    await cluster.kill(primary);
    await db.counts();
    expect((await db.inSync()).primary).toBe(replica);
    expect(await db.cli('why', 'db')).toContain('no flushed writes are missing');
    await cluster.restart(primary);
    await until('the old mount is gone', WAIT_MS, () => cluster.mounts().length === 1);
  });

  test('is unmounted before its machine shuts down', async () => {
    const { primary, replica } = await db.inSync();
    db.via = replica;
    expect(await cluster.attempt(cluster.dataDir(primary), ['--shutdown'])).toMatchObject({ code: 0 });
    expect(cluster.mounts()).not.toContain(join(cluster.dataDir(primary), 'mounts/db.0'));
    await db.counts();
    await cluster.restart(primary);
  });

  test.skipIf(lacks('soak'))('is converted to a plain volume and back', async () => {
    await db.cli('volume', 'convert', 'db', '--to', 'none');
    await db.counts();
    expect(cluster.mounts()).toEqual([]);
    await db.cli('volume', 'convert', 'db');
    await db.counts();
    await db.inSync();
  });

  test('is backed up, and an older backup can be restored', async () => {
    const marker = join(dataOn((await db.inSync()).primary), 'marker');
    writeFileSync(marker, 'before');
    await db.cli('backup', 'now', 'db');
    const [backup] = (await cluster.client(db.via).backups('db')).items.toSorted((a, b) => b.at - a.at);
    writeFileSync(marker, 'mistake');
    await db.cli('restore', 'db', '--backup', backup?.id ?? '', '--yes');
    await cluster.untilRunning(db.via, 'db');
    expect(readFileSync(join(dataOn((await db.inSync()).primary), 'marker'), 'utf8')).toBe('before');
    // The restore took the count back, so the report's last number is true only once the new process has written.
    const acknowledged = db.reported('ack').length;
    await until('it counts again', WAIT_MS, () => db.reported('ack').length > acknowledged);
    expect(db.reported('error')).toEqual([]);
  });

  test.skipIf(lacks('soak'))('takes files while it is stopped, unless the stop left writes in no backup', async () => {
    const file = join(cluster.dir, 'added');
    writeFileSync(file, 'added');
    await db.cli('stop', 'db');
    await db.cli('volume', 'cp', file, 'db:/data/added');
    const stopped = db.reported('ack').at(-1)?.replace('ack ', '');
    await db.cli('start', 'db');
    await cluster.untilRunning(db.via, 'db');
    const { primary, replica } = await db.inSync();
    expect(readFileSync(join(dataOn(primary), 'added'), 'utf8')).toBe('added');
    expect(readFileSync(join(dataOn(primary), 'numbers'), 'utf8').split('\n')).toContain(stopped);
    db.via = replica;
    await cluster.kill(primary);
    await until('it is stopped', WAIT_MS, async () => (await cluster.cli(replica, ['stop', 'db'])).code === 0);
    expect((await cluster.cli(replica, ['volume', 'cp', file, 'db:/data/again'])).stderr).toContain(
      'its last backup lacks',
    );
    await cluster.restart(primary);
  });

  test('leaves nothing behind when it is removed', async () => {
    await db.cli('rm', '--force', '--volumes', 'db');
    await db.cli('df', '--empty-trash', 'db', '--yes');
    await until(
      'nothing is left',
      WAIT_MS,
      () => cluster.mounts().length === 0 && [1, 2, 3].every((node) => db.copiesOn(node).length === 0),
    );
  });
});
