import type { ChunkId } from '../../model/backups.ts';
import { isBelow, noSuchPath } from '../../model/data-paths.ts';
import { TaskOrgError } from '../../model/errors.ts';
import { printable } from '../../model/file-names.ts';
import type { TreeEntry } from '../../ports/data-trees.ts';
import type { FileRows } from '../snapshots/comparing.ts';
import { LoadedChunks, type Piece, piecesOf } from '../snapshots/index-reader.ts';
import { bytesOf, treeEntry } from '../snapshots/reading.ts';
import type { Difference, PathPlan } from '../../model/snapshot-paths.ts';
import { CHUNKS_PER_FETCH, endOf, keyOf, paired, pathIn, type SnapshotReader } from './snapshot-reader.ts';

// Paths in this file are printable, and begin with their part.

/** A listing reads past this many entries of a subfolder before it searches for the subfolder's end instead. */
const SKIP_ROWS = 256;
const ITEMS_PER_BATCH = 1024;
const PLANNED_PER_KIND = 20;

export async function lookUp(snapshot: SnapshotReader, path: string): Promise<TreeEntry | undefined> {
  const part = await snapshot.part(path);
  const file = await part.get(pathIn(part.name, path));
  return file && treeEntry(part.name, file.entry);
}

const folded = (text: string): string => text.normalize('NFC').toLowerCase();

/** A folder's entries after the path `after`. With `search`, those at any depth whose names contain it. */
export async function* entries(
  snapshot: SnapshotReader,
  path: string,
  after = path,
  search = '',
): AsyncGenerator<TreeEntry> {
  const part = await snapshot.part(path);
  const [top, text] = [pathIn(part.name, path), folded(search)];
  let last = pathIn(part.name, after);
  for (let from: string | undefined = `${keyOf(last)}\0`; from !== undefined; ) {
    const range = part.range(from, endOf(top));
    let skipped = 0;
    from = undefined;
    for await (const { entry } of range)
      if (text ? folded(printable(entry.name)).includes(text) : entry.directory === top) {
        [last, skipped] = [entry.path, 0];
        if (entry.kind !== 'whiteout') yield treeEntry(part.name, entry);
      } else if (!text && ++skipped > SKIP_ROWS && isBelow(entry.path, last)) {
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
): Promise<Pick<PathPlan, 'counts' | 'items'>> {
  if ((await lookUp(source, path)) === undefined) throw noSuchPath(path);
  const { name, leaves } = await present.part(path);
  if (leaves.length === 0)
    throw new TaskOrgError('refused', `nothing was changed: the task no longer has ${name}`, {
      hint: 'download the files instead',
    });
  for (let end = path.indexOf('/', name.length); end > 0; end = path.indexOf('/', end + 1)) {
    const parent = await lookUp(present, path.slice(0, end));
    if (parent !== undefined && parent.kind !== 'directory')
      throw new TaskOrgError('refused', `nothing was changed: ${parent.path} is no folder now`, {
        hint: 'restore that folder instead',
      });
  }
  const counts = { added: 0, changed: 0, removed: 0 };
  const items: Difference[] = [];
  let replacedFolder = '/';
  for await (const one of differences(present, source, path)) {
    if (one.was?.kind === 'directory' && one.kind !== 'directory') replacedFolder = one.path;
    if (one.change === 'removed' && !deletes && !isBelow(one.path, replacedFolder)) continue;
    if (counts[one.change]++ < PLANNED_PER_KIND) items.push(one);
  }
  return { counts, items };
}

/** The entries at and below a path, each followed by its content. Hard links become files, and holes become zeros. */
export async function* contents(snapshot: SnapshotReader, path: string): AsyncGenerator<TreeEntry | Uint8Array> {
  const part = await snapshot.part(path);
  const top = pathIn(part.name, path);
  const items: (TreeEntry | Piece)[] = [];
  const needed = new Set<ChunkId>();
  async function* flush(): AsyncGenerator<TreeEntry | Uint8Array> {
    const plain = new Map<ChunkId, Uint8Array>();
    for await (const [id, bytes] of snapshot.chunks([...needed])) plain.set(id, bytes);
    needed.clear();
    const loaded = new LoadedChunks({ load: (id) => plain.get(id) as Uint8Array });
    for (const item of items.splice(0)) yield* 'path' in item ? [item] : bytesOf(item, loaded);
  }
  for await (const file of part.range(keyOf(top), endOf(top))) {
    if (file.entry.kind !== 'whiteout') items.push(treeEntry(part.name, file.entry));
    for (const row of (await part.withContent(file)).rows)
      for (const piece of piecesOf(row)) {
        if (piece.chunk && needed.size === CHUNKS_PER_FETCH && !needed.has(piece.chunk)) yield* flush();
        if (piece.chunk) needed.add(piece.chunk);
        items.push(piece);
      }
    if (items.length >= ITEMS_PER_BATCH) yield* flush();
  }
  yield* flush();
}
