import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdirSync, mkdtempSync, readdirSync, realpathSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { stat } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { describe, expect, it, onTestFinished, vi } from 'vitest';
import { readMounts } from '#adapters/host/mounts.ts';
import { watchDeadMounts } from '#features/applications/host-access/dead-mounts.ts';
import { enforceAllowList } from '#features/applications/host-access/enforce.ts';
import { inspectPath } from '#features/applications/host-access/inspect.ts';
import { absentShare, describeMount, isNetwork, mountOf } from '#features/applications/host-access/mount-table.ts';
import { OwnMounts } from '#features/applications/host-access/own-mounts.ts';
import { scanPaths } from '#features/applications/host-access/scan.ts';
import { HANG_MS } from '#features/applications/host-access/share-helper.ts';
import { shareFault } from '#features/applications/host-access/share-problems.ts';
import type { Share } from '#model/task-container.ts';
import { parseTaskDocument } from '#model/task-document.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { FUSE_SHARE, mountShare } from '#test/fixtures/fuse-share.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

function scratch(...directories: string[]): string {
  const dir = realpathSync(mkdtempSync(join(tmpdir(), 'toshare-')));
  onTestFinished(() => rmSync(dir, { recursive: true }));
  for (const name of directories) mkdirSync(join(dir, name));
  return dir;
}

function binding(bind: object): TaskSpec {
  const parsed = parseTaskDocument({ name: 'app', image: 'app', binds: [{ target: '/media', ...bind }] });
  if (!parsed.ok) throw new Error(JSON.stringify(parsed.issues));
  return parsed.spec;
}

describe('the mount table', () => {
  const MOUNTINFO = String.raw`
20 30 0:5 / /proc rw - proc proc rw
30 1 8:1 / / rw shared:1 - ext4 /dev/sda1 rw
31 30 0:40 / /mnt/all rw - nfs4 nas:/export rw,addr=10.0.0.2
32 30 0:41 / /mnt/my\040films rw - nfs nas:/export/films/ rw
33 30 0:42 /films /mnt/smb rw - cifs //NAS/Media rw
34 30 0:42 /films /mnt/smb2 rw - cifs //nas/media/films rw
35 30 0:43 / /mnt/smb3 rw - cifs //nas/media/films rw
36 30 0:44 / /auto rw - autofs systemd-1 rw
37 36 0:45 / /auto rw - nfs4 nas:/auto rw
38 30 0:46 / /idle rw - autofs systemd-1 rw
39 30 0:47 / /srv/hidden rw - nfs4 nas:/hidden rw
40 30 8:2 / /srv rw - xfs /dev/sdb1 rw
41 30 0:48 / /mnt/cloud rw - fuse.rclone cloud{Ab3_x}:photos rw
42 30 0:49 / /mnt/own rw - nfs4 localhost:/export rw
43 30 0:50 / /mnt/host rw - virtiofs share rw`;
  function mountAt(path: string) {
    const file = join(scratch(), 'mountinfo');
    writeFileSync(file, MOUNTINFO);
    return mountOf(readMounts(file), path);
  }

  it.each([
    ['/mnt/all/films', 'nas:/export/films', true],
    ['/mnt/my films', 'nas:/export/films', true],
    ['/mnt/smb/a', '//nas/media/films/a', true],
    ['/mnt/smb2/a', '//nas/media/films/a', true],
    ['/mnt/smb3/a', '//nas/media/films/a', true],
    ['/auto', 'nas:/auto', true],
    ['/mnt/cloud', 'cloud:photos', true],
    ['/srv/hidden', 'xfs at /srv', false],
    ['/mnt/own', 'nfs4 at /mnt/own', false],
    ['/mnt/host', 'virtiofs at /mnt/host', false],
  ])('names the files at %s %s', (path, name, isShare) => {
    const mount = mountAt(path);
    expect(mount && [describeMount(mount, path), isNetwork(mount)]).toEqual([name, isShare]);
  });

  it('knows from fstab and from an automount that a share is absent', () => {
    const fstab = join(scratch(), 'fstab');
    const lines = [
      '#nas:/old /mnt/old nfs defaults',
      'nas:/tv\t/mnt/tv/ nfs nofail 0 0',
      'nas:/rare /mnt/rare nfs noauto',
    ];
    writeFileSync(fstab, [...lines, 'nas:/export /mnt/all nfs4 defaults'].join('\n'));
    const paths = ['/mnt/tv/a', '/idle/a', '/mnt/tv2', '/mnt/old', '/mnt/rare', '/mnt/all'];
    expect(paths.flatMap((path) => absentShare(path, mountAt(path), fstab) ?? [])).toEqual([
      'nas:/tv',
      'the automounted share',
    ]);
  });
});

describe.skipIf(lacks(...FUSE_SHARE))('a share on FUSE', { timeout: 120_000 }, () => {
  it('is recognised, and nothing is created or started on its mount point or on another share', async () => {
    const dir = scratch('files', 'other', 'point');
    const [files, point] = [join(dir, 'files'), join(dir, 'point')];
    const source = join(point, 'films');
    const start = () =>
      enforceAllowList(binding({ source, shared: true, mountedFrom: `${files}/films` }), [dir], async () => undefined);
    await expect(start()).rejects.toThrow(`${files}/films is not mounted at ${source}`);
    await expect(enforceAllowList(binding({ source: point, shared: true }), [dir])).rejects.toThrow('no share is');
    expect(readdirSync(point)).toEqual([]);

    const other = await mountShare(join(dir, 'other'), point);
    await expect(start()).rejects.toThrow(`is on ${dir}/other/films, not on ${files}/films`);
    await other.unmount();

    await mountShare(files, point);
    expect(await inspectPath(source)).toMatchObject({
      kind: 'missing',
      mount: { from: `${files}/films`, isNetwork: true },
    });
    await start();
    expect([readdirSync(files), readdirSync(join(dir, 'other'))]).toEqual([['films'], []]);
  });

  it('takes no thread while it hangs, also behind a link, and is named until it answers again', async () => {
    const dir = scratch('files', 'point', 'local');
    const [files, link] = [join(dir, 'files'), join(dir, 'link')];
    symlinkSync('point', link);
    const share = await mountShare(files, join(dir, 'point'));
    const spec = binding({ source: link, mountedFrom: files });
    const scan = () => scanPaths([spec], [link, join(dir, 'local')]);
    expect(shareFault([spec], (await scan()).shares)).toBe('healthy');

    share.hang();
    vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] });
    onTestFinished(() => void vi.useRealTimers());
    const starts = Array.from({ length: 16 }, () => enforceAllowList(spec, [dir]).catch(String));
    while (vi.getTimerCount() < starts.length) await nextTurn();
    expect((await stat(dir)).isDirectory()).toBe(true);
    vi.advanceTimersByTime(HANG_MS);
    vi.useRealTimers();
    const problem = `the share ${files} at ${link} does not answer`;
    expect(new Set(await Promise.all(starts))).toEqual(new Set([`TaskOrgError: ${problem}`]));
    const { paths, shares } = await scan();
    expect(paths).toEqual([join(dir, 'local')]);
    expect(shareFault([spec], shares)).toMatchObject({ cause: problem, affects: [] });

    share.resume();
    await expect.poll(async () => shareFault([spec], (await scan()).shares), { timeout: 30_000 }).toBe('healthy');
  });
});

describe.skipIf(lacks(...FUSE_SHARE))('a share that is mounted anew', { timeout: 120_000 }, () => {
  /** A process with a mount namespace of its own stands in for the container. */
  async function contained(patch: Partial<TaskSpec> = {}) {
    const dir = scratch('files', 'point', 'target');
    const [files, point, target] = [join(dir, 'files'), join(dir, 'point'), join(dir, 'target')];
    const share = await mountShare(files, point);
    const script = 'mount --bind "$0" "$1" && echo && exec cat';
    const container = spawn('unshare', ['--mount', 'sh', '-c', script, point, target]);
    onTestFinished(() => void container.kill('SIGKILL'));
    await once(container.stdout, 'data');
    const spec = { ...binding({ source: point, target }), ...patch };
    const restart = vi.fn();
    const watch = watchDeadMounts({
      specOf: () => spec,
      pidOf: async () => container.pid,
      canStart: async () => true,
      restart,
    });
    const replica = { replicaId: 'app.0', runtime: 'docker', running: true } as never;
    watch.onEvent({ type: 'listing', runtime: 'docker', replicas: [replica] });
    const fault = async () => shareFault([spec], await watch.review());
    const startAgain = () => watch.onEvent({ type: 'started', replica });
    return { share, point, restart, fault, startAgain, mount: () => mountShare(files, point) };
  }

  it('restarts a container once the share is back, and not again if that did not help', async () => {
    const { share, point, restart, fault, startAgain, mount } = await contained();
    expect(await fault()).toBe('healthy');
    await share.unmount();
    const cause = `app has an earlier mount of ${point}, which fails (ENOTCONN)`;
    expect(await fault()).toMatchObject({ cause });
    expect(restart).not.toHaveBeenCalled();
    await mount();
    expect(await fault()).toMatchObject({ cause });
    startAgain();
    expect(await fault()).toMatchObject({ cause: `${cause}; restart it` });
    expect(restart.mock.calls).toEqual([['app.0', expect.stringContaining(`${point} was mounted anew`)]]);
  });

  it('leaves a container alone while its earlier mount works', async () => {
    const { point, restart, fault, mount } = await contained();
    execFileSync('umount', ['--lazy', point]);
    await mount();
    expect(await fault()).toBe('healthy');
    expect(restart).not.toHaveBeenCalled();
  });

  it('does not run a one-off task twice', async () => {
    const { share, restart, fault, mount } = await contained({ oneOff: { service: 'app' } });
    await share.unmount();
    await mount();
    expect(await fault()).toMatchObject({ cause: expect.stringContaining('restart it') });
    expect(restart).not.toHaveBeenCalled();
  });
});

// tmpfs stands in for the file systems that need a server. test/soak/virtual-machines/stock-shares.test.ts has those.
describe.skipIf(lacks('volumes'))('a share that the peer mounts', { timeout: 60_000 }, () => {
  const share = { type: 'tmpfs', device: 'nas', options: 'noatime,size=1m', target: '/media' } as unknown as Share;
  function ownMounts() {
    const dir = scratch();
    const mounts = new OwnMounts(dir);
    onTestFinished(() => new OwnMounts(dir).unmountAll().then(() => mounts.unmountAll()));
    return { dir, mounts };
  }
  const countAt = (point: string): number => readMounts().filter((mount) => mount.point === point).length;

  it('is mounted once, gives no way out through a link, and is found again by the next agent', async () => {
    const { dir, mounts } = ownMounts();
    const [{ source }] = await Promise.all([mounts.provide(share, undefined), mounts.provide(share, undefined)]);
    expect(countAt(source)).toBe(1);
    symlinkSync(dir, join(source, 'out'));
    await expect(mounts.provide({ ...share, subPath: 'out' }, undefined)).rejects.toThrow('has no out');
    expect(await mounts.review(() => [share])).toEqual([]);
    await new OwnMounts(dir).unmountAll();
    expect(countAt(source)).toBe(0);
  });

  it('fails without quoting its password', async () => {
    const error = await ownMounts()
      .mounts.provide(share, 'sesame')
      .catch((thrown: unknown) => thrown);
    expect(error).toMatchObject({ message: 'cannot mount the share nas (EINVAL)' });
  });
});
