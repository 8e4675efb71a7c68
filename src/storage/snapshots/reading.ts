import type { ChunkId } from '#model/backups.ts';
import { isBelow } from '#model/data-paths.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { ChunkLoader } from '#ports/chunks.ts';
import type { TreeEntry, TreeFile, WalkedPath } from '#ports/data-trees.ts';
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
import { broken, decodeIndex, idsOf, type Part, type Root } from './snapshot-format.ts';
import { printable } from '#model/file-names.ts';

// Queries that read a snapshot without restoring it. They are generators, so the worker produces each batch on demand.

const IDS_PER_BATCH = 1024;
const ZEROS_BYTES = 1024 * 1024;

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

/** The index chunks of one level: the children of the inner nodes `above`, and the top chunks of parts that start at this level. */
const indexAt = (chunks: ChunkLoader, root: Root, level: number, above: readonly ChunkId[]): ChunkId[] => [
  ...above.flatMap((id) => idsOf(decodeIndex('branch', chunks.load(id), id).below)),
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

export const displayPath = (part: string, path: string): string => (path === '' ? part : `${part}/${printable(path)}`);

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
  wanted: WalkedPath,
): Generator<TreeEntry | Uint8Array, void, undefined> {
  const loaded = new LoadedChunks(chunks);
  const [path, listed] = typeof wanted === 'string' ? [wanted, undefined] : ['', new Set(wanted)];
  const isWanted = (name: string): boolean => path === '' || isBelow(name, path);
  for (const part of readRoot(chunks, id).parts) {
    if (!isWanted(part.name) && !isBelow(path, part.name)) continue;
    for (const leaf of entriesOf(chunks, part))
      for (const entry of leaf) {
        const name = displayPath(part.name, entry.path);
        // The output becomes archives for users, which cannot represent a deleted file of the image.
        if (entry.kind === 'whiteout' || !(listed?.has(name) ?? isWanted(name))) continue;
        if (entry.kind !== 'more') yield treeEntry(part.name, entry);
        const first = entry.kind === 'same' ? firstPathOf(entry) : undefined;
        for (const row of first === undefined ? [entry] : rowsOf(chunks, part, (found) => found === first))
          for (const piece of piecesOf(row)) yield* bytesOf(piece, loaded);
      }
  }
}

/** Validates the index, and loads every piece of every file. */
export function readAll(chunks: ChunkLoader, id: ChunkId, guard: () => void): void {
  const loaded = new LoadedChunks(chunks);
  for (const part of readRoot(chunks, id).parts) {
    /** The paths that hard links refer to, each with the leaf of such a link. */
    const linked = new Map<string, ChunkId>();
    for (const leaf of entriesOf(chunks, part))
      for (const entry of leaf) {
        guard();
        if (entry.kind === 'same') linked.set(firstPathOf(entry), entry.leaf.id);
        for (const { chunk, from, length } of piecesOf(entry)) {
          guard();
          if (chunk !== undefined) loaded.piece(chunk, from, length);
        }
      }
    if (linked.size === 0) continue;
    for (const leaf of entriesOf(chunks, part)) {
      guard();
      for (const { kind, path } of leaf) if (kind === 'file') linked.delete(path);
    }
    const [dangling] = linked.values();
    if (dangling !== undefined) throw broken(dangling, 'a hard link to no file');
  }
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
