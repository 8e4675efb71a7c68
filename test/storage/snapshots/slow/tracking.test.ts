import { execFileSync, spawn } from 'node:child_process';
import { hash } from 'node:crypto';
import {
  closeSync,
  constants,
  openSync,
  lstatSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import { describe, expect, it, onTestFinished, vi } from 'vitest';
import type { ChunkId } from '#model/backups.ts';
import { LIMITS } from '#model/limits.ts';
import type { CaptureRequest, TreeEntry } from '#ports/data-trees.ts';
import { openChunkFiles } from '#storage/chunks/chunk-files.ts';
import { Chunker } from '#storage/chunks/chunker.ts';
import { captureTrees } from '#storage/snapshots/capture.ts';
import { ChangeTrackers, FULL_SCAN_EVERY_MS } from '#storage/snapshots/change-tracker.ts';
import { entriesOf, readRoot } from '#storage/snapshots/index-reader.ts';
import * as mounts from '#storage/snapshots/mount-identity.ts';
import type { Part } from '#storage/snapshots/snapshot-format.ts';
import { walk } from '#storage/snapshots/reading.ts';
import { libc } from '#storage/snapshots/system-calls.ts';
import { unmountImage } from '#test/fixtures/loop-mounts.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { chunksIn } from '#test/fixtures/trees.ts';

const SEEDS = Number(process.env.TASKORG_TEST_SEEDS ?? 1);
const O_TMPFILE = 0o20000000 | constants.O_DIRECTORY;
const WRITER = join(import.meta.dirname, '../../../fixtures/volume-writer.py');

const line = (path: string, mode: number, modifiedAt: number, content: Uint8Array): string =>
  `${path.replaceAll(/-+/g, '-')} ${mode.toString(8)} ${modifiedAt} ${content.length} ${hash('md5', content)}`;

function onDisk(dir: string): string[] {
  const lines = ['', ...readdirSync(dir, { recursive: true, encoding: 'utf8' })].flatMap((name) => {
    const stat = lstatSync(join(dir, name), { bigint: true });
    const content = stat.isFile() ? readFileSync(join(dir, name)) : Buffer.alloc(0);
    const modifiedAt = Number(stat.mtimeNs / 1_000_000n);
    return stat.isSocket() ? [] : [line(join('work', name), Number(stat.mode) & 0o7777, modifiedAt, content)];
  });
  return lines.sort();
}

/** A volume, a process that writes to it, and captures that are compared with it. */
async function trackedVolume(files: number, seed = 0, ownsFileSystem = false) {
  const dir = mkdtempSync(join(tmpdir(), 'tracking-'));
  const [image, mount] = [join(dir, 'disk'), join(dir, 'mount')];
  const path = join(ownsFileSystem ? mount : dir, 'volume');
  mkdirSync(mount);
  if (ownsFileSystem) {
    execFileSync('mke2fs', ['-qF', '-t', 'ext4', '-N', '30000', image, '64M']);
    execFileSync('mount', ['-o', 'loop', image, mount]);
  }
  mkdirSync(path);
  const chunks = openChunkFiles({ ...chunksIn(dir), isCache: true });
  const chunker = new Chunker(new Uint8Array(32));
  const trackers = new ChangeTrackers();
  const writer = spawn('python3', [WRITER], { cwd: path, stdio: ['pipe', 'pipe', 'inherit'] });
  const answers = createInterface(writer.stdout)[Symbol.asyncIterator]();
  onTestFinished(() => {
    writer.kill();
    trackers.close();
    chunks.close();
    if (ownsFileSystem) execFileSync('umount', ['--lazy', mount]);
    rmSync(dir, { recursive: true });
  });
  let previous: ChunkId | null = null;

  async function run(python: string): Promise<void> {
    writer.stdin.write(`${python}\n`);
    expect((await answers.next()).done).toBe(false);
  }

  function inSnapshot(root: ChunkId): string[] {
    const found: { entry: TreeEntry; pieces: Buffer[] }[] = [];
    for (const item of walk(chunks, root, ''))
      if (item instanceof Uint8Array) found.at(-1)?.pieces.push(Buffer.from(item));
      else found.push({ entry: item, pieces: [] });
    return found
      .map(({ entry, pieces }) => line(entry.path, entry.mode, entry.modifiedAt, Buffer.concat(pieces)))
      .sort();
  }

  /** `meanwhile` runs just before and just after the first pause. */
  async function capture({ meanwhile = '', tracking = 'use' as CaptureRequest['tracking'], canPause = true } = {}) {
    const job = {
      ...{ parts: [{ name: 'work', path }], previous, tracking, canPause, ownsFileSystem },
      ...{ cachePath: join(dir, 'known'), stagingDir: dir, layerBytes: LIMITS.layerBytes },
    };
    // At time 0, no file is old enough to be known without a pause.
    const now = vi.spyOn(Date, 'now').mockReturnValue(meanwhile === '' ? Date.now() : 0);
    let expected: string[] | undefined;
    let steps = meanwhile === '' ? 0 : 2;
    try {
      for (const stage of captureTrees(job, chunks, chunker, () => {}, undefined, trackers.for('set', tracking))) {
        if (stage.ask === 'nothing') {
          previous = stage.captured.root;
          // Without a pause, or after one that was repeated, the snapshot is of the present.
          const found = inSnapshot(previous);
          if (found.join() !== expected?.join()) expect(found).toEqual(onDisk(path));
          return stage.captured;
        }
        if (steps === 0 || (steps === 2) !== (stage.ask === 'pause')) continue;
        await run(meanwhile);
        if (--steps === 1) expected = onDisk(path);
      }
    } finally {
      now.mockRestore();
    }
    throw new Error('no snapshot');
  }

  const isTracked = async (): Promise<boolean> => (await capture()).isTracked === true;
  /** Until only files with a writer are still examined. */
  async function settle(): Promise<void> {
    for (let tracked = 0, captures = 0; tracked < 2; tracked += Number(await isTracked()))
      expect(++captures).toBeLessThan(8);
  }

  await run(`random.seed(${seed}); fill(${files})`);
  return { dir, chunks, run, capture, isTracked, settle, restart: () => trackers.close() };
}

describe.skipIf(lacks('root', 'fanotify', 'program:python3'))('tracked captures', () => {
  it.each(Array.from({ length: SEEDS }, (_, i) => i + 1))(
    'equal the directory after random changes: seed %i',
    async (seed) => {
      const { run, capture } = await trackedVolume(250, seed);
      await run('map_file(any_file())');
      let tracked = 0;
      for (let round = 0; round < 20; round++) {
        await run('change(random.choice([0, 1, 5]))');
        tracked += Number((await capture({ meanwhile: round % 3 === 2 ? 'change(2)' : '' })).isTracked === true);
      }
      expect(tracked).toBeGreaterThan(0);
    },
  );

  it('have the stores through mappings from before and after tracking began, and under a removed hard link', async () => {
    const { run, isTracked, settle } = await trackedVolume(5);
    await run('write("early"); write("late"); map_file("early")');
    await settle();
    await run('map_file("late"); os.rename("late", "c/renamed")');
    await settle();
    await run('write("linked")');
    await settle();
    await run('os.link("linked", "gone"); map_file("gone"); os.unlink("gone")');
    expect(await isTracked()).toBe(false);
    await settle();
    await run('for mapping in mappings: store(mapping)');
    expect(await isTracked()).toBe(true);
  });

  it('examine only what changed, and write the index that a full scan writes', async () => {
    const { chunks, run, capture, settle } = await trackedVolume(400);
    const [part] = readRoot(chunks, (await capture()).root).parts;
    const [leaf] = entriesOf(chunks, part as Part);
    // A file that was too recent to be known at the first scans is examined a few more times.
    await settle();
    // Without its last entry, the leaf ends elsewhere.
    await run(`os.unlink("${leaf?.at(-1)?.path}"); write("0")`);
    const statx = vi.spyOn(libc, 'statx');
    onTestFinished(() => statx.mockRestore());
    const { root, isTracked } = await capture();
    expect([isTracked, statx.mock.calls.length < 100]).toEqual([true, true]);
    expect(await capture({ tracking: 'keep' })).toMatchObject({ root, newChunks: 0 });
  });

  it('make the periodic full scan rarer if it is slow, and never at a stop', async () => {
    const { capture, isTracked, settle } = await trackedVolume(5);
    await settle();
    const now = performance.now.bind(performance);
    let laterMs = 0;
    const clock = vi.spyOn(performance, 'now').mockImplementation(() => now() + laterMs);
    const statx = libc.statx as (...args: unknown[]) => number;
    const slow = vi.spyOn(libc as unknown as { statx: typeof statx }, 'statx').mockImplementation((...args) => {
      if (slow.mock.calls.length === 5) laterMs += 60_000;
      return statx(...args);
    });
    onTestFinished(() => void [clock.mockRestore(), slow.mockRestore()]);
    await capture({ tracking: 'keep' });
    laterMs += 45 * 60_000;
    expect(await isTracked()).toBe(true);
    laterMs += 10 * 60_000;
    expect((await capture({ tracking: 'continue' })).isTracked).toBe(true);
    expect(await isTracked()).toBe(false);
  });

  it('have a store under a removed hard link in the backup of a stopped task', async () => {
    const { run, capture, settle } = await trackedVolume(5);
    await settle();
    await run('through_link(store_once)');
    expect((await capture({ tracking: 'continue', canPause: false })).isTracked).toBeUndefined();
  });

  it('are not used where the kernel refuses marks, as in a btrfs subvolume before Linux 6.8', async () => {
    const mark = vi.spyOn(libc, 'fanotify_mark').mockReturnValue(-1);
    onTestFinished(() => mark.mockRestore());
    const { run, isTracked } = await trackedVolume(5);
    for (let round = 0; round < 4; round++) {
      await run('write("changed")');
      expect(await isTracked()).toBe(false);
    }
    expect(mark).toHaveBeenCalled();
  });

  it('give way to a full scan in any doubt', async () => {
    const { dir, run, isTracked, settle, restart } = await trackedVolume(5);
    const doubts: Record<string, () => unknown> = {
      'a new directory': () => run('os.mkdir("d"); write("d/f"); map_file("d/f")'),
      'a renamed directory': () => run('os.rename("d", "e")'),
      'a socket': () => run('socket.socket(socket.AF_UNIX).bind("a/socket")'),
      'lost events': () => {
        // This process's own opens fill the queue, but no other limit counts them.
        for (let i = 0; i < 17_000; i++) closeSync(openSync(join(dir, 'volume'), O_TMPFILE | constants.O_RDWR));
      },
      'a damaged cache': () => writeFileSync(join(dir, 'known.segments'), ''),
      'a restart': restart,
      'the time': () => {
        const now = performance.now.bind(performance);
        const later = vi.spyOn(performance, 'now').mockImplementation(() => now() + FULL_SCAN_EVERY_MS);
        onTestFinished(() => later.mockRestore());
      },
      'a hard link': () => run('os.link("e/f", "second")'),
    };
    for (const [doubt, cause] of Object.entries(doubts)) {
      await settle();
      await cause();
      await run('store(mappings[0])');
      expect(await isTracked(), doubt).toBe(false);
    }
    expect([await isTracked(), await isTracked()], 'while the link exists').toEqual([false, false]);
  });
});

describe.skipIf(lacks('root', 'fanotify', 'program:python3', 'program:mke2fs'))(
  'tracked captures of a whole file system',
  () => {
    it.each(Array.from({ length: SEEDS }, (_, i) => i + 1))(
      'equal the directory after random changes of files and directories: seed %i',
      async (seed) => {
        const { run, capture } = await trackedVolume(250, seed, true);
        await run('map_file(any_file())');
        let tracked = 0;
        for (let round = 0; round < 20; round++) {
          await run('change_tree(random.choice([1, 3, 8]))');
          const meanwhile = round % 3 === 2 ? 'change_tree(2)' : '';
          const { isTracked } = await capture({ meanwhile, tracking: round % 7 === 6 ? 'keep' : 'use' });
          tracked += Number(isTracked === true);
        }
        expect(tracked).toBeGreaterThan(5);
      },
    );

    it('examine only what changed when directories come and go, and watch the files that are open there', async () => {
      const { run, capture, isTracked, settle } = await trackedVolume(400, 0, true);
      await settle();
      const statx = vi.spyOn(libc, 'statx');
      onTestFinished(() => statx.mockRestore());
      for (const change of [
        'os.makedirs("new/deep"); write("new/deep/f"); map_file("new/deep/f")',
        'os.rename("new", "c/renamed")',
        'os.mkdir("../outside"); write("../outside/f"); map_file("../outside/f"); os.rename("../outside", "inside")',
        'os.makedirs("gone/soon"); write("gone/soon/f")',
        'shutil.rmtree("gone"); write("gone")',
      ]) {
        await run(change);
        statx.mockClear();
        expect([await isTracked(), statx.mock.calls.length < 200], change).toEqual([true, true]);
      }
      const { root } = await capture();
      expect(await capture({ tracking: 'keep' })).toMatchObject({ root, newChunks: 0 });
      // A directory that is new to a full scan does not cause another.
      await run('os.mkdir("late"); write("late/f"); map_file("late/f")');
      await capture({ tracking: 'keep' });
      for (let round = 0; round < 4; round++) expect(await isTracked()).toBe(true);
      await run('for mapping in mappings: store(mapping)');
      expect(await isTracked()).toBe(true);
    });

    it('end when the file system is unmounted, although an older kernel gives the next mount the same identity', async () => {
      const identity = vi.spyOn(mounts, 'mountsOf').mockReturnValue(new Map([['work', 'the same']]));
      onTestFinished(() => identity.mockRestore());
      const { dir, run, isTracked, settle } = await trackedVolume(5, 0, true);
      await settle();
      await run('os.chdir("/")');
      await unmountImage(join(dir, 'disk'), join(dir, 'mount'));
      execFileSync('mount', ['-o', 'loop', join(dir, 'disk'), join(dir, 'mount')]);
      await run(`os.chdir("${dir}/mount/volume"); write("unseen")`);
      expect(await isTracked()).toBe(false);
    });

    it.each(['new', '../outside'])('have a store under a removed hard link in the directory %s', async (directory) => {
      const { run, isTracked, settle } = await trackedVolume(5, 0, true);
      await run('write("old")');
      await settle();
      await settle();
      const link = `"${directory}/link"`;
      await run(`os.mkdir("${directory}"); os.link("old", ${link}); store_once(${link}); os.unlink(${link})`);
      expect(await isTracked()).toBe(false);
    });
  },
);
