import type { ChunkId } from '#model/backups.ts';
import { isBelow, noSuchPath, partOf } from '#model/data-paths.ts';
import { TaskOrgError } from '#model/errors.ts';
import { printable } from '#model/file-names.ts';
import type { NameTest } from '#model/name-patterns.ts';
import type { TreeEntry } from '#ports/data-trees.ts';
import type { FileRows } from '../snapshots/comparing.ts';
import { LoadedChunks, type Piece, piecesOf } from '../snapshots/index-reader.ts';
import { bytesOf, treeEntry } from '../snapshots/reading.ts';
import type { Difference, PathPlan } from '#model/snapshot-paths.ts';
import { exactEntry, xattrsOf } from './exact-entry.ts';
import { endOf, isInside, keyOf, paired, pathIn, relinker, type SnapshotReader } from './snapshot-reader.ts';

// Paths in this file are printable, and begin with their part.

/** A listing reads past this many entries of a subfolder before it searches for the subfolder's end instead. */
const SKIP_ROWS = 256;
const ITEMS_PER_BATCH = 1024;
export const PLANNED_PER_KIND = 20;

export async function lookUp(snapshot: SnapshotReader, path: string): Promise<TreeEntry | undefined> {
  const part = await snapshot.part(path);
  const file = await part.get(pathIn(part.name, path));
  return file && { ...treeEntry(part.name, file.entry), xattrs: xattrsOf(file.entry) };
}

/** A folder's entries after the path `after`. With `isWanted`, those at any depth whose names it accepts. */
export async function* entries(
  snapshot: SnapshotReader,
  path: string,
  after = path,
  isWanted?: NameTest,
): AsyncGenerator<TreeEntry> {
  const part = await snapshot.part(path);
  const top = pathIn(part.name, path);
  let last = pathIn(part.name, after);
  for (let from: string | undefined = `${keyOf(last)}\0`; from !== undefined;) {
    const range = part.range(from, endOf(top));
    let skipped = 0;
    from = undefined;
    for await (const { entry } of range)
      if (isWanted ? isWanted(printable(entry.name)) : entry.directory === top) {
        [last, skipped] = [entry.path, 0];
        if (entry.kind !== 'whiteout') yield treeEntry(part.name, entry);
      } else if (!isWanted && ++skipped > SKIP_ROWS && isBelow(entry.path, last)) {
        from = endOf(last);
        break;
      }
  }
}

/** A large file can count as changed although its content is equal, because its digest depends on how it was stored. */
export const isSameVersion = (a: TreeEntry, b: TreeEntry): boolean =>
  (['kind', 'sizeBytes', 'digest', 'mode', 'uid', 'gid'] as const).every((key) => a[key] === b[key]);

/** What differs at and below a path. Leaves that both snapshots have are not read. */
export async function* differences(
  older: SnapshotReader,
  newer: SnapshotReader,
  path: string,
  after?: string,
): AsyncGenerator<Difference> {
  const [a, b] = [await older.part(path), await newer.part(path)];
  const top = pathIn(a.name, path);
  const from = after === undefined ? keyOf(top) : `${keyOf(pathIn(a.name, after))}\0`;
  const view = (file: FileRows | undefined) =>
    file && file.entry.kind !== 'whiteout' ? treeEntry(a.name, file.entry) : undefined;
  const pairs = paired(a.range(from, endOf(top), new Set(b.leaves)), b.range(from, endOf(top), new Set(a.leaves)));
  for await (const [, before, now] of pairs) {
    const [was, is] = [view(before), view(now)];
    if (was && !is) yield { ...was, change: 'removed' };
    else if (is && !was) yield { ...is, change: 'added' };
    else if (was && is && !isSameVersion(was, is)) yield { ...is, change: 'changed', was };
  }
}

/** What `graft` would change. Throws if the path cannot be restored. */
export async function planRestore(
  present: SnapshotReader,
  source: SnapshotReader,
  path: string,
  deletes: boolean,
): Promise<PathPlan> {
  if ((await lookUp(source, path)) === undefined) throw noSuchPath(path);
  for (let end = path.indexOf('/', partOf(path).length); end > 0; end = path.indexOf('/', end + 1)) {
    const parent = await lookUp(present, path.slice(0, end));
    if (parent !== undefined && parent.kind !== 'directory')
      throw new TaskOrgError('refused', `nothing was changed: ${parent.path} is no folder now`, {
        hint: 'restore that folder instead',
      });
  }
  const counts = { added: 0, changed: 0, removed: 0 };
  const items: Difference[] = [];
  let [replacedFolder, writeBytes] = ['/', 0];
  for await (const one of differences(present, source, path)) {
    if (one.was?.kind === 'directory' && one.kind !== 'directory') replacedFolder = one.path;
    if (one.change === 'removed' && !deletes && !isBelow(one.path, replacedFolder)) continue;
    if (counts[one.change]++ < PLANNED_PER_KIND) items.push(one);
    if (one.change !== 'removed') writeBytes += one.sizeBytes;
  }
  return { counts, items, writeBytes, warnings: [] };
}

type Item = TreeEntry | Piece;

/** Without `isExact`, hard links become files and holes become zeros. A path above the parts, such as '', selects all below it. */
async function* itemsAt(snapshot: SnapshotReader, path: string, isExact: boolean): AsyncGenerator<Iterable<Item>> {
  for (const { name } of (await snapshot.root()).parts) {
    if (!isInside(name, path) && !isBelow(path, name)) continue;
    const [part, top] = [await snapshot.part(name), pathIn(name, path)];
    const relink = relinker(part, (first) => isInside(first, top));
    for await (const file of part.range(keyOf(top), endOf(top))) {
      // The output becomes archives for users, which cannot represent a deleted file of the image.
      if (file.entry.kind === 'whiteout') continue;
      if (isExact) yield exactEntry(name, await relink(file));
      else
        yield [
          treeEntry(name, file.entry),
          ...(await part.withContent(file)).rows.flatMap((row) => [...piecesOf(row)]),
        ];
    }
  }
}

/** The entries at and below a path, each followed by its content. A piece is valid until the next is requested. */
export async function* contents(
  snapshot: SnapshotReader,
  path: string,
  isExact = false,
  maxBytes = Number.POSITIVE_INFINITY,
): AsyncGenerator<TreeEntry | Uint8Array> {
  async function* batches(): AsyncGenerator<[Item[], Map<ChunkId, Uint8Array>], undefined> {
    let [items, needed] = [[] as Item[], new Set<ChunkId>()];
    let left = maxBytes;
    for await (const some of itemsAt(snapshot, path, isExact))
      for (const item of some) {
        if (left <= 0) break;
        const chunk = 'path' in item ? undefined : item.chunk;
        if (items.length === ITEMS_PER_BATCH || (chunk && needed.size === snapshot.perFetch && !needed.has(chunk))) {
          yield [items, await snapshot.fetch([...needed])];
          [items, needed] = [[], new Set()];
        }
        if (chunk) needed.add(chunk);
        items.push('path' in item || item.length <= left ? item : { ...item, length: left });
        if (!('path' in item)) left -= item.length;
      }
    yield [items, await snapshot.fetch([...needed])];
  }
  const all = batches();
  for (let batch = (await all.next()).value; batch;) {
    const [items, stored] = batch;
    // The next batch is fetched while the caller writes this one.
    const ahead = all.next();
    ahead.catch(() => {});
    const loaded = new LoadedChunks({ load: (id) => snapshot.open(stored.get(id) as Uint8Array) });
    for (const item of items) yield* 'path' in item ? [item] : bytesOf(item, loaded);
    batch = (await ahead).value;
  }
}
