import type { ChunkId } from '../../model/backups.ts';
import { chunkIdOf } from '../../model/chunk-id.ts';
import { TaskOrgError } from '../../model/errors.ts';
import type { ChunkLoader } from '../../ports/chunks.ts';
import { free } from '../chunks/free.ts';
import {
  broken,
  decodeIndex,
  idsOf,
  type Leaf,
  type Root,
  ROW_KINDS,
  type Row,
  type RowKind,
} from './snapshot-format.ts';
import { NAME_BYTES, PATH_BYTES } from './system-calls.ts';
import { MAX_FILES } from './tree.ts';

// Reads the index of a snapshot. What it yields is sound by itself: names that stay inside, each once, below a directory that came
// before; pieces that make up the file's size.

/** Index chunks of one snapshot: a few that name each other again and again could stand for a tree without end. */
const MAX_INDEX_CHUNKS = 1_000_000;

export interface Entry {
  readonly kind: RowKind;
  /** Byte string; empty for the part itself. */
  readonly path: string;
  /** Directory that holds it, and its name there. */
  readonly directory: string;
  readonly name: string;
  readonly row: Row;
  readonly leaf: Leaf;
  readonly leafId: ChunkId;
}

export const readRoot = (chunks: ChunkLoader, id: ChunkId): Root => decodeIndex('root', chunks.load(id), id);

/** Index chunks of a part, level by level, as ids; `visit` sees the leaves in order. */
export function* leavesOf(chunks: ChunkLoader, part: Root['parts'][number]): Generator<ChunkId, void, undefined> {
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

/** Entries of a part in the order of the tree, leaf by leaf. */
export function* entriesOf(
  chunks: ChunkLoader,
  part: Root['parts'][number],
): Generator<readonly Entry[], void, undefined> {
  const order = new Order();
  let rows = 0;
  for (const id of leavesOf(chunks, part)) {
    const leaf = decodeIndex('leaf', chunks.load(id), id);
    rows += leaf.rows.length;
    if (rows > 2 * MAX_FILES) throw broken(id, `more than ${MAX_FILES} files`);
    yield leaf.rows.map((row) => order.check(row, leaf, id));
  }
  order.end();
}

/** Rows, pieces and chunks, of all parts of a thread's last restore: some 10 MB. */
const KEPT_ITEMS = 65_536;
const itemsIn = (entries: readonly Entry[]): number =>
  entries.reduce((sum, { row }) => sum + 1 + row[8].length / 3, entries[0]?.leaf.chunks.length ?? 0);

/** What a thread has decoded, by what is below a part. */
interface Kept {
  readonly parts: Map<string, readonly (readonly Entry[])[]>;
  items: number;
}
const keptBy = new WeakMap<ChunkLoader, Kept>();

/** The same for a restore, which goes over its index several times: to decode it takes a tenth of all its processor time. */
export function* keptEntriesOf(
  chunks: ChunkLoader,
  part: Root['parts'][number],
): Generator<readonly Entry[], void, undefined> {
  const key = `${part.level} ${Buffer.concat(part.below).toString('latin1')}`;
  const kept = keptBy.get(chunks)?.parts.get(key);
  if (kept !== undefined) return yield* kept;
  const leaves: (readonly Entry[])[] = [];
  let items = 0;
  for (const entries of entriesOf(chunks, part)) {
    items += itemsIn(entries);
    if (items <= KEPT_ITEMS) leaves.push(entries);
    else leaves.length = 0;
    yield entries;
  }
  if (items > KEPT_ITEMS) return;
  const before = keptBy.get(chunks);
  const into = before !== undefined && before.items + items <= KEPT_ITEMS ? before : { parts: new Map(), items: 0 };
  into.parts.set(key, leaves);
  into.items += items;
  keptBy.set(chunks, into);
}

const textOf = (bytes: Uint8Array): string =>
  Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).toString('latin1');

const staysInside = (path: string): boolean =>
  !path.includes('\0') && path.split('/').every((name) => name !== '' && name !== '.' && name !== '..');

/** Follows the order of a tree: a directory, then what is in it, names rising. So no name comes twice, and none outside. */
class Order {
  readonly #open: { readonly path: string; last: string }[] = [];
  #owed = 0;
  #id: ChunkId | undefined;
  #last: Entry | undefined;

  check(row: Row, leaf: Leaf, id: ChunkId): Entry {
    this.#id = id;
    const path = textOf(row[0]);
    const kind = ROW_KINDS[row[1]] as RowKind;
    const slash = path.lastIndexOf('/');
    const directory = path.slice(0, Math.max(slash, 0));
    const entry = { kind, path, directory, name: path.slice(slash + 1), row, leaf, leafId: id };
    if (kind === 'more') {
      if (this.#last?.path !== path || this.#owed === 0) throw broken(id, 'pieces that belong to no file');
    } else {
      this.end();
      this.#place(entry, id);
      this.#owed = kind === 'file' ? row[7] : 0;
    }
    this.#owed -= this.#pieces(row, leaf, id);
    if (this.#owed < 0 || (kind !== 'file' && kind !== 'more' && row[8].length > 0))
      throw broken(id, 'pieces are longer than their file');
    this.#last = entry;
    return entry;
  }

  end(): void {
    if (this.#owed !== 0) throw broken(this.#id as ChunkId, 'pieces are shorter than their file');
  }

  #place({ path, directory, name, kind, row }: Entry, id: ChunkId): void {
    if (path === '') {
      if (this.#open.length > 0 || kind !== 'directory') throw broken(id, 'a second root');
      this.#open.push({ path, last: '' });
      return;
    }
    if (!staysInside(path)) throw broken(id, 'a name that no file can have');
    if (name.length > NAME_BYTES || path.length > PATH_BYTES) throw broken(id, 'a name that is too long');
    while (this.#open.length > 0 && this.#open.at(-1)?.path !== directory) this.#open.pop();
    const parent = this.#open.at(-1);
    if (parent === undefined) throw broken(id, 'a file outside every directory');
    if (name <= parent.last) throw broken(id, 'names that are not in order');
    parent.last = name;
    if (kind === 'same' && !staysInside(textOf(row[10][0] ?? new Uint8Array(0))))
      throw broken(id, 'a further name of a file outside');
    if (kind === 'directory') this.#open.push({ path, last: '' });
  }

  #pieces(row: Row, leaf: Leaf, id: ChunkId): number {
    let sum = 0;
    const pieces = row[8];
    if (pieces.length % 3 !== 0) throw broken(id, 'half a piece');
    for (let i = 0; i < pieces.length; i += 3) {
      if ((pieces[i] as number) > leaf.chunks.length) throw broken(id, 'a piece of no chunk');
      sum += pieces[i + 2] as number;
    }
    return sum;
  }
}

/** Larger files are written by all workers together, and only where they differ from what is there. */
const LARGE_BYTES = 4 * 1024 * 1024;

/** Or with further rows. */
export function isLarge(entry: Entry): boolean {
  if (entry.row[7] > LARGE_BYTES) return true;
  const pieces = entry.row[8];
  let length = 0;
  for (let i = 2; i < pieces.length; i += 3) length += pieces[i] as number;
  return length !== entry.row[7];
}

/** Bytes that are no holes. */
export function heldBytes({ row }: Entry): number {
  const pieces = row[8];
  let held = 0;
  for (let i = 0; i + 2 < pieces.length; i += 3) if (pieces[i] !== 0) held += pieces[i + 2] as number;
  return held;
}

/** Without a chunk: a hole. */
export interface Piece {
  readonly chunk: ChunkId | undefined;
  readonly from: number;
  readonly length: number;
}

export function* piecesOf({ row, leaf }: Entry): Generator<Piece, void, undefined> {
  const pieces = row[8];
  for (let i = 0; i < pieces.length; i += 3) {
    const digest = leaf.chunks[(pieces[i] as number) - 1];
    yield {
      chunk: digest === undefined ? undefined : idOf(digest),
      from: pieces[i + 1] as number,
      length: pieces[i + 2] as number,
    };
  }
}

/** Text of a digest is asked for again for each small file of a pack. */
const texts = new WeakMap<Uint8Array, ChunkId>();
function idOf(digest: Uint8Array): ChunkId {
  let id = texts.get(digest);
  if (id === undefined) {
    id = chunkIdOf(digest);
    texts.set(digest, id);
  }
  return id;
}

/** Chunks in clear, the last few kept: neighbours share them. */
export class LoadedChunks {
  readonly #chunks: ChunkLoader;
  readonly #kept = new Map<ChunkId, Uint8Array>();
  static readonly KEPT = 16;
  constructor(chunks: ChunkLoader) {
    this.#chunks = chunks;
  }
  /** Good until some others were asked for. Throws `internal` when the piece is not within the chunk. */
  piece(id: ChunkId, from: number, length: number): Uint8Array {
    const bytes = this.#kept.get(id) ?? this.#chunks.load(id);
    // The last one now.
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
