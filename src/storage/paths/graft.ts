import type { ChunkId, DataSize } from '../../model/backups.ts';
import type { ChunkFiles } from '../../ports/chunks.ts';
import type { FileRows } from '../snapshots/comparing.ts';
import { type Entry, entriesOf, firstPathOf, piecesOf } from '../snapshots/index-reader.ts';
import { bytesOf, endsLeaf, pieceNumbers, rowWeight, withBranches } from '../snapshots/index-writer.ts';
import { digestsOf, encodeIndex, type Part, PIECE_SLOTS, ROW_KINDS, type Row } from '../snapshots/snapshot-format.ts';
import { noSuchPath } from '../../model/data-paths.ts';
import { endOf, isInside, keyOf, type PartReader, paired, pathIn, type SnapshotReader } from './snapshot-reader.ts';

// Restores one path by writing a new index, without reading the rest of the data. `extract` copies the path into a small local
// snapshot while the task runs, and `graft` merges that into the task's final backup.

type Store = Pick<ChunkFiles, 'store' | 'accept' | 'has' | 'load' | 'flush'>;
type Written = DataSize & { readonly part: Part; readonly chunks: ChunkId[] };

/** Cuts leaves where a capture would, so that unchanged ones keep their ids. `rename` gives the ids that a leaf's content has here. */
async function writePart(
  store: Store,
  { name, leftOut }: Pick<Part, 'name' | 'leftOut'>,
  files: AsyncIterable<FileRows>,
  rename = async (ids: ChunkId[]): Promise<ChunkId[]> => ids,
): Promise<Written> {
  const chunks: ChunkId[] = [];
  const put = (bytes: Uint8Array): ChunkId => chunks[chunks.push(store.store(bytes).id) - 1] as ChunkId;
  let leaf = { rows: [] as Row[], content: new Map<ChunkId, number>(), weight: 0 };
  const endLeaf = async (): Promise<void> => {
    put(encodeIndex('leaf', { chunks: digestsOf(await rename([...leaf.content.keys()])), rows: leaf.rows }));
    leaf = { rows: [], content: new Map(), weight: 0 };
  };
  for await (const { rows } of files)
    for (const row of rows) {
      const { path, kind, mode, uid, gid, mtime, mtimeNs, size, digestOrTarget, xattrs } = row;
      const pieces = [...piecesOf(row)].flatMap((one) =>
        pieceNumbers({ ...one, chunk: one.chunk ?? null }, leaf.content),
      );
      leaf.rows.push([
        bytesOf(path),
        ROW_KINDS.indexOf(kind),
        mode,
        uid,
        gid,
        mtime,
        mtimeNs,
        size,
        pieces,
        digestOrTarget,
        [...xattrs],
      ]);
      const extras = kind === 'link' ? [digestOrTarget, ...xattrs] : xattrs;
      leaf.weight += extras.reduce((sum, one) => sum + one.length, rowWeight(path, pieces.length / PIECE_SLOTS));
      if (endsLeaf(leaf.weight, row.name)) await endLeaf();
    }
  if (leaf.rows.length > 0) await endLeaf();
  const part = { name, ...withBranches([...chunks], put), leftOut };
  store.flush();
  // Reading the index back applies the checks of a restore, before any task depends on it.
  const size = { files: 0, sizeBytes: 0 };
  for (const entries of entriesOf(store, part)) for (const entry of entries) count(size, entry, 1);
  return { ...size, part, chunks };
}

function count(total: { files: number; sizeBytes: number }, { kind, size }: Entry, sign: 1 | -1): void {
  if (kind !== 'directory' && kind !== 'more') total.files += sign;
  if (kind === 'file') total.sizeBytes += sign * size;
}

function writeRoot(store: Store, parts: Part[], { files, sizeBytes }: DataSize): ChunkId {
  const { id } = store.store(encodeIndex('root', { parts, files, sizeBytes }));
  store.flush();
  return id;
}

/** If a file's first name is left out, its next name gets the content, and further names link to that one. */
function relinker(part: PartReader, isKept: (path: string) => boolean): (file: FileRows) => Promise<FileRows> {
  const newFirsts = new Map<string, string>();
  return async (file) => {
    if (file.entry.kind !== 'same' || isKept(firstPathOf(file.entry))) return file;
    const first = newFirsts.get(firstPathOf(file.entry));
    if (first === undefined) {
      newFirsts.set(firstPathOf(file.entry), file.entry.path);
      return await part.withContent(file);
    }
    const entry = { ...file.entry, xattrs: [bytesOf(first)] };
    return { entry, rows: [entry] };
  };
}

/** Stores a snapshot of only this path and the folders above it. Content that has another cluster's key is encrypted again. */
export async function extract(
  store: Store,
  source: SnapshotReader,
  path: string,
  isForeign: boolean,
): Promise<ChunkId> {
  const part = await source.part(path);
  const top = pathIn(part.name, path);
  const relink = relinker(part, (first) => isInside(first, top));
  async function* files(): AsyncGenerator<FileRows> {
    const names = top === '' ? [] : top.split('/');
    for (const depth of names.keys()) {
      const parent = await part.get(names.slice(0, depth).join('/'));
      if (parent === undefined) throw noSuchPath(path);
      yield parent;
    }
    for await (const file of part.range(keyOf(top), endOf(top))) yield await relink(file);
  }
  const written = await writePart(store, { name: part.name, leftOut: 0 }, files(), async (ids) => {
    const renamed = new Map<ChunkId, ChunkId>();
    for await (const [id, plain, stored] of source.chunks(ids))
      if (isForeign) renamed.set(id, store.store(plain).id);
      else if (!store.has(id)) store.accept(id, stored);
    return ids.map((id) => renamed.get(id) ?? id);
  });
  return writeRoot(store, [written.part], written);
}

/** `chunks` are those of the result that are in neither of the two snapshots, and some that are. `planRestore` must have passed. */
export async function graft(
  store: Store,
  present: SnapshotReader,
  extracted: SnapshotReader,
  path: string,
  deletes: boolean,
): Promise<DataSize & { readonly root: ChunkId; readonly chunks: ChunkId[] }> {
  const { parts, ...total } = await present.root();
  const part = await present.part(path);
  const top = pathIn(part.name, path);
  const all = (one: PartReader) => one.range('', endOf(''));
  const keptInside = new Set<string>();
  const relink = relinker(part, (first) => !isInside(first, top) || keptInside.has(first));
  async function* files(): AsyncGenerator<FileRows> {
    let replaced = '/';
    for await (const [at, own, restored] of paired(all(part), all(await extracted.part(path)))) {
      if (own) count(total, own.entry, -1);
      const isTarget = isInside(at, top);
      // A whiteout is no file of the user's, so without `deletes` it replaces nothing.
      const wins = isTarget && (deletes || restored?.entry.kind !== 'whiteout');
      if (restored && (wins || !own)) {
        if (restored.entry.kind !== 'directory') replaced = at;
        yield restored;
      } else if (own && !(isTarget && deletes) && !isInside(at, replaced)) {
        if (isTarget) keptInside.add(at);
        yield await relink(own);
      }
    }
  }
  const before = parts.find(({ name }) => name === part.name) as Part;
  const written = await writePart(store, before, files());
  // Saved process memory is dropped, because it would not match the changed files.
  for await (const { entry } of all(await present.part('memory'))) count(total, entry, -1);
  const kept = parts.filter(({ name }) => name !== 'memory').map((one) => (one === before ? written.part : one));
  const size = { files: total.files + written.files, sizeBytes: total.sizeBytes + written.sizeBytes };
  const root = writeRoot(store, kept, size);
  return { ...size, root, chunks: [...written.chunks, root] };
}
