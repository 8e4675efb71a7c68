import { execFileSync } from 'node:child_process';
import {
  chmodSync,
  linkSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  renameSync,
  rmSync,
  statSync,
  symlinkSync,
  truncateSync,
  utimesSync,
  writeFileSync,
} from 'node:fs';
import { basename, dirname, join } from 'node:path';
import * as fc from 'fast-check';
import { describe, expect, it, onTestFinished, vi } from 'vitest';
import type { StoredBytes } from '#ports/chunk-store.ts';
import type { CaptureRequest, Extent } from '#ports/data-trees.ts';
import { rangesOutside } from '#storage/snapshots/unwritten-pieces.ts';
import { unmountImage } from '#test/fixtures/loop-mounts.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { bytesOf } from '#test/fixtures/random-trees.ts';
import { describeTree, never, treesForTest, untilTimesAreOld } from '#test/fixtures/trees.ts';

const MIB = 1024 * 1024;
const BLOCK = 4096;
const bytesRead = (): number => Number(/rchar: (\d+)/.exec(readFileSync('/proc/self/io', 'latin1'))?.[1]);

/** What the loop device of the mount has delivered. */
function bytesReadFrom(mount: string): number {
  const device = execFileSync('findmnt', ['-no', 'SOURCE', mount], { encoding: 'utf8' }).trim();
  const [, , sectors] = readFileSync(`/sys/block/${basename(device)}/stat`, 'utf8')
    .trim()
    .split(/\s+/);
  return 512 * Number(sectors);
}

it('finds exactly the bytes of a file that are outside the written ranges', async () => {
  const lengths = fc.array(fc.tuple(fc.nat(4), fc.integer({ min: 1, max: 6 }), fc.nat(40)), { maxLength: 6 });
  const inOrder = (steps: [number, number, number][]) => {
    let end = 0;
    return steps.map(([gap, length, physical]) => ({ offset: (end += gap + length) - length, length, physical }));
  };
  const bytesIn = ({ offset, length }: Extent) => Array.from({ length }, (_, i) => offset + i);
  await fc.assert(
    fc.property(lengths, lengths, (a, b) => {
      const [places, written] = [inOrder(a), inOrder(b)];
      const touched = new Set(written.flatMap(bytesIn));
      const expected = places.flatMap((place) => bytesIn(place).filter((_, i) => !touched.has(place.physical + i)));
      const found = rangesOutside(places, written);
      expect(found.flatMap(bytesIn)).toEqual(expected);
      expect(found.filter(({ offset }) => expected.includes(offset - 1))).toEqual([]);
    }),
    { seed: 128, numRuns: 500 },
  );
});

/** A snapshot of an ext4 image that `fill` has written. The written ranges come from comparing the image with its state then. */
async function backedUpVolume(fill: (put: (name: string, bytes: string | Uint8Array) => void, path: string) => void) {
  const { trees, dir, end } = treesForTest();
  onTestFinished(end);
  const [image, mount] = [join(dir, 'disk'), join(dir, 'mount')];
  const path = join(mount, 'volume');
  const parts = [{ name: 'work', path }];
  mkdirSync(mount);
  execFileSync('mke2fs', ['-qF', '-t', 'ext4', '-b', String(BLOCK), image, '40M']);
  const mounted = async <T>(work: () => T | Promise<T>): Promise<T> => {
    execFileSync('mount', ['-o', 'loop', image, mount]);
    try {
      return await work();
    } finally {
      await unmountImage(image, mount);
    }
  };
  /** All files get one time, so only their size and content tell them apart. */
  const put = (name: string, bytes: string | Uint8Array): void => {
    mkdirSync(dirname(join(path, name)), { recursive: true });
    writeFileSync(join(path, name), bytes);
    utimesSync(join(path, name), 1, 1);
  };
  await mounted(() => fill(put, path));
  await untilTimesAreOld();
  const [before, sinceMs] = [readFileSync(image), Date.now()];
  const { root } = await mounted(() => trees.capture({ set: 'db.0', parts, previous: null }, never));

  /** As after a power cut that kept a data block and lost the inode's update. */
  function overwriteBlock(bytes: Uint8Array): void {
    const disk = readFileSync(image);
    disk.write('overwritten', disk.indexOf(bytes));
    writeFileSync(image, disk);
  }

  function written(): Extent[] {
    const now = readFileSync(image);
    const blocks = Array.from({ length: now.length / BLOCK }, (_, i) => ({ offset: i * BLOCK, length: BLOCK }));
    return blocks.filter(({ offset }) => now.compare(before, offset, offset + BLOCK, offset, offset + BLOCK) !== 0);
  }

  /** The first capture on a new mount. */
  async function next(request: Partial<CaptureRequest> = {}) {
    const baseline = { root, sinceMs, written: written() };
    await untilTimesAreOld();
    return await mounted(async () => {
      const readBefore = bytesReadFrom(mount);
      const taken = await trees.capture({ set: 'db.0', parts, previous: root, baseline, ...request }, never);
      const readBytes = bytesReadFrom(mount) - readBefore;
      if (request.send) return { ...taken, readBytes, isEqual: undefined };
      const copy = mkdtempSync(join(dir, 'copy-'));
      await trees.restore(taken.root, [{ name: 'work', path: copy }], never);
      return { ...taken, readBytes, isEqual: describeTree(copy).join('\n') === describeTree(path).join('\n') };
    });
  }
  return { trees, dir, image, parts, path, root, sinceMs, put, mounted, overwriteBlock, next };
}

describe.skipIf(lacks('root', 'program:mke2fs'))('the first capture on a new mount, with a baseline', () => {
  const film = bytesOf(12 * MIB, 1);
  const photo = (index: number) => bytesOf(200_000, 100 + index);
  const library = () =>
    backedUpVolume((put, path) => {
      put('film', film);
      put('notes/small', 'a small note');
      for (let i = 0; i < 30; i++) put(`photos/2026/${i}`, photo(i));
      put('sparse', 'begins');
      truncateSync(join(path, 'sparse'), 64 * MIB);
      linkSync(join(path, 'photos/2026/3'), join(path, 'notes/linked'));
    });

  it.each(['db.0', 'on another machine'])('reads nothing if nothing was written (%s)', async (set) => {
    const volume = await library();
    const { root, readBytes } = await volume.next({ set });
    expect(root).toBe(volume.root);
    expect(readBytes).toBeLessThan(MIB);
  });

  it.each([
    ['a small file', Buffer.from('a small note')],
    ['a photo with two names', photo(3).subarray(100_000, 100_064)],
    ['the middle of a film', film.subarray(7 * MIB, 7 * MIB + 64)],
  ])('finds an overwrite in %s whose time never reached the disk, and reads little else', async (_name, bytes) => {
    const volume = await library();
    volume.overwriteBlock(bytes);
    const { root, readBytes, isEqual } = await volume.next();
    expect([root === volume.root, isEqual]).toEqual([false, true]);
    expect(readBytes).toBeLessThan(4 * MIB);
  });

  it('misses that overwrite if its block is not reported', async () => {
    const volume = await library();
    volume.overwriteBlock(Buffer.from('a small note'));
    const { root, sinceMs } = volume;
    expect(await volume.next({ baseline: { root, sinceMs, written: [] } })).toMatchObject({ isEqual: false });
  });

  it('reads only the new photo, although its folder and the one above have changed', async () => {
    const volume = await library();
    await volume.mounted(() => {
      for (const name of ['new', 'photos/new', 'photos/2026/new']) volume.put(name, 'new');
      chmodSync(join(volume.path, 'photos/2026/5'), 0o600);
      rmSync(join(volume.path, 'photos/2026/6'));
    });
    const { readBytes, isEqual } = await volume.next();
    expect(isEqual).toBe(true);
    expect(readBytes).toBeLessThan(2 * MIB);
  });

  it.each([
    ['folders', ['one', 'aside'], ['two', 'one'], ['aside', 'two']],
    ['a folder and one that is gone', ['one', 'aside'], ['two', 'one']],
    ['folders at different depths', ['one', 'aside'], ['deep/three', 'one'], ['aside', 'deep/three']],
    ['files', ['one/sub/version', 'aside'], ['two/sub/version', 'one/sub/version'], ['aside', 'two/sub/version']],
  ])('notices %s that changed places, with equal names, sizes and times', async (_name, ...renames) => {
    const volume = await backedUpVolume((put, path) => {
      for (const [i, name] of ['one', 'two', 'deep/three'].entries()) {
        put(`${name}/sub/version`, `${i}`);
        put(`${name}/sub/only-in-${i}`, '');
        put(`${name}/sub/large`, bytesOf(100_000, i));
        symlinkSync(`target-${i}`, join(path, name, 'link'));
        execFileSync('touch', ['-h', '-d', '@1', ...['link', 'sub', '.'].map((one) => join(path, name, one))]);
      }
    });
    await volume.mounted(() => {
      for (const [from = '', to = ''] of renames) renameSync(join(volume.path, from), join(volume.path, to));
    });
    expect(await volume.next()).toMatchObject({ isEqual: true });
  });

  it('sends only the changed piece of a file whose chunks are on other machines', async () => {
    const volume = await library();
    await volume.mounted(() => writeFileSync(join(volume.path, 'film'), 'a new title', { flag: 'r+' }));
    // Only the index stays here.
    execFileSync('find', [volume.dir, '-path', '*/chunks/*', '-type', 'f', '-size', '+50k', '-delete']);
    const send = vi.fn(async (_batch: readonly StoredBytes[]) => {});
    await volume.next({ send });
    const sentBytes = send.mock.calls.flatMap(([batch]) => batch).reduce((sum, { stored }) => sum + stored.length, 0);
    expect(sentBytes).toBeGreaterThan(0);
    expect(sentBytes).toBeLessThan(2 * MIB);
  });

  it('is ignored by a capture that is asked to read everything', async () => {
    const volume = await library();
    expect((await volume.next({ previous: null })).readBytes).toBeGreaterThan(film.length);
  });
});

it.skipIf(lacks('root', 'fanotify', 'program:mke2fs'))(
  'tracking continues after a remount on another device',
  async () => {
    const { trees, dir, image, parts, path, put, mounted, ...volume } = await backedUpVolume((put) => {
      put('film', bytesOf(4 * MIB, 1));
      for (const name of ['one/a', 'one/b', 'two/a']) put(name, name);
    });
    let { root } = volume;
    async function capture(tracking: 'use' | 'keep') {
      await untilTimesAreOld();
      const taken = await trees.capture({ set: 'db.0', parts, previous: root, tracking, ownsFileSystem: true }, never);
      root = taken.root;
      return taken;
    }
    const device = await mounted(async () => {
      for (let captures = 0; !(await capture('use')).isTracked; captures++) expect(captures).toBeLessThan(5);
      return statSync(path).dev;
    });
    // The first device that is free may be the former one.
    const attach = () => execFileSync('losetup', ['--find', '--show', image], { encoding: 'utf8' }).trim();
    const devices = [attach(), attach()];
    onTestFinished(() => void execFileSync('losetup', ['--detach', ...devices]));
    execFileSync('mount', [devices.find((one) => statSync(one).rdev !== device) as string, dirname(path)]);
    onTestFinished(() => void execFileSync('umount', ['--lazy', dirname(path)]));

    expect(await trees.resumeTracking('db.0', `${root}x` as typeof root, parts, never)).toBe(false);
    expect(await trees.resumeTracking('db.0', root, parts, never)).toBe(true);
    put('one/a', 'ONE/A');
    put('three/new', 'new');
    renameSync(join(path, 'two'), join(path, 'one/two'));
    expect(await capture('use')).toMatchObject({ isTracked: true });
    const [tracked, copy] = [root, mkdtempSync(join(dir, 'copy-'))];
    await trees.restore(tracked, [{ name: 'work', path: copy }], never);
    expect(describeTree(copy)).toEqual(describeTree(path));

    const readBefore = bytesRead();
    expect(await capture('keep')).toMatchObject({ root: tracked });
    expect(bytesRead() - readBefore).toBeLessThan(MIB);
  },
);
