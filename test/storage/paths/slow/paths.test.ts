import { execFileSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import * as fc from 'fast-check';
import { afterAll, expect, it, onTestFinished } from 'vitest';
import { fullerVersions } from '#features/data/backup-files/text.ts';
import { extract, graft } from '#storage/paths/graft.ts';
import { deleted, versions } from '#storage/paths/history.ts';
import { contents, differences, entries, lookUp, planRestore } from '#storage/paths/queries.ts';
import { SnapshotReader } from '#storage/paths/snapshot-reader.ts';
import type { ChunkId } from '#model/backups.ts';
import { matching } from '#model/name-patterns.ts';
import { printable } from '#model/file-names.ts';
import { openChunkFiles } from '#storage/chunks/chunk-files.ts';
import { openDirectoryTrees } from '#storage/snapshots/directory-trees.ts';
import { anyTree, bytesOf, makeTree } from '#test/fixtures/random-trees.ts';
import { all, chunksIn, describeTree, never, treesForTest } from '#test/fixtures/trees.ts';

const { trees, dir, end } = treesForTest();
const store = openChunkFiles(chunksIn(dir));
afterAll(() => Promise.all([store.close(), end()]));

let fetched = 0;
const fresh = () => fs.mkdtempSync(join(dir, 'tree-'));
const partsAt = (path: string) => [{ name: 'work', path }];
const reader = (root: ChunkId, from = store, keys = chunksIn(dir).dataKeys) =>
  new SnapshotReader(root, keys, async (ids) => {
    fetched += ids.length;
    return ids.map((id) => from.raw(id) as Uint8Array);
  });
const capture = (path: string, by = trees) => by.capture({ set: path, parts: partsAt(path), previous: null }, never);
const snapshot = async (path: string) => reader((await capture(path)).root);

function treeOf(files: Record<string, string | Buffer>): string {
  const top = fresh();
  for (const [name, content] of Object.entries(files)) {
    fs.mkdirSync(join(top, name, '..'), { recursive: true });
    fs.writeFileSync(join(top, name), content);
    fs.utimesSync(join(top, name), 1, 1);
  }
  return top;
}

async function putBack(
  present: SnapshotReader,
  source: SnapshotReader,
  path: string,
  deletes = false,
  isForeign = false,
) {
  const plan = await planRestore(present, source, path, deletes);
  const result = await graft(store, present, reader(await extract(store, source, path, isForeign)), path, deletes);
  const into = fresh();
  await trees.restore(result.root, partsAt(into), never);
  return { ...result, ...plan, into };
}

it('restores any path of any tree into any other, as planned, and changes nothing else', async () => {
  // Few names make the trees overlap. `a!` sorts between `a` and `a/b` as text, but not in a tree.
  const NAMES = ['a', 'a!', 'b', '\xff', '\\x41'];
  const small = anyTree.map((tree) =>
    tree
      .filter(({ kind }) => kind !== 'whiteout')
      .map((one) => ({ ...one, size: one.size % 90_000, name: Buffer.from(NAMES[one.seed % 5] ?? '', 'latin1') })),
  );
  const three = fc.tuple(small, small, small, small).map((some) => some.flat());
  const read = (top: string) =>
    new Map(describeTree(top).map((line) => [line.split(' ')[0] ?? '', line.replace(/ \/\S+ (\S*)$/, '  $1')]));
  const isFolder = (line = ' 4') => line.split(' ')[1]?.startsWith('4');
  const below = (path: string, top: string) => `${path}/`.startsWith(`${top}/`);
  let restored = 0;
  await fc.assert(
    fc.property(three, three, fc.nat(), fc.boolean(), async (older, newer, pick, deletes) => {
      const [a, b] = [fresh(), fresh()];
      makeTree(a, older);
      makeTree(b, newer);
      const [was, is] = [read(a), read(b)];
      const path = [...was.keys()][pick % was.size] ?? '';
      const done = putBack(await snapshot(b), await snapshot(a), `work${printable(path)}`, deletes);
      const parents = [...was].filter(([one]) => one !== path && below(path, one));
      if (parents.some(([one]) => !isFolder(is.get(one))))
        return void (await expect(done).rejects.toThrow('is no folder now'));
      const { into, counts, files, sizeBytes } = await done;
      const back = [...was].filter(([one]) => below(one, path));
      const kept = [...is].filter(
        ([one]) => !back.some(([top, line]) => below(one, top) && (deletes || !isFolder(line))),
      );
      const result = read(into);
      expect(result).toEqual(new Map([...parents, ...kept, ...back]));
      expect(counts.removed).toBe([...is.keys()].filter((one) => !result.has(one)).length);
      expect(counts.added).toBe(back.filter(([one]) => !is.has(one)).length);
      expect(await capture(into)).toMatchObject({ files, sizeBytes });
      restored++;
    }),
    { seed: 95, numRuns: Number(process.env.TASKORG_TEST_SEEDS ?? 25) },
  );
  expect(restored).toBeGreaterThan(10);
});

it('keeps hard links on each side of the path, and separates those that cross it', async () => {
  const [older, newer] = [treeOf({ a: 'old', 'm/x': '' }), treeOf({ 'm/1': 'new' })];
  for (const name of ['m/1', 'm/2']) fs.linkSync(join(older, 'a'), join(older, name));
  for (const name of ['y', 'z']) fs.linkSync(join(newer, 'm/1'), join(newer, name));
  const { into } = await putBack(await snapshot(newer), await snapshot(older), 'work/m');
  const state = (name: string) => `${fs.readFileSync(join(into, name))} ${fs.statSync(join(into, name)).nlink}`;
  expect(['m/1', 'm/2', 'y', 'z'].map(state)).toEqual(['old 2', 'old 2', 'new 2', 'new 2']);
});

it("downloads and restores a large file of another cluster's snapshot", async () => {
  const chunks = { ...chunksIn(fresh()), dataKeys: [new Uint8Array(32).fill(9)] };
  const [other, otherStore] = [
    openDirectoryTrees({ dir: fresh(), chunks, captures: 1, restorers: 1 }),
    openChunkFiles(chunks),
  ];
  onTestFinished(() => other.close().then(() => otherStore.close()));
  const film = bytesOf(12 << 20, 1);
  const source = reader((await capture(treeOf({ 'a/film': film }), other)).root, otherStore, chunks.dataKeys);
  const [, ...pieces] = await all(contents(source, 'work/a/film'));
  const { into } = await putBack(await snapshot(fresh()), source, 'work/a/film', false, true);
  expect(
    [Buffer.concat(pieces as Uint8Array[]), fs.readFileSync(join(into, 'a/film'))].map((one) => one.equals(film)),
  ).toEqual([true, true]);
});

it('fetches only the chunks of the start of a file', async () => {
  const photo = bytesOf(8 << 20, 2);
  const source = await snapshot(treeOf({ photo }));
  await lookUp(source, 'work/photo');
  fetched = 0;
  const [, ...pieces] = await all(contents(source, 'work/photo', false, 1000));
  expect([Buffer.concat(pieces as Uint8Array[]).equals(photo.subarray(0, 1000)), fetched]).toEqual([true, 1]);
});

it('pages through deleted entries, and lists only the last version of one that was deleted twice', async () => {
  const states = [{}, { a10: '1' }, { a9: '22' }, { a9: '22', a10: '4444', b: '333' }];
  const open = [];
  for (const [i, files] of states.entries())
    open.push({
      reader: await snapshot(treeOf(files)),
      view: { id: `${i}`, kind: 'backup', at: -i, newest: i === 0 } as const,
    });
  const first = await deleted(open, 'work', { sort: 'size', limit: 2 });
  const second = await deleted(open, 'work', { sort: 'size', limit: 2, after: first.next });
  expect([first, second].map(({ items }) => items.map(({ path, backup }) => `${path} ${backup}`))).toEqual([
    ['work/a10 1', 'work/a9 3'],
    ['work/b 3'],
  ]);
});

it('reads a few leaves of a large folder for a page, a listing above it or a comparison', async () => {
  const names = Array.from({ length: 8000 }, (_, i) => `big/${String(i).padStart(200, '0')}`);
  const top = treeOf({ ...Object.fromEntries(names.map((name) => [name, ''])), 'big!': '', 'z/Ünï': '' });
  const before = await snapshot(top);
  fs.rmSync(join(top, names[7000] ?? ''));
  const after = await snapshot(top);
  const paths = async (found: AsyncIterable<{ path: string }>) => (await all(found)).map(({ path }) => path.slice(5));
  fetched = 0;
  expect(await paths(entries(before, 'work'))).toEqual(['big', 'big!', 'z']);
  expect(await paths(entries(before, 'work', 'work/big'))).toEqual(['big!', 'z']);
  expect(await paths(entries(before, 'work/big', `work/${names[7989]}`))).toEqual(names.slice(7990));
  expect(await paths(differences(before, after, 'work'))).toEqual([names[7000]]);
  const { leaves } = await before.part('work');
  expect(fetched).toBeLessThan(leaves.length / 3);
  expect(await paths(entries(before, 'work/big'))).toEqual(names);
  expect(await paths(entries(before, 'work', undefined, matching('u\u0308N')))).toEqual(['z/Ünï']);
  const { chunks } = await putBack(after, before, `work/${names[7000]}`);
  expect(chunks.filter((id) => !leaves.includes(id)).length).toBeLessThanOrEqual(3);
});

it('rewrites only some leaves of a large index, and gives a replaced file to its other names in the rest', async () => {
  const nameOf = (i: number) => `d${Math.floor(i / 250)}/${String(i).padStart(200, '0')}`;
  const names = Array.from({ length: 1500 }, (_, i) => nameOf(i));
  const top = treeOf(Object.fromEntries(names.map((name, i) => [name, `${i}`])));
  const inodes = new Map(names.map((name, i) => [name, `${i}`]));
  for (const [from, to] of [
    [10, 1400],
    [10, 700],
    [300, 1499],
    [600, 620],
  ] as const) {
    fs.linkSync(join(top, nameOf(from)), join(top, `${nameOf(to)}+`));
    inodes.set(`${nameOf(to)}+`, `${from}`);
  }
  const present = await snapshot(top);
  const { leaves } = await present.part('work');
  const cases: [path: string, files: string[], deletes: boolean][] = [
    ['', [nameOf(10), nameOf(1200), 'z'], false],
    ['d1', [nameOf(499), `${nameOf(260)}-`], true],
    ['d2', ['d2'], false],
  ];
  for (const [path, files, deletes] of cases) {
    const source = await snapshot(treeOf(Object.fromEntries(files.map((name) => [name, 'new']))));
    const { into, chunks, ...size } = await putBack(present, source, join('work', path), deletes);
    const kept = [...inodes].filter(([name]) => !files.includes(name) && !name.startsWith(`${path}/`));
    const linksOf = (inode: string) => kept.filter(([, other]) => other === inode).length;
    const wanted = [
      ...kept.map(([name, inode]) => `${name} ${linksOf(inode)} ${inode}`),
      ...files.map((name) => `${name} 1 new`),
    ];
    const found = execFileSync('find', ['.', '-type', 'f', '-printf', '%P %n\\n'], { cwd: into, encoding: 'utf8' });
    const lines = found.trim().split('\n');
    expect(lines.map((line) => `${line} ${fs.readFileSync(join(into, line.split(' ')[0] ?? ''))}`).sort()).toEqual(
      wanted.sort(),
    );
    expect(await capture(into)).toMatchObject({ files: size.files, sizeBytes: size.sizeBytes });
    expect(chunks.length).toBeLessThan(leaves.length * 0.75);
  }
});

it('moves a path to another place, with its hard links and the folders above it', async () => {
  const from = treeOf({ 'd/f/one': 'linked', other: '' });
  fs.linkSync(join(from, 'd/f/one'), join(from, 'd/f/two'));
  fs.chmodSync(join(from, 'd'), 0o710);
  const root = await extract(store, await snapshot(from), 'work/d/f', false, 'volume/b/s/t/e/g');
  const into = fresh();
  await trees.restore(root, [{ name: 'volume/b', path: into }], never);
  expect(describeTree(join(into, 's/t/e/g'))).toEqual(describeTree(join(from, 'd/f')));
  expect([fs.readdirSync(join(into, 's/t')), fs.statSync(join(into, 's/t/e')).mode & 0o777]).toEqual([['e'], 0o710]);
  await expect(extract(store, await snapshot(from), 'work/other', false, 'volume/b')).rejects.toThrow(
    'a file cannot replace',
  );
});

it('reads a path from its own chunks and the index alone', async () => {
  const content = bytesOf(1_500_000, 2);
  const top = treeOf({ 'a/b/first': content, 'a/bulk': bytesOf(4_000_000, 3) });
  fs.linkSync(join(top, 'a/b/first'), join(top, 'a/b/second'));
  const loaded = new Map<ChunkId, Uint8Array>();
  const source = new SnapshotReader((await capture(top)).root, chunksIn(dir).dataKeys, async (ids) =>
    ids.map((id) => loaded.set(id, store.raw(id) as Uint8Array).get(id) as Uint8Array),
  );
  const pieces: Buffer[] = [];
  for await (const item of contents(source, 'work/a/b')) if (item instanceof Uint8Array) pieces.push(Buffer.from(item));
  expect(Buffer.concat(pieces).equals(Buffer.concat([content, content]))).toBe(true);
  expect(Buffer.concat([...loaded.values()]).length).toBeLessThan(content.length + 10_000);
});

it('follows no symbolic link, when it reads or when it restores', async () => {
  const outside = treeOf({ secret: 'outside' });
  const top = fresh();
  fs.symlinkSync(outside, join(top, 'link'));
  const present = await snapshot(top);
  expect(await lookUp(present, 'work/link/secret')).toBeUndefined();
  expect(await all(contents(present, 'work/link'))).toMatchObject([{ kind: 'link', target: outside }]);
  const source = await snapshot(treeOf({ 'link/secret': 'inside' }));
  await expect(putBack(present, source, 'work/link/secret')).rejects.toThrow('work/link is no folder now');
  const { into } = await putBack(present, source, 'work/link');
  expect([`${into}/link`, outside].map((one) => fs.readFileSync(`${one}/secret`, 'utf8'))).toEqual([
    'inside',
    'outside',
  ]);
});

it('finds versions and deleted entries, and says when a backup cannot be read', async () => {
  const history = [
    { back: '3' },
    { cat: '2', 'trip/a': '' },
    { cat: '2', back: '1', 'trip/a': '', 'trip/b': '' },
    { cat: '1' },
  ];
  const readers = await Promise.all(history.map((files) => snapshot(treeOf(files as Record<string, string>))));
  readers.push(
    new SnapshotReader('lost' as ChunkId, chunksIn(dir).dataKeys, () => Promise.reject(new Error('no holder'))),
  );
  const snapshots = readers.map((one, i) => ({
    reader: one,
    view: { id: `${i}`, kind: 'backup', at: 0, newest: i === 0 } as const,
  }));
  const found = [
    await deleted(snapshots, 'work'),
    await versions(snapshots, 'work/cat'),
    await versions(snapshots, 'work/trip'),
  ];
  expect(
    found.map(({ items }) => items.map(({ path, lastSeen, backup }) => `${path} ${lastSeen.id} ${backup}`)),
  ).toEqual([
    ['work/cat 1 2', 'work/trip 1 1'],
    ['work/cat 1 2', 'work/cat 3 3'],
    ['work/trip 1 1', 'work/trip 2 2'],
  ]);
  for (const { warnings } of found) expect(warnings).toEqual(['1 of the backups could not be searched: no holder']);
});

it('leaves what was restored since the newest backup out of the deleted entries', async () => {
  const history = [{}, { cat: '', 'trip/a': '', 'trip/b': '' }, { cat: '', 'trip/a': '' }];
  const snapshots = await Promise.all(
    history.map(async (files, i) => ({
      reader: await snapshot(treeOf(files as Record<string, string>)),
      view: { id: `${i}`, kind: 'backup', at: 0, newest: i === 0 } as const,
    })),
  );
  async function after(path: string, backup: string): Promise<string[]> {
    const { items, total } = await deleted(snapshots, 'work', { sort: 'name' }, [{ path, backup }]);
    expect(total).toBe(items.length);
    return items.map((one) => one.path);
  }
  expect(await after('work/cat', '2')).toEqual(['work/trip']);
  expect(await after('work/trip', '1')).toEqual(['work/cat']);
  expect(await after('work/trip', '2')).toEqual(['work/cat', 'work/trip/b']);
  expect(await after('work/trip/b', '1')).toEqual(['work/cat', 'work/trip/a']);
});

/** Backups with these files, the newest first. */
const historyOf = (states: string[][]) =>
  Promise.all(
    states.map(async (names, i) => ({
      reader: await snapshot(treeOf(Object.fromEntries(names.map((name) => [name, ''])))),
      view: { id: `${i}`, kind: 'backup', at: -i, newest: i === 0 } as const,
    })),
  );

it("finds the earlier versions that have entries which a folder's last version lacks", async () => {
  async function fuller(...states: string[]): Promise<string[]> {
    const history = await historyOf(states.map((letters) => [...letters].map((name) => `trip/${name}`)));
    const { items } = await versions(history, 'work/trip');
    return fullerVersions(items).map(({ backup, extraEntries }) => `${backup} has ${extraEntries}`);
  }
  expect(await fuller('', 'abc', 'ab', '', 'a')).toEqual([]);
  expect(await fuller('', 'd', 'cdt', 'abcd', 'ab')).toEqual(['3 has 3']);
  expect(await fuller('', 'c', 'abc', '', 'c', 'abc')).toEqual(['2 has 2']);
  expect(await fuller('c', 'abc', 'a', 'wxyz')).toEqual(['1 has 2', '3 has 4']);
});

it('lists a missing folder once, however often it was deleted and restored', async () => {
  const whole = ['trip/a', 'trip/b', 'trip/day/c'];
  const history = await historyOf([[], ['trip/b'], whole, [], [...whole, 'trip!'], [], whole]);
  const { items } = await deleted(history, 'work');
  expect(items.map(({ path, backup }) => `${path} ${backup}`)).toEqual(['work/trip 1', 'work/trip! 4']);
});
