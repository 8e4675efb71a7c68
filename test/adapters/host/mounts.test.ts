import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { readMounts } from '#adapters/host/mounts.ts';
import { isStoppedByErrors } from '#adapters/host/read-only.ts';
import { temporaryDirectory } from '#test/features/monitoring/logs/bed.ts';

test('a mount table is parsed again only if its text has changed', () => {
  const file = join(temporaryDirectory(), 'mountinfo');
  writeFileSync(file, '30 1 7:0 / /a\\040b rw - ext4 /dev/loop0 rw\n');
  const first = readMounts(file);
  expect(readMounts(file)).toBe(first);
  writeFileSync(file, '30 1 7:0 / /a\\040b rw - ext4 /dev/loop0 ro\n');
  expect(readMounts(file)).toMatchObject([{ point: '/a b', options: ['rw', 'ro'] }]);
  expect(readMounts(`${file}-missing`)).toEqual([]);
});

test('a mount point that is not UTF-8 keeps its bytes in Latin-1', () => {
  const file = join(temporaryDirectory(), 'mountinfo');
  writeFileSync(file, '30 1 7:0 / /caf\xe9\\134x rw shared:1 - ext4 /dev/loop0 rw\n', 'latin1');
  expect(readMounts(file, 'latin1')).toMatchObject([{ point: '/caf\xe9\\x', type: 'ext4' }]);
});

test('an ext4 that stopped after an error is recognised by its device', () => {
  const file = join(temporaryDirectory(), 'mountinfo');
  writeFileSync(
    file,
    `30 1 8:1 / / rw,relatime - ext4 /dev/sda1 rw,errors=remount-ro
31 30 8:17 / /srv rw,relatime - ext4 /dev/sdb1 rw,errors=remount-ro,emergency_ro`,
  );
  expect(['8:1', '8:17'].map((device) => isStoppedByErrors(readMounts(file), device))).toEqual([false, true]);
});
