import type { ChunkId } from '#model/backups.ts';
import { chunkIdOf } from '#model/chunk-id.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { ChunkLoader } from '#ports/chunks.ts';
import { free } from '../chunks/free.ts';
import {
  broken,
  decodeIndex,
  idsOf,
  PIECE,
  PIECE_SLOTS,
  type Part,
  type Root,
  ROW_KINDS,
  type Row,
  type RowKind,
} from './snapshot-format.ts';
import { NAME_BYTES, PATH_BYTES, textOf } from './system-calls.ts';
import { MAX_FILES } from './tree.ts';

// Reads and validates a snapshot's index. Every path stays inside its part, occurs once and follows its directory, and a file's
// pieces add up to its size.

/** Without a limit, a few inner nodes that list the same children many times could describe a practically endless tree. */
export const MAX_INDEX_CHUNKS = 1_000_000;

export interface Entry {
  readonly kind: RowKind;
  /** Byte string; empty for the part itself. */
  readonly path: string;
  readonly directory: string;
  readonly name: string;
  readonly mode: number;
  readonly uid: number;
  readonly gid: number;
  readonly mtime: number;
  readonly mtimeNs: number;
  readonly size: number;
  /** As stored; `piecesOf` decodes them. */
  readonly packedPieces: readonly number[];
  readonly digestOrTarget: Uint8Array;
  /** Name, value, name, value. A hard link has none and keeps its `firstPathOf` here. */
  readonly xattrs: readonly Uint8Array[];
  readonly leaf: LeafInfo;
}

interface LeafInfo {
  readonly id: ChunkId;
  readonly chunks: readonly Uint8Array[];
  readonly rowCount: number;
}

function entryOf(row: Row, leaf: LeafInfo): Entry {
  const [pathBytes, kindIndex, mode, uid, gid, mtime, mtimeNs, size, packedPieces, digestOrTarget, xattrs] = row;
  const kind = ROW_KINDS[kindIndex] as RowKind;
  const path = textOf(pathBytes);
  const [directory, name] = splitPath(path);
  return {
    kind,
    path,
    directory,
    name,
    mode,
    uid,
    gid,
    mtime,
    mtimeNs,
    size,
    packedPieces,
    digestOrTarget,
    xattrs,
    leaf,
  };
}

export function splitPath(path: string): [directory: string, name: string] {
  const slash = path.lastIndexOf('/');
  return [path.slice(0, Math.max(slash, 0)), path.slice(slash + 1)];
}

export const targetOf = (link: Entry): string => textOf(link.digestOrTarget);
/** The path under which a hard link's file first appears in the snapshot. */
export const firstPathOf = (hardLink: Entry): string => textOf(hardLink.xattrs[0] ?? new Uint8Array(0));

export const readRoot = (chunks: ChunkLoader, id: ChunkId): Root => decodeIndex('root', chunks.load(id), id);
export const partNamed = (parts: readonly Part[], name: string): Part | undefined => parts.find((p) => p.name === name);

/** The ids of a part's leaves, in order. */
export function* leavesOf(chunks: ChunkLoader, part: Part): Generator<ChunkId, void, undefined> {
  let seen = 0;
  const waiting = [{ ids: idsOf(part.below), next: 0, level: part.level }];
  for (let top = waiting.at(-1); top !== undefined; top = waiting.at(-1)) {
    const id = top.ids[top.next++];
    if (id === undefined) {
      waiting.pop();
      continue;
    }
    if (++seen > MAX_INDEX_CHUNKS) throw broken(id, `more than ${MAX_INDEX_CHUNKS} index chunks`);
    if (top.level === 0) yield id;
    else waiting.push({ ids: idsOf(decodeIndex('branch', chunks.load(id), id).below), next: 0, level: top.level - 1 });
  }
}

/** A part's entries in tree order, one leaf at a time. */
export function* entriesOf(chunks: ChunkLoader, part: Part): Generator<readonly Entry[], void, undefined> {
  const order = new OrderCheck();
  let rows = 0;
  for (const id of leavesOf(chunks, part)) {
    const leaf = decodeIndex('leaf', chunks.load(id), id);
    rows += leaf.rows.length;
    if (rows > 2 * MAX_FILES) throw broken(id, `more than ${MAX_FILES} files`);
    const info = { id, chunks: leaf.chunks, rowCount: leaf.rows.length };
    yield leaf.rows.map((row) => order.check(entryOf(row, info)));
  }
  order.end();
}

/** Each entry is validated by itself, but not its order or its parent. */
export function entriesOfLeaf(chunks: ChunkLoader, id: ChunkId): readonly Entry[] {
  const leaf = decodeIndex('leaf', chunks.load(id), id);
  const info = { id, chunks: leaf.chunks, rowCount: leaf.rows.length };
  return leaf.rows.map((row) => {
    const entry = entryOf(row, info);
    if (entry.path !== '') checkPath(entry);
    checkPieces(entry);
    return entry;
  });
}

/** Limit on the rows, pieces and chunks that a thread caches from its last restore: about 10 MB. */
const MAX_CACHED_ITEMS = 65_536;
const itemsIn = (entries: readonly Entry[]): number =>
  entries.reduce(
    (sum, entry) => sum + 1 + entry.packedPieces.length / PIECE_SLOTS,
    entries[0]?.leaf.chunks.length ?? 0,
  );

/** A thread's decoded entries, keyed by the part's top index chunks. */
interface Decoded {
  readonly parts: Map<string, readonly (readonly Entry[])[]>;
  items: number;
}
const decodedBy = new WeakMap<ChunkLoader, Decoded>();

/** `entriesOf` with a cache. A restore reads its index several times, and decoding takes a tenth of its CPU time. */
export function* cachedEntriesOf(chunks: ChunkLoader, part: Part): Generator<readonly Entry[], void, undefined> {
  const key = `${part.level} ${Buffer.concat(part.below).toString('latin1')}`;
  const kept = decodedBy.get(chunks)?.parts.get(key);
  if (kept !== undefined) return yield* kept;
  const leaves: (readonly Entry[])[] = [];
  let items = 0;
  for (const entries of entriesOf(chunks, part)) {
    items += itemsIn(entries);
    if (items <= MAX_CACHED_ITEMS) leaves.push(entries);
    else leaves.length = 0;
    yield entries;
  }
  if (items > MAX_CACHED_ITEMS) return;
  const before = decodedBy.get(chunks);
  const into =
    before !== undefined && before.items + items <= MAX_CACHED_ITEMS ? before : { parts: new Map(), items: 0 };
  into.parts.set(key, leaves);
  into.items += items;
  decodedBy.set(chunks, into);
}

const staysInside = (path: string): boolean =>
  !path.includes('\0') && path.split('/').every((name) => name !== '' && name !== '.' && name !== '..');

/** Checks tree order: a directory, then its contents by ascending name. This rules out duplicates and entries without a parent. */
class OrderCheck {
  readonly #open: { readonly path: string; last: string }[] = [];
  #missingBytes = 0;
  #id: ChunkId | undefined;
  #last: Entry | undefined;

  check(entry: Entry): Entry {
    const { kind, path } = entry;
    const { id } = entry.leaf;
    this.#id = id;
    if (kind === 'more') {
      if (this.#last?.path !== path || this.#missingBytes === 0) throw broken(id, 'pieces that belong to no file');
    } else {
      this.end();
      this.#place(entry, id);
      this.#missingBytes = kind === 'file' ? entry.size : 0;
    }
    this.#missingBytes -= checkPieces(entry);
    if (this.#missingBytes < 0 || (kind !== 'file' && kind !== 'more' && entry.packedPieces.length > 0))
      throw broken(id, 'pieces are longer than their file');
    this.#last = entry;
    return entry;
  }

  end(): void {
    if (this.#missingBytes !== 0) throw broken(this.#id as ChunkId, 'pieces are shorter than their file');
  }

  #place(entry: Entry, id: ChunkId): void {
    const { path, directory, name, kind } = entry;
    if (path === '') {
      if (this.#open.length > 0 || kind !== 'directory') throw broken(id, 'a second root');
      this.#open.push({ path, last: '' });
      return;
    }
    checkPath(entry);
    while (this.#open.length > 0 && this.#open.at(-1)?.path !== directory) this.#open.pop();
    const parent = this.#open.at(-1);
    if (parent === undefined) throw broken(id, 'an entry without a parent directory');
    if (name <= parent.last) throw broken(id, 'names that are not in order');
    parent.last = name;
    if (kind === 'directory') this.#open.push({ path, last: '' });
  }
}

function checkPath(entry: Entry): void {
  const { kind, path, name, leaf } = entry;
  if (kind === 'same' && !staysInside(firstPathOf(entry)))
    throw broken(leaf.id, 'a hard link to a path outside the part');
  if (!staysInside(path)) throw broken(leaf.id, 'an invalid path');
  if (name.length > NAME_BYTES || path.length > PATH_BYTES) throw broken(leaf.id, 'a name that is too long');
}

/** Returns their total length. */
function checkPieces({ packedPieces: pieces, leaf }: Entry): number {
  let sum = 0;
  if (pieces.length % PIECE_SLOTS !== 0) throw broken(leaf.id, 'an incomplete piece');
  for (let i = 0; i < pieces.length; i += PIECE_SLOTS) {
    if ((pieces[i + PIECE.chunk] as number) > leaf.chunks.length)
      throw broken(leaf.id, 'a piece that refers to an unlisted chunk');
    sum += pieces[i + PIECE.length] as number;
  }
  return sum;
}

/** Larger files are written by all workers together, and only where they differ from a reused file. */
const LARGE_BYTES = 4 * 1024 * 1024;

/** Also true for a file that continues in `more` rows. */
export function isLarge({ size, packedPieces: pieces }: Entry): boolean {
  if (size > LARGE_BYTES) return true;
  let length = 0;
  for (let i = PIECE.length; i < pieces.length; i += PIECE_SLOTS) length += pieces[i] as number;
  return length !== size;
}

/** The row's bytes without holes. */
export function dataBytes({ packedPieces: pieces }: Entry): number {
  let bytes = 0;
  for (let i = 0; i + PIECE.length < pieces.length; i += PIECE_SLOTS)
    if (pieces[i + PIECE.chunk] !== 0) bytes += pieces[i + PIECE.length] as number;
  return bytes;
}

/** A piece without a chunk is a hole. */
export interface Piece {
  readonly chunk: ChunkId | undefined;
  readonly from: number;
  readonly length: number;
}

export function* piecesOf({ packedPieces: pieces, leaf }: Entry): Generator<Piece, void, undefined> {
  for (let i = 0; i < pieces.length; i += PIECE_SLOTS) {
    const digest = leaf.chunks[(pieces[i + PIECE.chunk] as number) - 1];
    yield {
      chunk: digest === undefined ? undefined : idOf(digest),
      from: pieces[i + PIECE.from] as number,
      length: pieces[i + PIECE.length] as number,
    };
  }
}

/** Cached, because every small file of a pack needs the same id. */
const texts = new WeakMap<Uint8Array, ChunkId>();
function idOf(digest: Uint8Array): ChunkId {
  let id = texts.get(digest);
  if (id === undefined) {
    id = chunkIdOf(digest);
    texts.set(digest, id);
  }
  return id;
}

/** An LRU cache of decrypted chunks, because neighbouring files share them. */
export class LoadedChunks {
  readonly #chunks: ChunkLoader;
  readonly #kept = new Map<ChunkId, Uint8Array>();
  static readonly KEPT = 16;
  constructor(chunks: ChunkLoader) {
    this.#chunks = chunks;
  }
  /** The result is valid until its chunk is evicted. Throws `internal` if the piece extends beyond the chunk. */
  piece(id: ChunkId, from: number, length: number): Uint8Array {
    const bytes = this.#kept.get(id) ?? this.#chunks.load(id);
    // Moves it to the most recent position.
    this.#kept.delete(id);
    this.#kept.set(id, bytes);
    const [oldest] = this.#kept;
    if (this.#kept.size > LoadedChunks.KEPT && oldest !== undefined) {
      this.#kept.delete(oldest[0]);
      free(oldest[1]);
    }
    if (from + length > bytes.length)
      throw new TaskOrgError('internal', `a file of the snapshot goes beyond the end of chunk ${id}`, {
        hint: 'restore another backup of this data',
      });
    return bytes.subarray(from, from + length);
  }
}
