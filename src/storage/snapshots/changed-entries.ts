import type { ChunkId } from '#model/backups.ts';
import { isBelow } from '#model/data-paths.ts';
import type { ChunkLoader } from '#ports/chunks.ts';
import { compareNames, type FileRows } from './comparing.ts';
import { PACKED_BYTES } from './contents.ts';
import { type Entry, entriesOfLeaf, leavesOf, type Piece, piecesOf } from './index-reader.ts';
import { areEqual } from './reusing.ts';
import { broken, type Part } from './snapshot-format.ts';

// Finds the entries in which two snapshots of a part differ, metadata included. A leaf that both have is read only if a changed
// file's pieces continue in it.

export interface ChangedEntry {
  readonly path: string;
  /** Undefined if the entry was added. */
  readonly was: Entry | undefined;
  /** Undefined if it was removed. */
  readonly is: Entry | undefined;
  /** Whether the directory or file keeps its inode. Every other entry is removed and created again. */
  readonly isKept: boolean;
}

export type PlacedPiece = Piece & { readonly offset: number };

/** Limit on the changes that are kept in memory between two passes, at about 1 KB each. */
const MAX_CACHED_CHANGES = 100_000;
const CACHED_LEAVES = 16;

/** Iterates in tree order, any number of times. An undefined part has no entries. */
export class PartDifference {
  readonly older: PartIndex;
  readonly newer: PartIndex;
  #cached: readonly ChangedEntry[] | undefined;

  constructor(chunks: ChunkLoader, older: Part | undefined, newer: Part | undefined) {
    this.older = new PartIndex(chunks, older);
    this.newer = new PartIndex(chunks, newer);
  }

  *[Symbol.iterator](): Generator<ChangedEntry, void, undefined> {
    if (this.#cached !== undefined) return yield* this.#cached;
    let all: ChangedEntry[] | undefined = [];
    const [before, after] = [this.older.entriesOutside(this.newer), this.newer.entriesOutside(this.older)];
    let [a, b] = [before.next().value, after.next().value];
    while (a !== undefined || b !== undefined) {
      const order = a === undefined ? 1 : b === undefined ? -1 : compareNames(a.path, b.path);
      const [was, is] = [order <= 0 ? a : undefined, order >= 0 ? b : undefined];
      if (was === undefined || is === undefined || !isSame(was, is)) {
        const change = { path: ((was ?? is) as Entry).path, was, is, isKept: this.#isKept(was, is) };
        if (all !== undefined && all.push(change) > MAX_CACHED_CHANGES) all = undefined;
        yield change;
      }
      if (order <= 0) a = before.next().value;
      if (order >= 0) b = after.next().value;
    }
    this.#cached = all;
  }

  #isKept(was: Entry | undefined, is: Entry | undefined): boolean {
    if (was?.kind !== 'file' || is?.kind !== 'file') return was?.kind === 'directory' && is?.kind === 'directory';
    if (hasSameContent(was, is) || mayHaveUnchangedLinks(was, is)) return true;
    for (const [{ chunk }, isShared] of this.#compared(was, is)) if (isShared && chunk !== undefined) return true;
    return false;
  }

  /** The data that the entry lacks, and the holes that must be punched into it. */
  *piecesToWrite({ was, is, isKept }: ChangedEntry): Generator<PlacedPiece, void, undefined> {
    const old = isKept ? was : undefined;
    if (is?.kind !== 'file' || (old !== undefined && hasSameContent(old, is))) return;
    for (const [piece, isShared] of this.#compared(old, is))
      if (!isShared && (piece.chunk !== undefined || piece.offset < (old?.size ?? 0))) yield piece;
  }

  /** Each piece of `is`, and whether `was` has it at the same offset. */
  *#compared(was: Entry | undefined, is: Entry): Generator<readonly [PlacedPiece, boolean], void, undefined> {
    const before = this.older.piecesOf(was);
    let old = before.next().value;
    for (const piece of this.newer.piecesOf(is)) {
      while (old !== undefined && old.offset < piece.offset) old = before.next().value;
      yield [piece, (['offset', 'chunk', 'from', 'length'] as const).every((key) => old?.[key] === piece[key])];
    }
  }
}

/** Reads single entries of a part without reading its whole index. */
class PartIndex {
  readonly #chunks: ChunkLoader;
  readonly #leaves: readonly ChunkId[];
  readonly #loaded = new Map<number, readonly Entry[]>();
  /** By leaf, so that a search loads few leaves. */
  readonly #firstPaths = new Map<number, string>();

  constructor(chunks: ChunkLoader, part: Part | undefined) {
    this.#chunks = chunks;
    this.#leaves = part === undefined ? [] : [...leavesOf(chunks, part)];
  }

  #leaf(at: number): readonly Entry[] {
    const entries = this.#loaded.get(at) ?? entriesOfLeaf(this.#chunks, this.#leaves[at] as ChunkId);
    this.#loaded.delete(at);
    this.#loaded.set(at, entries);
    if (this.#loaded.size > CACHED_LEAVES) this.#loaded.delete(this.#loaded.keys().next().value as number);
    this.#firstPaths.set(at, entries[0]?.path ?? '');
    return entries;
  }

  /** The entries that begin in a leaf that `other` lacks. Throws unless their paths ascend. */
  *entriesOutside(other: PartIndex): Generator<Entry, undefined, undefined> {
    const shared = new Set(other.#leaves);
    let last: string | undefined;
    for (const [at, id] of this.#leaves.entries())
      for (const entry of shared.has(id) ? [] : this.#leaf(at)) {
        if (entry.kind === 'more') continue;
        if (last !== undefined && compareNames(last, entry.path) >= 0) throw broken(id, 'names that are not in order');
        if (entry.path === '' && entry.kind !== 'directory') throw broken(id, 'a root that is no directory');
        last = entry.path;
        yield entry;
      }
    return undefined;
  }

  /** The entry's row, or one of its `more` rows. Searches the cached leaves, and then all by bisection. */
  rowAt(path: string): Entry | undefined {
    for (const rows of this.#loaded.values())
      if (compareNames(rows[0]?.path ?? '', path) <= 0 && compareNames(path, rows.at(-1)?.path ?? '') <= 0)
        return rows.find((entry) => entry.path === path);
    const at = this.#lastLeaf((first) => compareNames(first, path) <= 0);
    return this.#leaves.length === 0 ? undefined : this.#leaf(at).find((entry) => entry.path === path);
  }

  /** The last leaf whose first path is early enough, or else the first leaf. */
  #lastLeaf(isEarly: (first: string) => boolean): number {
    let [low, high] = [0, this.#leaves.length - 1];
    while (low < high) {
      const middle = Math.ceil((low + high) / 2);
      if (isEarly(this.#firstPaths.get(middle) ?? this.#leaf(middle)[0]?.path ?? '')) low = middle;
      else high = middle - 1;
    }
    return low;
  }

  /** The entries at and below a path. */
  *entriesAt(top: string): Generator<Entry, void, undefined> {
    for (let at = this.#lastLeaf((first) => compareNames(first, top) < 0); at < this.#leaves.length; at++)
      for (const entry of this.#leaf(at)) {
        if (compareNames(entry.path, top) < 0) continue;
        if (top !== '' && !isBelow(entry.path, top)) return;
        if (entry.kind !== 'more') yield entry;
      }
  }

  withRows(entry: Entry): FileRows {
    return { entry, rows: entry.size <= PACKED_BYTES ? [entry] : [...this.#rowsOf(entry)] };
  }

  /** Includes those of the file's `more` rows. Throws unless they add up to its size. */
  *piecesOf(file: Entry | undefined): Generator<PlacedPiece, undefined, undefined> {
    if (file?.kind !== 'file') return undefined;
    let offset = 0;
    for (const row of this.#rowsOf(file)) {
      for (const { chunk, from, length } of piecesOf(row)) {
        yield { chunk, from, length, offset };
        offset += length;
      }
      if (offset >= file.size) break;
    }
    if (offset !== file.size) throw broken(file.leaf.id, 'pieces that do not add up to their file');
    return undefined;
  }

  *#rowsOf(file: Entry): Generator<Entry, void, undefined> {
    yield file;
    for (let at = this.#leaves.indexOf(file.leaf.id); at < this.#leaves.length; at++)
      for (const row of this.#leaf(at)) {
        if (compareNames(row.path, file.path) > 0) return;
        if (row.kind === 'more' && row.path === file.path) yield row;
      }
  }
}

export const hasSameContent = (a: Entry, b: Entry): boolean =>
  a.kind === b.kind && a.size === b.size && Buffer.compare(a.digestOrTarget, b.digestOrTarget) === 0;

const hasSameStat = (a: Entry, b: Entry): boolean =>
  (['size', 'mode', 'uid', 'gid', 'mtime', 'mtimeNs'] as const).every((key) => a[key] === b[key]);

/**
 * Whether a changed file can have hard links that are outside the difference. A link's row repeats all but the file's attributes
 * and pieces. Its digest proves nothing for a large file, which may have been cut differently under each name.
 */
export const mayHaveUnchangedLinks = (was: Entry, is: Entry): boolean =>
  hasSameStat(was, is) && (is.size > PACKED_BYTES || hasSameContent(was, is));

const isSame = (a: Entry, b: Entry): boolean =>
  hasSameContent(a, b) && hasSameStat(a, b) && areEqual(a.xattrs, b.xattrs);
