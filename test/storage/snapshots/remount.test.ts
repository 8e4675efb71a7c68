import { execFileSync } from 'node:child_process';
import { mkdirSync, mkdtempSync, readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { beforeEach, expect, it, onTestFinished, vi } from 'vitest';
import { readCacheFile, writeCacheFile } from '#storage/snapshots/scan-cache.ts';
import * as systemCalls from '#storage/snapshots/system-calls.ts';
import type { ChunkId } from '#model/backups.ts';
import { unmountDevice } from '#test/fixtures/loop-mounts.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { describeTree, never, treesForTest } from '#test/fixtures/trees.ts';

vi.mock('#adapters/worker/worker-link.ts', () => import('#test/fixtures/worker-here.ts'));

// Files count as unchanged only once their times are older than a clock tick.
beforeEach(() => {
  const now = Date.now;
  const later = vi.spyOn(Date, 'now').mockImplementation(() => now() + 1000);
  return () => later.mockRestore();
});

function setUp() {
  const { trees, dir, end } = treesForTest();
  onTestFinished(end);
  const parts = (path: string) => [{ name: 'work', path }];
  const capture = (path: string, previous: ChunkId | null) =>
    trees.capture({ set: 'db.0', parts: parts(path), previous }, never);
  const restored = async (root: ChunkId): Promise<string[]> => {
    const target = mkdtempSync(join(dir, 'restored-'));
    await trees.restore(root, parts(target), never);
    return describeTree(target);
  };
  return { trees, dir, parts, capture, restored };
}

it('a cache of version 1 that lists the volume as empty is not believed, even within one boot', async () => {
  const { dir, capture, restored } = setUp();
  const volume = mkdtempSync(join(dir, 'volume-'));
  writeFileSync(join(volume, 'file'), 'text');
  const { root } = await capture(volume, null);
  const path = join(dir, 'state/known', readdirSync(join(dir, 'state/known'))[0] as string);
  const { mounts: _, ...cache } = readCacheFile(path) as Record<string, unknown>;
  const boot = readFileSync('/proc/sys/kernel/random/boot_id', 'latin1').trim();
  writeCacheFile(path, { ...cache, version: 1, boot, names: '' });
  expect(await restored((await capture(volume, root)).root)).toEqual(describeTree(volume));
});

it.skipIf(lacks('root', 'program:mke2fs')).each(['captured', 'restored', 'captured before Linux 6.8'])(
  'a file that was %s is read again after a remount, although its times are the same',
  async (how) => {
    const mountId = vi.spyOn(systemCalls, 'uniqueMountId');
    onTestFinished(() => mountId.mockRestore());
    if (how.endsWith('6.8')) mountId.mockReturnValue(undefined);
    const { trees, dir, parts, capture, restored } = setUp();
    const [image, mount] = [join(dir, 'disk'), join(dir, 'mount')];
    const volume = join(mount, 'volume');
    mkdirSync(mount);
    execFileSync('mke2fs', ['-qF', '-t', 'ext4', image, '8M']);
    const device = execFileSync('losetup', ['--find', '--show', image], { encoding: 'utf8' }).trim();
    onTestFinished(() => void execFileSync('losetup', ['--detach', device]));
    const mounted = async <T>(work: () => Promise<T>): Promise<T> => {
      execFileSync('mount', [device, mount]);
      return await work().finally(() => unmountDevice(device, mount));
    };
    const root = await mounted(async () => {
      const source = how === 'restored' ? join(dir, 'source') : volume;
      mkdirSync(source);
      writeFileSync(join(source, 'file'), 'content before the cut');
      const taken = await capture(source, null);
      if (how === 'restored') await trees.restore(taken.root, parts(volume), never, { set: 'db.0' });
      return taken.root;
    });
    // As after a power cut that kept a data block and lost the inode's update.
    const disk = readFileSync(device);
    disk.write('CONTENT', disk.indexOf('content before the cut'));
    writeFileSync(device, disk, { flag: 'r+', flush: true });
    await mounted(async () => {
      expect(readFileSync(join(volume, 'file'), 'utf8')).toBe('CONTENT before the cut');
      expect(await restored((await capture(volume, root)).root)).toEqual(describeTree(volume));
    });
  },
);
