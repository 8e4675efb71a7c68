import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { chmodSync, mkdirSync, mkdtempSync, renameSync, rmSync, utimesSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:net';
import { dirname, join } from 'node:path';
import * as fc from 'fast-check';
import { afterAll, expect, it, onTestFinished } from 'vitest';
import { instantNow } from '#features/data/backup/service/instant.ts';
import { checkFailure } from '#model/backup-checks.ts';
import type { LiveRequest } from '#ports/data-trees.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { anyTree, bytesOf, makeTree } from '#test/fixtures/random-trees.ts';
import { describeTree, never, treesForTest, untilTimesAreOld } from '#test/fixtures/trees.ts';

const { trees, dir, end } = treesForTest();
afterAll(end);

const parts = (path: string) => [{ name: 'work', path }];

function volumeWith(files: Record<string, string | Uint8Array>): string {
  const volume = mkdtempSync(join(dir, 'volume-'));
  for (const [name, content] of Object.entries(files)) {
    mkdirSync(dirname(join(volume, name)), { recursive: true });
    writeFileSync(join(volume, name), content);
    utimesSync(join(volume, name), 1e9, 1e9);
  }
  return volume;
}

/** Backs `source` up, and returns a function that compares that backup with a volume. */
async function backUp(source: string) {
  await untilTimesAreOld();
  const since = instantNow();
  const { root } = await trees.capture({ set: source, parts: parts(source), previous: null }, never);
  return (volume: string, more: Partial<LiveRequest> = {}) =>
    trees.compareLive({ root, parts: parts(volume), since, ...more }, never);
}

it('compares every entry of any tree, and finds no difference', async () => {
  const volume = volumeWith({});
  for (const [i, entries] of (await fc.sample(anyTree, { numRuns: 8 })).entries()) {
    mkdirSync(join(volume, `${i}`));
    makeTree(join(volume, `${i}`), entries);
  }
  const found = await (await backUp(volume))(volume);
  expect(found).toMatchObject({ compared: describeTree(volume).length, changed: 0, examples: [] });
});

it('finds what is missing, extra or different, although sizes and times agree', async () => {
  const large = bytesOf(3_000_000, 1);
  const damaged = Uint8Array.from(large, (byte, i) => (i === 2_500_000 ? byte ^ 1 : byte));
  const source = volumeWith({ same: 'a', small: 'good', large, mode: '', extra: '' });
  const volume = volumeWith({ same: 'a', small: 'evil', large: damaged, mode: '', 'sub/lost\n': '' });
  chmodSync(join(volume, 'mode'), 0o400);
  for (const path of [source, volume]) utimesSync(path, 1e9, 1e9);
  const compare = await backUp(source);
  expect((await compare(volume)).examples).toEqual([
    'work/extra is in the backup but not in the volume',
    'work/large has different content',
    'work/mode has different permissions',
    'work/small has different content',
    'work/sub is missing from the backup',
    'work/sub/lost? is missing from the backup',
  ]);
  expect(await compare(volume, { skipsContent: true })).toMatchObject({ comparedBytes: 0, unreadBytes: 3_000_005 });
});

it('reads each byte in exactly one part, wherever the parts end', async () => {
  const files = { a: 'a', large: bytesOf(5_000_000, 1), 'sub/empty': '', 'sub/z': bytesOf(20_000, 2) };
  const volume = volumeWith(files);
  const compare = await backUp(volume);
  const bounds = [0, 1, 16_385, 2_000_000, 4_000_000, 5_040_000, Number.POSITIVE_INFINITY];
  const read: number[] = [];
  for (const [i, end] of bounds.slice(1).entries()) {
    const found = await compare(volume, { part: { start: bounds[i] as number, end } });
    expect([found.examples, found.comparedBytes + found.unreadBytes]).toEqual([[], 5_020_001]);
    read.push(found.comparedBytes);
  }
  expect(read.reduce((sum, bytes) => sum + bytes)).toBe(5_020_001);
  expect(Math.max(...read)).toBeLessThan(5_000_000);
});

it('finds missing files in a directory that is being written, and lists only the first ten', async () => {
  const volume = volumeWith(Object.fromEntries(Array.from({ length: 30 }, (_, i) => [`file-${i}`, ''])));
  const compare = await backUp(volumeWith({}));
  writeFileSync(join(volume, 'new'), '');
  const found = await compare(volume);
  expect([found.missing, found.changed, found.examples.length]).toEqual([30, 2, 10]);
});

it('does not mistake swapped directories or later writes for differences, even if the clock was set back', async () => {
  const volume = volumeWith({ 'a/in/file': 'one', 'a/only': '', 'b/in/file': 'two', gone: '', edited: 'x', kept: 'y' });
  const compare = await backUp(volume);
  const since = instantNow();
  for (const [from, to] of ['at', 'ba', 'tb']) renameSync(join(volume, from as string), join(volume, to as string));
  rmSync(join(volume, 'gone'));
  writeFileSync(join(volume, 'edited'), 'z');
  utimesSync(join(volume, 'edited'), 1e9, 1e9);
  expect(await compare(volume)).toMatchObject({ compared: 1, examples: [] });
  expect(await compare(volume, { since: { ...since, wall: since.wall + 3_600_000 } })).toMatchObject({ examples: [] });
});

it('raises no alarm while another process renames, writes and deletes', async () => {
  const names = Array.from({ length: 200 }, (_, i) => [`d${i % 5}/e${i % 3}/f${i}`, `${i}`.padEnd(3)]);
  const volume = volumeWith({ ...Object.fromEntries(names), 'still/file': 'text' });
  const compare = await backUp(volume);
  const script = `const fs = require('node:fs'), any = (n) => Math.floor(Math.random() * n);
    const swap = (a, b) => { if (a !== b) for (const [x, y] of [[a, 't'], [b, a], ['t', b]]) fs.renameSync(x, y); };
    for (let i = 0; ; i++) {
      const path = 'd' + any(5) + '/e' + any(3);
      if (i % 4 === 0) swap(path, 'd' + any(5) + '/e' + any(3));
      else if (i % 4 === 1) swap('d' + any(5), 'd' + any(5));
      else if (i % 4 === 2) fs.writeFileSync(path + '/f' + any(20), 'new');
      else fs.rmSync(path + '/f' + any(20), { force: true });
      if (i === 0) fs.writeSync(1, 'started');
    }`;
  const writer = spawn(process.execPath, ['-e', script], { cwd: volume });
  const closed = once(writer, 'close');
  onTestFinished(async () => {
    writer.kill();
    await closed;
  });
  await once(writer.stdout, 'data');
  for (let i = 0; i < 20; i++) {
    const found = await compare(volume);
    expect(checkFailure(found)).toBe('');
    expect(found.compared).toBeGreaterThanOrEqual(2);
  }
  expect(writer.exitCode).toBeNull();
});

it('names a socket as left out, not as missing', async () => {
  const volume = volumeWith({ file: '' });
  const server = createServer().listen(join(volume, 'db.sock'));
  onTestFinished(() => void server.close());
  await once(server, 'listening');
  const found = await (await backUp(volume))(volume);
  expect(found).toMatchObject({ examples: [], leftOut: 1, leftOutExamples: ['work/db.sock (socket)'] });
});

it.skipIf(lacks('lab'))('names a mounted directory apart from what holds no data', async () => {
  const volume = volumeWith({ 'media/hidden': '' });
  execFileSync('mount', ['-t', 'tmpfs', '-o', 'size=1m', 'tmpfs', join(volume, 'media')]);
  onTestFinished(() => void execFileSync('umount', [join(volume, 'media')]));
  execFileSync('mknod', [join(volume, 'null'), 'c', '1', '3']);
  const found = await (await backUp(volume))(volume);
  expect(found).toMatchObject({ leftOut: 2, leftOutDirectories: ['work/media (mount point)'] });
});
