import { randomBytes } from 'node:crypto';
import { cpSync, existsSync, readdirSync, readFileSync, rmSync, watch, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterEach, describe, expect, it, onTestFailed, onTestFinished } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import { directory, offsiteOf, RECOVERY_KEY, startLedger } from '#test/features/data/offsite/site.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { startSshd } from '#test/fixtures/storage-servers.ts';

const clusters: TestCluster[] = [];
afterEach(async () => {
  for (const cluster of clusters.splice(0)) await cluster.dispose();
});

async function start(peers: number, disks?: string): Promise<TestCluster> {
  const cluster = new TestCluster();
  clusters.push(cluster);
  for (let node = 1; node <= peers; node++)
    cluster.extras.set(node, { args: ['--set', `allow=${disks ?? cluster.dir}`] });
  await cluster.fleet.form({ peers, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
  return cluster;
}

/** A target that is reached through rclone, and the directory behind it. */
async function sftpTarget() {
  const server = await startSshd();
  onTestFinished(server.stop);
  return { connection: server.connection('disk'), disk: join(server.dataDir, 'disk') };
}

const numberOf = (name: string | null | undefined): number => Number(name?.slice('node'.length));

function readProc(pid: number, file: string): string {
  try {
    return readFileSync(`/proc/${pid}/${file}`, 'utf8');
  } catch {
    return '';
  }
}
const isLive = (pid: number): boolean => /^State:\s+[^Z]/m.test(readProc(pid, 'status'));

const childOf = (parent: number, pattern: RegExp): Promise<number> =>
  until(`a process ${pattern}`, WAIT_MS, async () => {
    const children = readProc(parent, `task/${parent}/children`).split(' ').map(Number);
    return children.find((pid) => pattern.test(readProc(pid, 'cmdline'))) ?? false;
  });

/** Waits until an attempt other than the one begun at `after` is uploading. */
async function uploading(cluster: TestCluster, askedNode: number, after?: number) {
  const { runs } = await offsiteOf(cluster, askedNode).when(
    'vault',
    'is uploading',
    ({ runs: [run] }) => run?.startedAt !== after && run?.progress?.totalBytes,
    180_000,
  );
  const node = numberOf(runs[0]?.nodeName);
  const runner = await childOf(cluster.agentPid(node), /offsite-runner/);
  return { ...runs[0], node, runner, rclone: await childOf(runner, /rclone.*serve/) };
}

const ended = (...pids: number[]) => until('the processes have ended', WAIT_MS, async () => !pids.some(isLive));

/** The rows that a new cluster gets from the target. */
async function restoredRows(cluster: TestCluster, from: string): Promise<Buffer> {
  const keyFile = join(cluster.dir, 'key');
  writeFileSync(keyFile, RECOVERY_KEY, { mode: 0o600 });
  expect(await cluster.cli(1, ['cluster', 'restore', '--from', from, '--key-file', keyFile])).toMatchObject({
    code: 0,
    stderr: expect.not.stringContaining('this cluster is empty'),
  });
  await cluster.untilRunning(1, 'ledger');
  return readFileSync(join(cluster.dataDir(1), 'volumes', 'ledger.0', 'book', 'rows'));
}

describe.skipIf(lacks('soak', 'program:rclone', 'file:/usr/sbin/sshd'))(
  'an off-site run',
  { timeout: 1_200_000 },
  () => {
    it('survives kill -9 of rclone, the runner, the agent and the master in mid-upload', async () => {
      const cluster = await start(3);
      const rows = randomBytes(6 << 20);
      writeFileSync(join(await startLedger(cluster, { backup: { every: '1h', copies: 2 } }), 'rows'), rows);
      onTestFailed(() => console.error([1, 2, 3].map((node) => cluster.peer(node).text.slice(-3000)).join('\n')));
      const master = numberOf((await cluster.cluster(1)).masterName);
      const other = (master % 3) + 1;
      const [offsite, { connection, disk }] = [offsiteOf(cluster, other), await sftpTarget()];
      await offsite.add('vault', { ...connection, bwlimit: '16k' });

      const first = await uploading(cluster, other);
      expect(first.node).toBe(master);
      for (const pid of [first.runner, first.rclone]) {
        expect(readProc(pid, 'cmdline') + readProc(pid, 'environ')).not.toContain(RECOVERY_KEY);
        expect(Number(readProc(pid, 'stat').split(') ')[1]?.split(' ')[16])).toBeGreaterThan(0);
      }
      process.kill(first.rclone, 'SIGKILL');
      await ended(first.rclone);
      const nextRclone = await childOf(first.runner, /rclone.*serve/);
      process.kill(first.runner, 'SIGKILL');
      await ended(nextRclone);

      const second = await uploading(cluster, other, first.startedAt);
      cluster.killAgent(second.node);
      await ended(second.runner, second.rclone);
      const third = await uploading(cluster, other);
      await cluster.kill(master);
      if (third.node === master) await ended(third.runner, third.rclone);
      await offsite.when(
        'vault',
        'runs elsewhere',
        ({ runs }) => runs[0]?.node && numberOf(runs[0].nodeName) !== master,
      );
      await offsite.update('vault', { bwlimit: 'off' });
      expect((await offsite.result('vault', first.id as number, 120_000)).error).toBeUndefined();
      // Beside the original, the restore would be a rehearsal.
      await clusters.pop()?.dispose();
      expect((await restoredRows(await start(1), disk)).equals(rows)).toBe(true);
    });

    it('that is killed at any change of the target, also while it prunes, leaves every snapshot restorable', async () => {
      const cluster = await start(1);
      const [disk, copy] = [join(cluster.dir, 'disk'), join(cluster.dir, 'copy')];
      const [keyFile, out] = [join(cluster.dir, 'key'), join(cluster.dir, 'out')];
      writeFileSync(keyFile, RECOVERY_KEY, { mode: 0o600 });
      const file = join(await startLedger(cluster), 'rows');
      // Half of the rows stay for one more snapshot, so that the pruner has to repack them.
      let last = randomBytes(2 << 20);
      const written: { at: number; rows: Buffer }[] = [];
      function write(): void {
        const rows = Buffer.concat([last, randomBytes(4 << 20)]);
        last = rows.subarray(-2 << 20);
        writeFileSync(file, rows);
        written.unshift({ at: Date.now(), rows });
      }
      write();
      const offsite = offsiteOf(cluster, 1);
      await offsite.add('vault', { ...directory(disk), keep: 1 });
      await offsite.when('vault', 'is checked', ({ check, runs }) => check && runs.length === 0);

      const packs = [...'0123456789abcdef'].map((digit) => `packs/${digit}`);
      let killsWhilePruning = 0;
      for (let killAt = 1, isKilled = true; isKilled; killAt++) {
        write();
        const id = await offsite.queue('vault', 'backup');
        const runner = await childOf(cluster.agentPid(1), /offsite-runner/);
        const changed = new Set<string>();
        isKilled = false;
        const watchers = ['manifests', 'index', 'condemned', ...packs].map((name) => {
          directory(join(disk, name));
          return watch(join(disk, name), (type, entry) => {
            if (type !== 'rename' || entry?.endsWith('.tmp') || isKilled || !isLive(runner)) return;
            changed.add(`${entry} ${existsSync(join(disk, name, String(entry)))}`);
            // Runs differ in their number of changes, and a kill can come late, so counting alone may miss the pruner.
            if (changed.size < killAt && !(name === 'condemned' && killsWhilePruning === 0)) return;
            isKilled = true;
            process.kill(-runner, 'SIGKILL');
            // Before the next attempt repairs it.
            cpSync(disk, copy, { recursive: true });
          });
        });
        await ended(runner);
        for (const watcher of watchers) watcher.close();
        if (!isKilled) cpSync(disk, copy, { recursive: true });
        if (readdirSync(join(copy, 'condemned')).length > 0) killsWhilePruning++;

        const listed = (await cluster.cli(1, ['offsite', 'snapshots', '-q', copy])).stdout.trim().split('\n');
        for (const at of listed) {
          const args = ['offsite', 'cp', copy, '--key-file', keyFile, '--at', at, 'ledger:/book/rows', out];
          expect(await cluster.cli(1, args), `killed at change ${killAt}`).toMatchObject({ code: 0 });
          expect(written.find((one) => one.at <= Date.parse(at))?.rows.equals(readFileSync(out))).toBe(true);
        }
        rmSync(copy, { recursive: true });
        expect((await offsite.result('vault', id, 120_000)).error).toBeUndefined();
        await offsite.when('vault', 'is idle', ({ runs }) => runs.length === 0);
      }
      expect(killsWhilePruning).toBeGreaterThan(0);
    });

    it('that hangs delays neither local backups nor a failover', async () => {
      const cluster = await start(3);
      const master = numberOf((await cluster.cluster(1)).masterName);
      const other = (master % 3) + 1;
      await cluster.call(1, 'POST', `/v1/nodes/node${master}/drain`, {});
      const book = await startLedger(cluster, { backup: { every: '1s', copies: 2 } });
      await cluster.call(1, 'POST', `/v1/nodes/node${master}/undrain`, {});
      writeFileSync(join(book, 'rows'), randomBytes(6 << 20));
      await offsiteOf(cluster, other).add('vault', { ...(await sftpTarget()).connection, bwlimit: '16k' });
      const { rclone, startedAt } = await uploading(cluster, other);
      process.kill(rclone, 'SIGSTOP');

      writeFileSync(join(book, 'late'), 'written while the target hangs');
      await cluster.call(master, 'POST', '/v1/tasks/ledger/backup');
      const host = numberOf((await cluster.untilRunning(master, 'ledger')).slots[0]?.node);
      await cluster.kill(host);
      const { slots } = await cluster.untilTask(
        master,
        'ledger',
        (task) => task.state === 'running' && numberOf(task.slots[0]?.node) !== host,
        'running elsewhere',
      );
      expect(existsSync(join(cluster.dataDir(numberOf(slots[0]?.node)), 'volumes/ledger.0/book/late'))).toBe(true);
      expect(await offsiteOf(cluster, master).show('vault')).toMatchObject({ state: 'new', runs: [{ startedAt }] });
      await cluster.call(master, 'DELETE', '/v1/offsite/vault');
      await ended(rclone);
    });

    it("continues another cluster's snapshots only when told to, and removes them only by name", async () => {
      const old = await start(1);
      const disk = join(old.dir, 'disk');
      writeFileSync(join(await startLedger(old), 'rows'), 'old rows');
      await offsiteOf(old, 1).add('vault', directory(disk));
      const { snapshot } = await offsiteOf(old, 1).when('vault', 'is checked', ({ check }) => check);
      await old.kill(1);

      const cluster = await start(1, disk);
      const offsite = offsiteOf(cluster, 1);
      await expect(offsite.add('vault', directory(disk))).rejects.toMatchObject({
        hint: expect.stringContaining('cluster restore --from'),
      });
      const before = readdirSync(join(disk, 'manifests'));
      await offsite.add('vault', { ...directory(disk), adopt: true, keep: 1 });
      expect((await offsite.run('vault', 'backup')).error?.message).toContain('this cluster is empty');
      expect(readdirSync(join(disk, 'manifests'))).toEqual(before);

      expect((await restoredRows(cluster, disk)).toString()).toBe('old rows');
      const { runs, snapshot: own } = await offsite.show('vault');
      expect(runs[0] ?? own, 'the restore starts a backup').toBeDefined();
      await offsite.when('vault', 'has a snapshot', (target) => target.snapshot);
      expect(await offsite.run('vault', 'backup')).toMatchObject({ removed: { snapshots: 1 } });
      expect(readdirSync(join(disk, 'manifests'))).toEqual(expect.arrayContaining(before));
      expect(await cluster.cli(1, ['cluster', 'restore', '--from', 'vault'])).toMatchObject({
        code: 2,
        stderr: expect.stringContaining('holds snapshots of 2 clusters'),
      });
      expect(
        await cluster.cli(1, ['offsite', 'cp', 'vault', 'ledger:/book/rows', join(cluster.dir, 'out')]),
      ).toMatchObject({
        code: 0,
        stderr: expect.stringContaining('another cluster has'),
      });
      const snapshots = [new Date(snapshot?.at ?? 0).toISOString()];
      expect(await offsite.run('vault', 'prune', { snapshots })).toMatchObject({ removed: { snapshots: 1 } });
      expect((await offsite.run('vault', 'prune', { snapshots })).error?.code).toBe('not_found');
    });
  },
);
