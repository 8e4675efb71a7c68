import fs from 'node:fs';
import { syncBuiltinESMExports } from 'node:module';
import { join } from 'node:path';
import { afterAll, expect, it } from 'vitest';
import type { ChunkId } from '#model/backups.ts';
import type { ChunkFiles } from '#ports/chunks.ts';
import { openChunkFiles } from '#storage/chunks/chunk-files.ts';
import type { ChangedEntry } from '#storage/snapshots/changed-entries.ts';
import { indexChunksOf } from '#storage/snapshots/reading.ts';
import { dataAfter, libc } from '#storage/snapshots/system-calls.ts';
import { applyUpdate } from '#storage/snapshots/update.ts';
import { planUpdate, updateChunks } from '#storage/snapshots/update-plan.ts';
import {
  createTree,
  type Draw,
  drawing,
  edit,
  inode,
  isRoot,
  sparseBlocks,
  type Tree,
} from '#test/fixtures/edited-trees.ts';
import { chunksIn, describeTree, never, treesForTest } from '#test/fixtures/trees.ts';

// Crashes an update before each system call that changes something, and compares the resumed result with a tree that the test made.

const SEEDS = Number(process.env.TASKORG_TEST_SEEDS ?? 3);
const NOBODY = 65534;

const { trees, dir, end } = treesForTest();
const store = openChunkFiles(chunksIn(dir));
fs.chmodSync(dir, 0o755);
afterAll(async () => {
  store.close();
  await end();
});

class Crash extends Error {}
type Calls = Record<string, (...args: never[]) => unknown>;
const LIBC_CHANGES =
  'mkdirat mknodat symlinkat linkat renameat fchownat fchmodat utimensat fallocate lsetxattr lremovexattr';

/**
 * Runs `work` until its change number `at`, or until its flush if that comes first. A random half of the writes that were not
 * flushed by then have left other bytes. Without `at`, it runs to the end. Returns the number of changes before the flush.
 */
function run(work: () => void, draw: Draw, at?: number): number {
  const [realLibc, realFs] = [{ ...libc }, { ...fs }];
  const lost: { readonly inode: number; readonly bytes: Buffer; readonly offset: number }[] = [];
  let [changes, flushedAfter] = [0, -1];
  const change = (): void => {
    if (changes === at) throw new Crash();
    changes++;
  };
  const before = (calls: object, name: string, first: (...args: never[]) => unknown): void => {
    const real = (calls as Calls)[name] as Calls[string];
    (calls as Calls)[name] = (...args) => {
      first(...args);
      return real(...args);
    };
  };
  Object.assign(fs, {
    writeSync: (fd: number, all: Uint8Array, from: number, length: number, offset: number) => {
      const bytes = Buffer.from(all.subarray(from, from + length));
      const isLost = at !== undefined && draw(2) === 0;
      if (isLost) lost.push({ inode: fs.fstatSync(fd).ino, bytes, offset });
      return realFs.writeSync(fd, isLost ? Buffer.alloc(length, 0xee) : bytes, 0, length, offset);
    },
    fsyncSync: (fd: number) => {
      for (const { inode, bytes, offset } of lost)
        if (inode === fs.fstatSync(fd).ino) realFs.writeSync(fd, bytes, 0, bytes.length, offset);
    },
  });
  Object.assign(libc, {
    syncfs: () => {
      if (at !== undefined) throw new Crash();
      flushedAfter = changes;
      return 0;
    },
  });
  for (const name of LIBC_CHANGES.split(' ')) before(libc, name, change);
  before(libc, 'openat', (_: number, __: number, flags: number) => flags & fs.constants.O_CREAT && change());
  for (const name of ['writeSync', 'fsyncSync', 'ftruncateSync', 'unlinkSync', 'rmdirSync']) before(fs, name, change);
  before(fs, 'mkdirSync', (path: string) => fs.existsSync(path) || change());
  syncBuiltinESMExports();
  try {
    work();
    if (changes > 0 && flushedAfter !== changes) throw new Error('the last change was not flushed');
  } catch (error) {
    if (!(error instanceof Crash)) throw error;
  } finally {
    Object.assign(libc, realLibc);
    for (const name of ['writeSync', 'fsyncSync', 'ftruncateSync', 'unlinkSync', 'rmdirSync', 'mkdirSync'] as const)
      Object.assign(fs, { [name]: realFs[name] });
    syncBuiltinESMExports();
  }
  return changes;
}

/** Rewrites or drops a change of the plan. */
type Defect = (change: ChangedEntry, path: string, isResumed: boolean) => ChangedEntry | undefined;

const DEFECTS: Record<string, Defect> = {
  'a resumed update trusts size and time': (change, path, isResumed) => {
    const { is } = change;
    const stat = isResumed && is?.kind === 'file' && fs.existsSync(path) ? fs.lstatSync(path) : undefined;
    const looksDone = stat?.size === is?.size && Math.floor((stat?.mtimeMs ?? 0) / 1000) === is?.mtime;
    return looksDone && change.was === undefined ? undefined : change;
  },
  'a hard link is written in place instead of split': (change) =>
    change.was?.kind === 'same' && change.is?.kind === 'file' ? { ...change, was: change.is, isKept: true } : change,
};

const PARTS = ['one', 'two', 'three'];

/** An absent part counts as an empty one. Sockets are in no snapshot, so they may stay. */
function describe(root: string, tree: Tree): string[] {
  const lines = [...PARTS, 'outside'].flatMap((part) => {
    const path = join(root, part);
    if (tree.has(part)) return describeTree(path).map((line) => part + line);
    return fs.existsSync(path) ? fs.readdirSync(path) : [];
  });
  for (const [path, { blocks }] of tree) {
    if (!blocks.includes(0) || !fs.existsSync(join(root, path))) continue;
    const fd = fs.openSync(join(root, path), 'r');
    for (let data = dataAfter(fd, 0); data; data = dataAfter(fd, data.end))
      lines.push(`${path} has data from ${data.start} to ${data.end}`);
    fs.closeSync(fd);
  }
  return lines.filter((line) => !/^\S+ 14\d{4} /.test(line));
}

function discard(path: string): void {
  if (!isRoot) {
    fs.chmodSync(path, 0o700);
    for (const entry of fs.readdirSync(path, { withFileTypes: true }))
      if (entry.isDirectory()) discard(join(path, entry.name));
  }
  fs.rmSync(path, { recursive: true });
}

/** Returns a check, which throws at the first wrong result. With `user`, the update runs without root's privileges. */
async function prepare(older: Tree, newer: Tree, user?: number): Promise<(seed: number, defect?: Defect) => void> {
  const create = (tree: Tree): string => {
    const path = fs.mkdtempSync(join(dir, 'tree-'));
    fs.chmodSync(path, 0o777);
    createTree(path, tree, user);
    return path;
  };
  const partsAt = (path: string) => PARTS.map((name) => ({ name, path: join(path, name) }));
  const snapshot = async (tree: Tree): Promise<[ChunkId, string[]]> => {
    const path = create(tree);
    const parts = partsAt(path).filter(({ name }) => tree.has(name));
    const found: [ChunkId, string[]] = [
      (await trees.capture({ set: path, parts, previous: null }, never)).root,
      describe(path, tree),
    ];
    discard(path);
    return found;
  };
  const [[from, oldLines], [root, newLines]] = [await snapshot(older), await snapshot(newer)];
  // The update gets only what a machine would fetch for it.
  const ids = [...indexChunksOf(store, from), ...indexChunksOf(store, root), ...updateChunks(store, from, root)].flat();
  ids.push(...[...updateChunks(store, root, from)].flat());
  const fetched = new Map(ids.map((id) => [id, store.load(id)]));
  const chunks = {
    has: (id: ChunkId) => fetched.has(id),
    load: (id: ChunkId) => Buffer.from(fetched.get(id) as Uint8Array),
    rememberPiece: () => {},
  } as unknown as ChunkFiles;

  return (seed, defect) => {
    const draw = drawing(seed);
    const update = (path: string, isResumed: boolean, at?: number, way = { from, root }): number => {
      const work = (): void => {
        const plan = planUpdate({ ...way, parts: partsAt(path), isOnlyWay: true, isResumed }, chunks, () => {});
        if (defect !== undefined)
          for (const { changes, path } of plan.parts) {
            const planted = [...changes].flatMap((one) => defect(one, join(path, one.path), isResumed) ?? []);
            Object.assign(changes, { [Symbol.iterator]: () => planted.values() });
          }
        applyUpdate(plan, chunks, () => {});
      };
      if (user === undefined) return run(work, draw, at);
      process.setegid?.(user);
      process.seteuid?.(user);
      try {
        return run(work, draw, at);
      } finally {
        process.seteuid?.(0);
        process.setegid?.(0);
      }
    };
    /** Returns the number of changes of the last attempt, which does not crash. */
    const attempts = (...crashes: (number | undefined)[]): number => {
      const path = create(older);
      for (const [i, at] of crashes.entries()) {
        update(path, i > 0, at);
        if (i === 0 && at === 0) expect(describe(path, older), 'a wrong tree before any change').toEqual(oldLines);
      }
      const changes = update(path, crashes.length > 0);
      expect(describe(path, newer), `a wrong tree after crashes at [${crashes}]`).toEqual(newLines);
      discard(path);
      return changes;
    };
    const steps = attempts();
    attempts(undefined);
    for (let at = steps; at >= 0; at--) attempts(at, ...Array.from({ length: draw(2) }, () => draw(steps)));
    const first = draw(steps);
    for (let at = attempts(first); at >= 0; at--) attempts(first, at);
    // A link from outside the part is split off for good, so only the other trees can go back.
    for (let at = older.has('outside') ? -1 : steps; at >= 0; at--) {
      const path = create(older);
      update(path, false, at);
      for (const crash of [draw(steps), undefined]) update(path, true, crash, { from: root, root: from });
      expect(describe(path, older), `a wrong tree after going back from step ${at}`).toEqual(oldLines);
      discard(path);
    }
  };
}

function randomPair(seed: number): [Tree, Tree] {
  const draw = drawing(seed);
  const older: Tree = new Map(['one', 'two'].map((part) => [part, inode('directory')]));
  for (let i = 0; i < 30; i++) edit(older, draw);
  const newer = structuredClone(older);
  if (draw(4) === 0) newer.set('three', inode('directory'));
  for (let i = 3 + draw(10); i > 0; i--) edit(newer, draw);
  return draw(2) ? [older, newer] : [newer, older];
}

/** Has the cases that random edits rarely make. */
function chosenPair(): [Tree, Tree] {
  const file = (byte: number) => inode('file', { blocks: [byte] });
  const [split, labelled, shared] = [file(1), file(2), inode('file', { blocks: sparseBlocks(1) })];
  const folders = (...paths: string[]) => paths.map((path) => [path, inode('directory')] as const);
  const older: Tree = new Map([
    ...folders('one', 'one/folder', 'two', 'outside'),
    ['one/a', split],
    ['one/b', split],
    ['one/c', labelled],
    ['one/d', labelled],
    ['one/folder/moved', file(3)],
    ['one/folder/socket', inode('socket')],
    ['one/shared', shared],
    ['one/socket', inode('socket')],
    ['outside/shared', shared],
    ['two/gone', file(4)],
  ]);
  const newer = structuredClone(older);
  for (const path of older.keys()) if (/^(two|one\/folder)/.test(path)) newer.delete(path);
  Object.assign(newer.get('one/c') as object, { xattr: 1 });
  newer.set('one/b', file(5));
  newer.set('one/folder', inode('link', { target: '../outside' }));
  newer.set('one/shared', inode('file', { blocks: sparseBlocks(1).with(5, 0).with(7, 9), time: 2 }));
  newer.set('one/socket', file(3));
  newer.set('three', inode('directory')).set('three/new', file(6));
  return [older, newer];
}

const unprivileged = isRoot ? NOBODY : undefined;
const chosen = prepare(...chosenPair(), unprivileged);

it('ends with the new tree after a crash at each step, with hard links, sockets and differing parts', async () => {
  (await chosen)(0);
});

it.each(Array.from({ length: SEEDS }, (_, seed) => seed))(
  'ends with the new tree, or back at the old one, after a crash at each step, for the random trees of seed %i',
  async (seed) => (await prepare(...randomPair(seed), seed % 2 ? unprivileged : undefined))(seed),
);

it.each(Object.entries(DEFECTS))('finds the planted defect: %s', async (_, defect) => {
  const check = await chosen;
  expect(() => {
    for (let seed = 0; seed < 5; seed++) check(seed, defect);
  }).toThrow(/a wrong tree after crashes/);
});
