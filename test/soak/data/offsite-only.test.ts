import { execFileSync } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import { directory, offsiteOf, RECOVERY_KEY } from '#test/features/data/offsite/site.ts';
import { sleeper, TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { Counter } from '#test/fixtures/replicated-counter.ts';

// A replicated volume with `backup.history: offsite`, and a directory as its target. Each test continues from the one before.

const MIB = 1024 ** 2;
const filesBelow = (dir: string): string[] =>
  readdirSync(dir, { recursive: true, withFileTypes: true }).flatMap((entry) =>
    entry.isFile() ? join(entry.parentPath, entry.name) : [],
  );
const bytesBelow = (dir: string): number =>
  filesBelow(dir).reduce((sum, file) => sum + (statSync(file, { throwIfNoEntry: false })?.size ?? 0), 0);
const checksums = (dir: string): string =>
  execFileSync('sh', ['-c', 'find . -type f | sort | xargs sha256sum'], { cwd: dir, encoding: 'utf8' });

describe.skipIf(lacks('volumes'))('a volume whose history is off-site', { timeout: 180_000 }, () => {
  const cluster = new TestCluster();
  const [vault, keyFile] = [join(cluster.dir, 'disks', 'vault'), join(cluster.dir, 'key')];
  const lib = new Counter(cluster, 'lib');
  const offsite = () => offsiteOf(cluster, lib.via);
  let primary = 0;
  const photos = () => join(lib.dataOn(primary), 'photos');
  const addPhotos = (prefix: string, count: number): void => {
    for (let i = 0; i < count; i++) writeFileSync(join(photos(), `${prefix}${i}`), randomBytes(MIB), { flush: true });
  };
  const inStores = () => [1, 2, 3].reduce((sum, node) => sum + bytesBelow(join(cluster.dataDir(node), 'chunks')), 0);
  const backups = async () => (await lib.cli('backup', 'ls', '-q', 'lib')).split('\n').filter(Boolean);
  const readBytes = () =>
    Number(/rchar: (\d+)/.exec(readFileSync(`/proc/${cluster.agentPid(primary)}/io`, 'utf8'))?.[1]);
  const status = async () => (await cluster.cli(lib.via, ['status'])).stdout;
  const refusal = async (...args: string[]): Promise<string> => {
    const { code, stderr } = await cluster.cli(lib.via, args);
    expect(code).not.toBe(0);
    return stderr;
  };
  async function run() {
    expect((await offsite().run('vault', 'backup')).error).toBeUndefined();
    return (await offsite().show('vault')).snapshot;
  }
  async function saved(): Promise<string> {
    const to = mkdtempSync(join(cluster.dir, 'copy-'));
    await lib.cli('offsite', 'cp', 'vault', 'lib:/data/photos', to);
    return checksums(join(to, 'photos'));
  }

  beforeAll(async () => {
    for (const node of [1, 2, 3]) cluster.extras.set(node, { args: ['--set', `allow=${join(cluster.dir, 'disks')}`] });
    await cluster.fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
    writeFileSync(keyFile, RECOVERY_KEY);
    const hook = (name: string) => ['sh', '-c', `echo ${name} >> ${join(cluster.dir, 'hooks')}`];
    await lib.run({ backup: { every: '1s', before: hook('before'), after: hook('after') } });
    ({ primary } = await lib.inSync());
  }, 120_000);
  afterAll(() => cluster.dispose());

  it('needs replication, and keeps its earlier backups until they are removed', async () => {
    const plain = sleeper('plain', { volumes: ['data:/data'], backup: { history: 'one-machine' } });
    await expect(cluster.fleet.submit(plain)).rejects.toThrow('backup.history: one-machine needs a replicated volume');
    await until('it has two backups', WAIT_MS, async () => (await backups()).length > 1);
    await lib.cli('backup', 'policy', 'lib', '--yes', '--history', 'offsite');
    expect(await refusal('volume', 'convert', 'lib', '--to', 'none')).toContain('--history cluster');
    expect(await refusal('backup', 'now', 'lib')).toContain('task-org offsite now');
    expect(await status()).toContain('it has no backup: there is no off-site target');
    const earlier = await backups();
    expect(await refusal('backup', 'rm', 'lib', earlier[0] ?? '', '--yes')).toContain('with all older backups');
    await lib.survives(() => lib.cli('backup', 'rm', 'lib', ...earlier, '--yes'));
    await lib.cli('df', '--empty-trash', '--yes');
    expect(await backups()).toEqual([]);
  });

  it('is streamed to the target, and no machine stores its content', async () => {
    mkdirSync(photos());
    addPhotos('a', 24);
    writeFileSync(join(photos(), 'notes'), 'small');
    rmSync(join(cluster.dir, 'hooks'));
    const before = inStores();
    await offsite().add('vault', { ...directory(vault), keep: 1, verifyEvery: 'off' });
    const { snapshot } = await offsite().when('vault', 'has a result', ({ results }) => results.length);
    expect(snapshot).toMatchObject({ problems: [], gaps: [] });
    expect(await saved()).toBe(checksums(photos()));
    expect(inStores() - before).toBeLessThan(MIB / 4);
    expect(readFileSync(join(cluster.dir, 'hooks'), 'utf8')).toBe('before\nafter\n');
    expect(await status()).not.toMatch(/backup/i);
  });

  it('costs what has changed, in reading too', async () => {
    // Files that were just written when they were read are read once more.
    await run();
    addPhotos('b', 1);
    const before = readBytes();
    expect((await run())?.sentBytes).toBeLessThan(1.5 * MIB);
    expect(readBytes() - before).toBeLessThan(12 * MIB);
    expect(await saved()).toBe(checksums(photos()));
  });

  it('is sent again where the target has lost it', async () => {
    rmSync(filesBelow(join(vault, 'packs')).sort((a, b) => statSync(b).size - statSync(a).size)[0] ?? '');
    const snapshot = await run();
    expect(snapshot?.problems).toEqual([]);
    expect(snapshot?.sentBytes).toBeLessThan(10 * MIB);
    expect(await saved()).toBe(checksums(photos()));
  });

  it('gets a missing file back without a backup in the cluster', async () => {
    const before = checksums(photos());
    rmSync(join(photos(), 'a3'));
    await lib.survives(() => lib.cli('restore', 'lib:/data/photos/a3', '--offsite', '--yes'));
    expect([checksums(photos()), await backups()]).toEqual([before, []]);
  });

  it('stays in snapshots as it was while the task is stopped', async () => {
    const before = checksums(photos());
    await lib.cli('stop', 'lib');
    await until('it is unmounted', WAIT_MS, () => !lib.isMounted());
    expect((await run())?.problems).toEqual([expect.stringMatching(/^lib.0: as of .*: it does not run/)]);
    expect([await saved(), await backups()]).toEqual([before, []]);
    await lib.cli('start', 'lib');
    await lib.counts();
    ({ primary } = await lib.inSync());
  });

  it('is reported as old after a failover during a run, and what had arrived is not sent again', async () => {
    const { replica } = await lib.inSync();
    const before = checksums(photos());
    lib.via = replica;
    addPhotos('c', 64);
    await offsite().update('vault', { node: `node${replica}`, bwlimit: '4m' });
    const stored = bytesBelow(vault);
    const id = await offsite().queue('vault', 'backup');
    await until('a part has arrived', WAIT_MS, () => bytesBelow(vault) > stored + 8 * MIB);
    await cluster.kill(primary);
    await offsite().result('vault', id);
    expect((await offsite().show('vault')).snapshot?.problems).toEqual([expect.stringMatching(/^lib.0: as of/)]);
    expect(await saved()).toBe(before);
    await lib.counts();
    await cluster.restart(primary);
    ({ primary } = await lib.inSync());
    await offsite().update('vault', { bwlimit: 'off' });
    const snapshot = await run();
    expect(snapshot?.problems).toEqual([]);
    expect(snapshot?.sentBytes).toBeLessThan(57 * MIB);
    expect(await saved()).toBe(checksums(photos()));
  });

  it('is not read again after a remount', async () => {
    await lib.cli('stop', 'lib');
    await until('it is unmounted', WAIT_MS, () => !lib.isMounted());
    await lib.cli('start', 'lib');
    await lib.counts();
    expect(await lib.inSync()).toMatchObject({ primary });
    const before = readBytes();
    expect((await run())?.problems).toEqual([]);
    // Of 89 MiB. The photos that share an extent with the task's counter are read.
    expect(readBytes() - before).toBeLessThan(45 * MIB);
    expect(await saved()).toBe(checksums(photos()));
  });

  it('is restored into a new cluster', async () => {
    const other = await TestCluster.start(1);
    onTestFinished(() => other.dispose());
    const { code, stderr } = await other.cli(1, [
      'cluster',
      'restore',
      '--from',
      vault,
      '--key-file',
      keyFile,
      '--take-over',
    ]);
    expect(code, stderr).toBe(0);
    await other.untilRunning(1, 'lib');
    expect(checksums(join(new Counter(other, 'lib').dataOn(1), 'photos'))).toBe(checksums(photos()));
  });

  it('has a path or all data replaced through a backup, which can be removed', async () => {
    const before = checksums(photos());
    for (const what of ['lib:/data/photos/a1', 'lib']) {
      writeFileSync(join(photos(), 'a1'), 'damaged', { flush: true });
      const { code, stderr } = await cluster.cli(lib.via, ['restore', what, '--from', 'vault', '--at', 'now', '--yes']);
      expect({ code, stderr }).toEqual({ code: 0, stderr: expect.stringContaining('first stores a whole backup') });
      ({ primary } = await lib.inSync());
      expect(checksums(photos())).toBe(before);
      await lib.cli('backup', 'rm', 'lib', ...(await backups()), '--yes');
    }
    await lib.cli('restart', 'lib');
    await until('it runs on the same data', WAIT_MS, () => checksums(photos()) === before);
  });

  it('is listed and can be deleted after its task is removed', async () => {
    await lib.cli('rm', '-f', 'lib');
    expect(await lib.cli('volume', 'ls')).toMatch(/unused, in lib\) .*task removed/);
    await lib.cli('volume', 'rm', 'lib', '--yes');
    await lib.cli('df', '--empty-trash', '--yes');
    await until('its copies are gone', WAIT_MS, () => [1, 2, 3].every((node) => lib.copiesOn(node).length === 0));
  });
});
