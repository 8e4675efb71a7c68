import { partitionPoint } from '#model/binary-search.ts';
import { TaskOrgError } from '#model/errors.ts';
import { setNewest } from '#model/set-newest.ts';
import { type Entry, firstPathOf, type Piece, piecesOf } from '../snapshots/index-reader.ts';
import { broken, MAX_ROWS } from '../snapshots/snapshot-format.ts';
import { childPath } from '../snapshots/tree-node.ts';
import { endOf, isInside, keyOf, type PartReader, type SnapshotReader } from './snapshot-reader.ts';

// A part of a snapshot as a file system sees it. A row's position in the index is its inode number and its offset in a directory,
// so neither needs a table. Positions count from 1, which is the top directory.

/** Only a search of the whole index finds a file's other names. With more leaves (130,000 small files), each name is a file of its own. */
const MAX_LEAVES_SEARCHED = 1024;
const FILES_REMEMBERED = 64;

export interface Row {
  readonly position: number;
  readonly entry: Entry;
}

/** For a hard link, the row is that of the file's first name. */
export interface Inode extends Row {
  readonly number: number;
  readonly links: number;
}

export interface PlacedPiece extends Piece {
  /** In the file. */
  readonly offset: number;
}

const positionOf = (leaf: number, index: number): number => leaf * MAX_ROWS + index + 1;

/** The number of names of each file that has several, by its first path. */
async function countLinks(reader: SnapshotReader, { leaves }: PartReader): Promise<Map<string, number>> {
  const counts = new Map<string, number>();
  for (const [i, id] of leaves.entries())
    if (await reader.hasHardLinks(leaves, i))
      for (const entry of (await reader.leaves([id])).flat())
        if (entry.kind === 'same') counts.set(firstPathOf(entry), (counts.get(firstPathOf(entry)) ?? 1) + 1);
  return counts;
}

export class Inodes {
  readonly #reader: SnapshotReader;
  readonly #part: PartReader;
  readonly #links: ReadonlyMap<string, number> | undefined;
  /** For a file with several rows, where those that were read so far begin. A row covers about 1 GB. */
  readonly #rowStarts = new Map<number, { readonly position: number; readonly offset: number }[]>();
  /** Most requests are for the same leaf as the last one. */
  #last: { readonly index: number; readonly entries: readonly Entry[] } | undefined;

  /** Throws not_found if the snapshot lacks the part. */
  static async open(reader: SnapshotReader, name: string, maxLeavesSearched = MAX_LEAVES_SEARCHED): Promise<Inodes> {
    const part = await reader.part(name);
    if (part.leaves.length === 0) throw new TaskOrgError('not_found', `the backup has no part ${name}`);
    const links = part.leaves.length <= maxLeavesSearched ? await countLinks(reader, part) : undefined;
    return new Inodes(reader, part, links);
  }

  private constructor(reader: SnapshotReader, part: PartReader, links: ReadonlyMap<string, number> | undefined) {
    this.#reader = reader;
    this.#part = part;
    this.#links = links;
  }

  async get(number: number): Promise<Inode> {
    const row = await this.#rowFrom(number);
    if (row?.position !== number) throw new RangeError(`the backup has no inode ${number}`);
    return await this.#inodeOf(row);
  }

  async lookUp(directory: Inode, name: string): Promise<Inode | undefined> {
    const row = await this.#find(childPath(directory.entry.path, name));
    return row && (await this.#inodeOf(row));
  }

  /** The top directory is its own parent. */
  async parentOf(directory: Inode): Promise<Inode> {
    return await this.#inodeOf((await this.#find(directory.entry.directory)) ?? directory);
  }

  /** A directory's entries after the position `after`. What lies below them is skipped by a search. */
  async *children(directory: Inode, after: number): AsyncGenerator<[Row, Inode], void, undefined> {
    const { path } = directory.entry;
    let row = await this.#rowFrom(Math.max(after, directory.position) + 1);
    while (row !== undefined && isInside(row.entry.path, path)) {
      const { entry, position } = row;
      if (entry.directory === path && entry.kind !== 'more') {
        if (entry.kind !== 'whiteout') yield [row, await this.#inodeOf(row)];
        row = await this.#rowFrom(position + 1);
        continue;
      }
      const [name = ''] = entry.path.slice(path === '' ? 0 : path.length + 1).split('/');
      row = await this.#seek(endOf(childPath(path, name)));
      if (row !== undefined && row.position <= position) throw broken(entry.leaf.id, 'names that are not in order');
    }
  }

  /** A file's pieces, from the one that contains the byte `from` to the end. */
  async *pieces(file: Inode, from: number): AsyncGenerator<PlacedPiece, void, undefined> {
    const { path, size, leaf } = file.entry;
    const first = { position: file.position, offset: 0 };
    const starts = this.#rowStarts.get(file.position) ?? [first];
    let index = partitionPoint(starts, (start) => start.offset <= from) - 1;
    let { position, offset } = starts[index] ?? first;
    while (offset < size) {
      const row = await this.#rowFrom(position);
      if (row?.entry.path !== path) throw broken(leaf.id, 'pieces are shorter than their file');
      for (const piece of piecesOf(row.entry)) {
        if (offset + piece.length > size) throw broken(leaf.id, 'pieces are longer than their file');
        if (offset + piece.length > from) yield { ...piece, offset };
        offset += piece.length;
      }
      position = row.position + 1;
      starts[++index] = { position, offset };
      if (offset < size) setNewest(this.#rowStarts, file.position, starts, FILES_REMEMBERED);
    }
  }

  async #inodeOf(row: Row): Promise<Inode> {
    const isLink = row.entry.kind === 'same';
    const first = isLink ? await this.#find(firstPathOf(row.entry)) : row;
    if (first === undefined || (isLink && first.entry.kind !== 'file'))
      throw broken(row.entry.leaf.id, 'a hard link to no file');
    const { position, entry } = first;
    return { position, entry, number: this.#links ? position : row.position, links: this.#links?.get(entry.path) ?? 1 };
  }

  async #find(path: string): Promise<Row | undefined> {
    const row = await this.#seek(keyOf(path));
    return row?.entry.path === path && row.entry.kind !== 'whiteout' ? row : undefined;
  }

  /** The first row whose key is not before `key`. */
  async #seek(key: string): Promise<Row | undefined> {
    const leaf = await this.#part.seek(key);
    const index = partitionPoint(await this.#leaf(leaf), ({ path }) => keyOf(path) < key);
    return await this.#rowFrom(positionOf(leaf, index));
  }

  /** The first row at or after a position. */
  async #rowFrom(position: number): Promise<Row | undefined> {
    let index = (position - 1) % MAX_ROWS;
    for (let leaf = Math.floor((position - 1) / MAX_ROWS); leaf < this.#part.leaves.length; leaf++, index = 0) {
      const entry = (await this.#leaf(leaf))[index];
      if (entry !== undefined) return { position: positionOf(leaf, index), entry };
    }
    return undefined;
  }

  async #leaf(index: number): Promise<readonly Entry[]> {
    if (this.#last?.index === index) return this.#last.entries;
    const [entries = []] = await this.#reader.leaves(this.#part.leaves.slice(index, index + 1));
    this.#last = { index, entries };
    return entries;
  }
}
