import type { ChunkId, DataSize } from '#model/backups.ts';
import { noSuchPath, partOf } from '#model/data-paths.ts';
import { within } from '#model/databases.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { ChunkFiles } from '#ports/chunks.ts';
import { type Entry, entriesOf, firstPathOf, piecesOf, splitPath } from '../snapshots/index-reader.ts';
import { bytesOf, endsLeaf, pieceNumbers, rowWeight, withInnerNodes } from '../snapshots/index-writer.ts';
import { digestsOf, encodeIndex, type Part, PIECE_SLOTS, ROW_KINDS, type Row } from '../snapshots/snapshot-format.ts';
import { MAX_FILES } from '../snapshots/tree.ts';
import { endOf, isInside, keyOf, pathIn, relinker, type SnapshotReader } from './snapshot-reader.ts';

// Changes one path by writing a new index, without reading the rest of the data. `extract` copies the path into a small snapshot,
// and `graft` merges that into another snapshot.

export type Store = Pick<ChunkFiles, 'load' | 'flush'> & { store(plain: Uint8Array): { readonly id: ChunkId } };
/** Gives the ids that a leaf's content has in the new snapshot. */
type Rename = (ids: ChunkId[]) => Promise<ChunkId[]>;

/** Cuts leaves where a capture would, so that unchanged ones keep their ids. */
class PartWriter {
  /** The chunks that it has stored. */
  readonly chunks: ChunkId[] = [];
  readonly leaves: ChunkId[] = [];
  /** Of the rows that were added. */
  readonly size = { files: 0, sizeBytes: 0 };
  readonly #store: Store;
  readonly #rename: Rename;
  #leaf = { rows: [] as Row[], content: new Map<ChunkId, number>(), weight: 0 };

  constructor(store: Store, rename: Rename = async (ids) => ids) {
    this.#store = store;
    this.#rename = rename;
  }

  get isBetweenLeaves(): boolean {
    return this.#leaf.rows.length === 0;
  }

  async add(rows: readonly Entry[]): Promise<void> {
    for (const row of rows) {
      const leaf = this.#leaf;
      const { path, kind, mode, uid, gid, mtime, mtimeNs, size, digestOrTarget, xattrs } = row;
      const pieces = [...piecesOf(row)].flatMap((one) =>
        pieceNumbers({ ...one, chunk: one.chunk ?? null }, leaf.content),
      );
      const stat = [ROW_KINDS.indexOf(kind), mode, uid, gid, mtime, mtimeNs, size] as const;
      leaf.rows.push([bytesOf(path), ...stat, pieces, digestOrTarget, [...xattrs]]);
      count(this.size, row, 1);
      const extras = kind === 'link' ? [digestOrTarget, ...xattrs] : xattrs;
      leaf.weight += extras.reduce((sum, one) => sum + one.length, rowWeight(path, pieces.length / PIECE_SLOTS));
      if (endsLeaf(leaf.weight, row.name)) await this.#endLeaf();
    }
  }

  async end(name: string, leftOut: number): Promise<Part> {
    if (!this.isBetweenLeaves) await this.#endLeaf();
    return { name, ...withInnerNodes(this.leaves, (bytes) => this.#put(bytes)), leftOut };
  }

  root(parts: Part[], { files, sizeBytes }: DataSize): ChunkId {
    const id = this.#put(encodeIndex('root', { parts, files, sizeBytes }));
    this.#store.flush();
    return id;
  }

  async #endLeaf(): Promise<void> {
    const { rows, content } = this.#leaf;
    this.leaves.push(
      this.#put(encodeIndex('leaf', { chunks: digestsOf(await this.#rename([...content.keys()])), rows })),
    );
    this.#leaf = { rows: [], content: new Map(), weight: 0 };
  }

  #put(bytes: Uint8Array): ChunkId {
    const { id } = this.#store.store(bytes);
    this.chunks.push(id);
    return id;
  }
}

function count(total: { files: number; sizeBytes: number }, { kind, size }: Entry, sign: 1 | -1): void {
  if (kind !== 'directory' && kind !== 'more') total.files += sign;
  if (kind === 'file') total.sizeBytes += sign * size;
}

function withPath(entry: Entry, path: string): Entry {
  const [directory, name] = splitPath(path);
  return { ...entry, path, directory, name };
}

export interface Scope {
  /** Printable paths inside the changed one, or after it in its folder, which become exactly as in the snapshot. */
  readonly exact?: readonly string[] | undefined;
  /** Limits the entries that are extracted. It must accept the folders above those that it accepts. */
  readonly isWanted?: (inPart: string) => boolean;
}

export interface Extraction extends Scope {
  readonly path: string;
  /** Its path in the result, if that differs. Each folder above `path` stands for the one as far above `to`. */
  readonly to?: string | undefined;
  /** Files consist of holes, but keep their digests. That is enough for a plan. */
  readonly withoutContent?: boolean;
}

/** Stores the index of a snapshot that has only this path and the folders above it. */
export async function extractIndex(
  store: Store,
  source: SnapshotReader,
  { path, to = path, withoutContent, exact = [], isWanted = () => true }: Extraction,
  rename?: Rename,
): Promise<ChunkId> {
  const part = await source.part(path);
  const [top, newTop] = [pathIn(part.name, path), pathIn(partOf(to), to)];
  const [names = [], newNames = []] = [top, newTop].map((one) => (one === '' ? [] : one.split('/')));
  const moved = (at: string): string =>
    to === path ? at : [newTop, at.slice(top.length).replace(/^\//, '')].filter(Boolean).join('/');
  const found = await part.get(top);
  if (found === undefined) throw noSuchPath(path);
  if (newTop === '' && found.entry.kind !== 'directory')
    throw new TaskOrgError('refused', `nothing was changed: a file cannot replace ${to}`);
  const writer = new PartWriter(store, rename);
  for (const depth of newNames.keys()) {
    const own = depth + names.length - newNames.length;
    const parent = own < 0 ? undefined : await part.get(names.slice(0, own).join('/'));
    const entry = parent?.entry ?? { ...found.entry, ...NEW_FOLDER };
    await writer.add([withPath(entry, newNames.slice(0, depth).join('/'))]);
  }
  const relink = relinker(part, (first) => isInside(first, top) && isWanted(first));
  const beside = exact.map((one) => pathIn(part.name, one)).filter((one) => !isInside(one, top));
  for (const one of [top, ...beside])
    for await (const file of part.range(keyOf(one), endOf(one)))
      for (const row of isWanted(file.entry.path) ? (await relink(file)).rows : []) {
        const xattrs = row.kind === 'same' ? [bytesOf(moved(firstPathOf(row)))] : row.xattrs;
        const packedPieces = withoutContent
          ? [...piecesOf(row)].flatMap(({ length }) => [0, 0, length])
          : row.packedPieces;
        await writer.add([{ ...withPath(row, moved(row.path)), xattrs, packedPieces }]);
      }
  const written = await writer.end(partOf(to), 0);
  const root = writer.root([written], writer.size);
  // Reading the index back applies the checks of a restore, before any task depends on it.
  for (const _ of entriesOf(store, written));
  return root;
}

/** For a folder that the source has no counterpart of. */
const NEW_FOLDER = {
  ...({ kind: 'directory', mode: 0o755, uid: process.getuid?.() ?? 0, gid: process.getgid?.() ?? 0 } as const),
  ...{ size: 0, packedPieces: [], digestOrTarget: new Uint8Array(0), xattrs: [] },
};

/** Like `extractIndex`, and stores the content too. Content that has another cluster's key is encrypted again. */
export const extract = (
  store: Store & Pick<ChunkFiles, 'accept' | 'has'>,
  source: SnapshotReader,
  path: string,
  isForeign: boolean,
  to?: string,
  scope: Scope = {},
): Promise<ChunkId> =>
  extractIndex(store, source, { path, to, ...scope }, async (ids) => {
    const renamed = new Map<ChunkId, ChunkId>();
    for await (const [id, plain, stored] of source.chunks(ids))
      if (isForeign) renamed.set(id, store.store(plain).id);
      else if (!store.has(id)) store.accept(id, stored);
    return ids.map((id) => renamed.get(id) ?? id);
  });

/**
 * Merges the path of `extracted` into `present`. Its other parts must be empty, and are added if `present` lacks them.
 * `chunks` are those of the result that are in neither of the two snapshots, and some that are. `planRestore` must have passed.
 */
export async function graft(
  store: Store,
  present: SnapshotReader,
  extracted: SnapshotReader,
  path: string,
  deletes: boolean,
  exact: Scope['exact'] = [],
): Promise<DataSize & { readonly root: ChunkId; readonly chunks: ChunkId[] }> {
  const { parts, ...total } = await present.root();
  const writer = new PartWriter(store);
  await mergePart(writer, present, extracted, { path, deletes, exact }, (row) => count(total, row, -1));
  const isMerged = ({ name }: Part): boolean => name === partOf(path);
  const merged = await writer.end(partOf(path), parts.find(isMerged)?.leftOut ?? 0);
  // Saved process memory is dropped, because it would not match the changed files.
  for await (const { entry } of (await present.part('memory')).range('', endOf(''))) count(total, entry, -1);
  const added = (await extracted.root()).parts.filter(({ name }) => !parts.some((one) => one.name === name));
  const kept = [...parts, ...added]
    .filter(({ name }) => name !== 'memory')
    .map((one) => (isMerged(one) ? merged : one));
  const size = { files: total.files + writer.size.files, sizeBytes: total.sizeBytes + writer.size.sizeBytes };
  if (writer.size.files > 0 && size.files > MAX_FILES)
    throw new TaskOrgError('too_large', `nothing was changed: a backup holds at most ${MAX_FILES} files`);
  return { ...size, root: writer.root(kept, size), chunks: writer.chunks };
}

/** Copies the ids of the leaves that stay as they are, and rewrites the others. `onRead` gets each row of those others. */
async function mergePart(
  writer: PartWriter,
  present: SnapshotReader,
  extracted: SnapshotReader,
  { path, deletes, exact }: { readonly path: string; readonly deletes: boolean; readonly exact: readonly string[] },
  onRead: (row: Entry) => void,
): Promise<void> {
  const part = await present.part(path);
  const top = pathIn(part.name, path);
  const incoming = (await extracted.part(path)).range('', endOf(''));
  let next = (await incoming.next()).value;
  /** The last path that a new entry other than a folder has taken. */
  let replaced = '/';
  const takeNext = async (isWritten: boolean): Promise<void> => {
    if (next && isWritten) await writer.add(next.rows);
    if (next && isWritten && next.entry.kind !== 'directory') replaced = next.entry.path;
    next = (await incoming.next()).value;
  };
  // With `deletes`, all files inside the path go, and they need no list.
  const droppedFiles = new Set<string>();
  const isEmptied = (at: string): boolean => deletes && isInside(at, top);
  const relink = relinker(part, (first) => !isEmptied(first) && !droppedFiles.has(first));
  const exactPaths = exact.map((one) => pathIn(part.name, one));
  const isExact = within(exactPaths);
  // No incoming entry leads to the leaf of an exact path that is only deleted.
  const exactLeaves = new Set<number>();
  for (const one of exactPaths) exactLeaves.add(await part.seek(`${keyOf(one)}\0`));
  let [isDropping, hasDroppedFile] = [false, false];
  let sought = { file: next, leaf: 0 };
  for (const [index, id] of part.leaves.entries()) {
    if (writer.isBetweenLeaves && !isDropping && !exactLeaves.has(index)) {
      if (next && next !== sought.file) sought = { file: next, leaf: await part.seek(keyOf(next.entry.path)) };
      // A row does not say whether its file has further names. They can be in any later leaf, and one must get the content.
      if ((!next || index < sought.leaf) && !(hasDroppedFile && (await present.hasHardLinks(part.leaves, index)))) {
        writer.leaves.push(id);
        continue;
      }
    }
    for (const own of (await present.leaves([id]))[0] ?? []) {
      onRead(own);
      // A `more` row shares the fate of its file.
      if (own.kind !== 'more') {
        while (next && keyOf(next.entry.path) < keyOf(own.path)) await takeNext(true);
        const mustGo = isEmptied(own.path) || isExact(own.path);
        const isTarget = mustGo || isInside(own.path, top);
        const rival = next?.entry.path === own.path ? next.entry : undefined;
        // A whiteout is no file of the user's, so without `deletes` it replaces nothing, and a folder above the path replaces it.
        const wins = isTarget ? mustGo || rival?.kind !== 'whiteout' : own.kind === 'whiteout';
        const isReplaced = rival !== undefined && wins;
        isDropping = isReplaced || mustGo || isInside(own.path, replaced);
        if (rival) await takeNext(isReplaced);
        if (isDropping && own.kind === 'file') hasDroppedFile = true;
        if (isDropping && own.kind === 'file' && !isEmptied(own.path)) droppedFiles.add(own.path);
      }
      if (!isDropping) await writer.add((await relink({ entry: own, rows: [own] })).rows);
    }
  }
  while (next) await takeNext(true);
}
