import type { ChunkId } from '../../model/backups.ts';
import { isBelow } from '../../model/data-paths.ts';
import { TaskOrgError } from '../../model/errors.ts';
import type { ChunkLoader } from '../../ports/chunks.ts';
import {
  type Extent,
  MAX_EXTENTS,
  type TreeEntry,
  type TreeFile,
  type WalkedPath,
  type Xattr,
} from '../../ports/data-trees.ts';
import { type FileRows, fileRowsOf } from './comparing.ts';
import {
  type Entry,
  entriesOf,
  firstPathOf,
  LoadedChunks,
  type Piece,
  piecesOf,
  readRoot,
  targetOf,
} from './index-reader.ts';
import { decodeIndex, idsOf, type Part, type Root } from './snapshot-format.ts';
import { textOf } from './system-calls.ts';
import { printable } from '../../model/file-names.ts';

// Queries that read a snapshot without restoring it. They are generators, so the worker produces each batch on demand.

const IDS_PER_BATCH = 1024;
const ZEROS_BYTES = 1024 * 1024;
const SECTOR_BYTES = 512;

/**
 * Yields the root, the index chunks level by level, and then the content chunks. Subtrees shared with `than` are skipped without
 * being read, so the cost is proportional to the change.
 */
export function* chunksOf(
  chunks: ChunkLoader,
  id: ChunkId,
  than?: ChunkId,
): Generator<readonly ChunkId[], void, undefined> {
  const seen = new Set<ChunkId>([id]);
  const [leaves, formerLeaves] = yield* indexChunksOf(chunks, id, than, seen);
  const known = new Set(formerLeaves.flatMap((leaf) => unlessMissing(() => contentsOf(chunks, leaf)) ?? []));
  for (const leaf of leaves)
    yield* batches(contentsOf(chunks, leaf).filter((below) => !known.has(below) && isNew(below, seen)));
}

const isNew = (id: ChunkId, seen: Set<ChunkId>): boolean => !seen.has(id) && seen.add(id) !== undefined;

/** `chunksOf` without the content. Returns the leaves that only one of the two snapshots has. */
export function* indexChunksOf(
  chunks: ChunkLoader,
  id: ChunkId,
  than?: ChunkId,
  seen = new Set<ChunkId>([id]),
): Generator<readonly ChunkId[], [leaves: readonly ChunkId[], formerLeaves: readonly ChunkId[]], undefined> {
  yield [id];
  if (id === than) return [[], []];
  const root = readRoot(chunks, id);
  const former = than === undefined ? undefined : unlessMissing(() => readRoot(chunks, than));
  let above: readonly ChunkId[] = [];
  let formerAbove: readonly ChunkId[] = [];
  for (
    let level = Math.max(0, ...[root, former].flatMap((r) => r?.parts.map((p) => p.level) ?? []));
    level >= 0;
    level--
  ) {
    const here = new Set(indexAt(chunks, root, level, above));
    const there = new Set(former && indexAt(chunks, former, level, formerAbove));
    above = [...here].filter((below) => !there.has(below) && isNew(below, seen));
    formerAbove = [...there].filter((below) => !here.has(below));
    yield* batches(above);
  }
  return [above, formerAbove];
}

const contentsOf = (chunks: ChunkLoader, leaf: ChunkId): ChunkId[] =>
  idsOf(decodeIndex('leaf', chunks.load(leaf), leaf).chunks);

/** The index chunks of one level: the children of the branches `above`, and the top chunks of parts that start at this level. */
const indexAt = (chunks: ChunkLoader, root: Root, level: number, above: readonly ChunkId[]): ChunkId[] => [
  ...above.flatMap((branch) => idsOf(decodeIndex('branch', chunks.load(branch), branch).below)),
  ...root.parts.filter((p) => p.level === level).flatMap((p) => idsOf(p.below)),
];

/** Chunks of the earlier snapshot may have been collected. They then exclude nothing. */
function unlessMissing<T>(work: () => T): T | undefined {
  try {
    return work();
  } catch (error) {
    if (error instanceof TaskOrgError && error.code === 'not_found') return undefined;
    throw error;
  }
}

export function* batches(ids: Iterable<ChunkId>): Generator<readonly ChunkId[], void, undefined> {
  let batch: ChunkId[] = [];
  for (const id of ids) {
    if (batch.push(id) < IDS_PER_BATCH) continue;
    yield batch;
    batch = [];
  }
  if (batch.length > 0) yield batch;
}

export function* list(chunks: ChunkLoader, id: ChunkId): Generator<readonly TreeFile[], void, undefined> {
  for (const part of readRoot(chunks, id).parts)
    for (const leaf of entriesOf(chunks, part))
      yield leaf.filter((entry) => entry.kind !== 'more').map((entry) => treeFile(part.name, entry));
}

const KINDS = {
  file: 'file',
  same: 'file',
  more: 'file',
  directory: 'directory',
  link: 'link',
  fifo: 'other',
  whiteout: 'other',
} as const;

const displayPath = (part: string, path: string): string => (path === '' ? part : `${part}/${printable(path)}`);

const treeFile = (part: string, entry: Entry): TreeFile => ({
  path: displayPath(part, entry.path),
  kind: KINDS[entry.kind],
  sizeBytes: entry.size,
  mode: entry.mode,
  modifiedAt: entry.mtime * 1000 + Math.floor(entry.mtimeNs / 1e6),
  digest: Buffer.from(entry.digestOrTarget).toString('hex'),
});

/** Yields one file's content, with holes as zeros. Each piece is valid until the next is requested. */
export function* read(chunks: ChunkLoader, id: ChunkId, path: string): Generator<Uint8Array, void, undefined> {
  const part = readRoot(chunks, id).parts.find((p) => path.startsWith(`${p.name}/`));
  let rows = part === undefined ? [] : rowsOf(chunks, part, (found) => displayPath(part.name, found) === path);
  const first = rows[0];
  if (part === undefined || first === undefined)
    throw new TaskOrgError('not_found', `the backup holds no file "${path}"`, {
      hint: 'list the files of the backup; names begin with their part, as in volume/NAME/FILE',
    });
  if (first.kind === 'same') {
    const target = firstPathOf(first);
    rows = rowsOf(chunks, part, (found) => found === target);
  }
  if (rows[0]?.kind !== 'file') throw new TaskOrgError('invalid_input', `"${path}" in the backup is no file`);
  const loaded = new LoadedChunks(chunks);
  for (const row of rows) for (const piece of piecesOf(row)) yield* bytesOf(piece, loaded);
}

const ZEROS = new Uint8Array(ZEROS_BYTES);
/** A piece's bytes, with a hole as zeros. Valid until the next piece is loaded. */
export function* bytesOf({ chunk, from, length }: Piece, loaded: LoadedChunks): Generator<Uint8Array, void, undefined> {
  if (chunk !== undefined) yield loaded.piece(chunk, from, length);
  else for (let left = length; left > 0; left -= ZEROS_BYTES) yield ZEROS.subarray(0, Math.min(left, ZEROS_BYTES));
}

export const partsOf = (chunks: ChunkLoader, id: ChunkId): readonly string[] =>
  readRoot(chunks, id).parts.map((p) => p.name);

/** Yields each entry followed by its content, in one pass over the index. */
export function* walk(
  chunks: ChunkLoader,
  id: ChunkId,
  path: WalkedPath,
): Generator<TreeEntry | Uint8Array, void, undefined> {
  const loaded = new LoadedChunks(chunks);
  const isPlain = typeof path === 'string' || Array.isArray(path);
  for (const item of isPlain ? walkIndex(chunks, id, path) : walkExactly(chunks, id, path?.exact ?? ''))
    if ('path' in item) yield item;
    else yield* bytesOf(item, loaded);
}

/** Like `walk`, but reads only the index. With `withParents`, the directories above the path come first. */
export function* walkIndex(
  chunks: ChunkLoader,
  id: ChunkId,
  wanted: string | string[],
  withParents = false,
): Generator<TreeEntry | Piece, void, undefined> {
  const [path, listed] = typeof wanted === 'string' ? [wanted, undefined] : ['', new Set(wanted)];
  const isWanted = (name: string): boolean => path === '' || name === path || name.startsWith(`${path}/`);
  for (const part of readRoot(chunks, id).parts) {
    if (!isWanted(part.name) && !path.startsWith(`${part.name}/`)) continue;
    for (const leaf of entriesOf(chunks, part))
      for (const entry of leaf) {
        const name = displayPath(part.name, entry.path);
        const isParent = withParents && entry.kind === 'directory' && path.startsWith(`${name}/`);
        // The output becomes archives for users, which cannot represent a deleted file of the image.
        if (entry.kind === 'whiteout' || !(listed?.has(name) ?? (isWanted(name) || isParent))) continue;
        if (entry.kind !== 'more') yield treeEntry(part.name, entry);
        if (entry.kind === 'same') {
          const first = firstPathOf(entry);
          for (const row of rowsOf(chunks, part, (found) => found === first)) yield* piecesOf(row);
        } else yield* piecesOf(entry);
      }
  }
}

/** Like `walkIndex`, but with hard links, holes and extended attributes. */
function* walkExactly(chunks: ChunkLoader, id: ChunkId, path: string): Generator<TreeEntry | Piece, void, undefined> {
  const isWanted = (name: string): boolean => path === '' || isBelow(name, path);
  for (const part of readRoot(chunks, id).parts) {
    if (!isWanted(part.name) && !isBelow(path, part.name)) continue;
    /** For a file whose first name is outside the path, the name inside that carries its content. */
    const firstInside = new Map<string, string>();
    for (const file of fileRowsOf(chunks, part)) {
      const { entry } = file;
      const name = displayPath(part.name, entry.path);
      if (!isWanted(name)) continue;
      const first = entry.kind === 'same' ? firstPathOf(entry) : entry.path;
      const hardLinkTo = firstInside.get(first);
      if (isWanted(displayPath(part.name, first))) yield* exactEntry(part.name, file);
      else if (hardLinkTo !== undefined) yield { ...treeEntry(part.name, entry), hardLinkTo };
      else {
        firstInside.set(first, name);
        const rows = rowsOf(chunks, part, (found) => found === first);
        yield* exactEntry(part.name, { entry: { ...(rows[0] as Entry), path: entry.path }, rows });
      }
    }
  }
}

function* exactEntry(part: string, { entry, rows }: FileRows): Generator<TreeEntry | Piece, void, undefined> {
  if (entry.kind === 'whiteout') return;
  if (entry.kind === 'same')
    return yield { ...treeEntry(part, entry), hardLinkTo: displayPath(part, firstPathOf(entry)) };
  const xattrs: Xattr[] = [];
  for (let i = 0; i + 1 < entry.xattrs.length; i += 2)
    xattrs.push({ name: textOf(entry.xattrs[i] as Uint8Array), value: Uint8Array.from(entry.xattrs[i + 1] ?? []) });
  const extents = extentsOf(rows, entry.size);
  const isSparse = entry.kind === 'file' && (extents[0]?.length ?? 0) < entry.size;
  yield { ...treeEntry(part, entry), xattrs, ...(isSparse && { extents }) };
  let next = 0;
  for (const [offset, piece] of placedPieces(rows)) {
    if (piece.chunk !== undefined) {
      yield piece;
      continue;
    }
    // Of a hole, only what lies within an extent.
    for (let position = offset; position < offset + piece.length; ) {
      const extent = extents[next];
      if (extent === undefined) break;
      const end = Math.min(offset + piece.length, extent.offset + extent.length);
      const length = end - Math.max(position, extent.offset);
      if (length > 0) yield { ...piece, length };
      position = Math.max(position, end);
      if (end === extent.offset + extent.length) next++;
    }
  }
}

function* placedPieces(rows: readonly Entry[]): Generator<readonly [offset: number, piece: Piece], void, undefined> {
  let offset = 0;
  for (const row of rows)
    for (const piece of piecesOf(row)) {
      yield [offset, piece];
      offset += piece.length;
    }
}

/** The ranges that hold data, widened to whole sectors. */
function extentsOf(rows: readonly Entry[], sizeBytes: number): Extent[] {
  const extents: { offset: number; length: number }[] = [];
  for (const [offset, { chunk, length }] of placedPieces(rows)) {
    if (chunk === undefined) continue;
    const start = offset - (offset % SECTOR_BYTES);
    const end = Math.min(sizeBytes, Math.ceil((offset + length) / SECTOR_BYTES) * SECTOR_BYTES);
    const last = extents.at(-1);
    if (last && (start <= last.offset + last.length || extents.length === MAX_EXTENTS)) last.length = end - last.offset;
    else extents.push({ offset: start, length: end - start });
  }
  return extents;
}

export const treeEntry = (part: string, entry: Entry): TreeEntry => ({
  ...treeFile(part, entry),
  uid: entry.uid,
  gid: entry.gid,
  target: entry.kind === 'link' ? printable(targetOf(entry)) : '',
});

/** The row of a path and its `more` rows. */
function rowsOf(chunks: ChunkLoader, part: Part, isWanted: (path: string) => boolean): Entry[] {
  const rows: Entry[] = [];
  for (const leaf of entriesOf(chunks, part))
    for (const entry of leaf) {
      if (rows.length > 0 ? entry.kind === 'more' : isWanted(entry.path)) rows.push(entry);
      else if (rows.length > 0) return rows;
    }
  return rows;
}
