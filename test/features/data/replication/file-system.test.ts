import { execFileSync } from 'node:child_process';
import { closeSync, openSync, statSync, truncateSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { GEOMETRY } from '#features/data/replication/core/messages.ts';
import { format, grow, shouldGrow, usageOf } from '#features/data/replication/server/file-system.ts';
import { MAX_VOLUME_BYTES, SIZE_SLACK_BYTES } from '#model/task-replication.ts';
import { dataAfter } from '#storage/snapshots/system-calls.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { temporaryDirectory } from '#test/features/monitoring/logs/bed.ts';

const MIB = 1024 ** 2;

describe.skipIf(lacks('volumes'))("a volume's file system", () => {
  function device(): string {
    const path = join(temporaryDirectory(), 'image');
    writeFileSync(path, '');
    truncateSync(path, MAX_VOLUME_BYTES);
    return path;
  }
  function formatAsBefore(mib: number): string {
    const [image, journal] = [device(), mib >= 4096 ? ['-Jsize=128'] : []];
    const lazy = '-Enodiscard,lazy_itable_init=1,lazy_journal_init=1';
    execFileSync('mkfs.ext4', ['-qF', '-b4096', '-I256', '-i16384', '-m0', lazy, ...journal, image, `${mib}M`]);
    return image;
  }
  function freeIn(image: string): { blocks: number; inodes: number } {
    const header = execFileSync('dumpe2fs', ['-h', image], { encoding: 'utf8', stdio: 'pipe' });
    const free = (what: string): number => Number(new RegExp(`^Free ${what}: +(\\d+)`, 'm').exec(header)?.[1]);
    return { blocks: free('blocks'), inodes: free('inodes') };
  }
  async function expectSize(image: string, bytes: number): Promise<void> {
    const usage = await usageOf(image);
    expect(Math.abs(usage.sizeBytes - bytes)).toBeLessThanOrEqual(SIZE_SLACK_BYTES);
    expect(shouldGrow(usage, bytes, bytes)).toBe(false);
    expect(freeIn(image).blocks * 4096).toBeLessThan(bytes);
  }

  test.each([64, 122, 123, 128, 245, 367, 512, 1000, 3051, 4200, 256_000])(
    'of %i MiB has an inode for each free block, and room for as much data as with fewer inodes',
    async (mib) => {
      const image = device();
      await format(image, mib * MIB);
      await expectSize(image, mib * MIB);
      expect(freeIn(image).inodes).toBeGreaterThan(freeIn(image).blocks);
      // There can be one more group that is partly used, and has a whole table of 2 MiB.
      expect(freeIn(image).blocks + 512).toBeGreaterThan(0.998 * freeIn(formatAsBefore(mib)).blocks);
      expect(statSync(image).blocks * 512).toBeLessThan(8 * MIB);
    },
  );

  test('of 256 GiB begins with few written extents, since every copy marks and compares each', async () => {
    const image = device();
    await format(image, 256_000 * MIB);
    const fd = openSync(image, 'r');
    const extents = new Set<number>();
    for (let data = dataAfter(fd, 0); data !== undefined; data = dataAfter(fd, data.end))
      extents.add(Math.floor(data.start / GEOMETRY.extentBytes));
    closeSync(fd);
    expect(extents.size).toBeGreaterThan(1);
    expect(extents.size).toBeLessThan(30);
  });

  test('has room for a million small files once the smallest size has been raised', async () => {
    const image = device();
    await format(image, 64 * MIB);
    await grow(image, 4200 * MIB);
    await expectSize(image, 4200 * MIB);
    expect(Math.min(...Object.values(freeIn(image)))).toBeGreaterThan(1_000_000);
  });

  test('that an earlier release made keeps its size, and grows to the limit', async () => {
    const image = formatAsBefore(512);
    expect((await usageOf(image)).sizeBytes).toBe(512 * MIB);
    await grow(image, 1024 * MIB);
    expect((await usageOf(image)).sizeBytes).toBe(1024 * MIB);
    await expectSize(image, 1024 * MIB);
  });
});
