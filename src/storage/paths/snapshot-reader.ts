import { hash } from 'node:crypto';
import type { ChunkId } from '#model/backups.ts';
import { chunkDigest } from '#model/chunk-id.ts';
import { isBelow, partOf } from '#model/data-paths.ts';
import { TaskOrgError } from '#model/errors.ts';
import { bytesOfName } from '#model/file-names.ts';
import { setNewest } from '#model/set-newest.ts';
import { Sealing } from '../chunks/sealing.ts';
import type { FileRows } from '../snapshots/comparing.ts';
import { type Entry, entriesOfLeaf, firstPathOf, MAX_INDEX_CHUNKS } from '../snapshots/index-reader.ts';
import { broken, decodeIndex, hasHardLinks, idsOf, type Root } from '../snapshots/snapshot-format.ts';

// Random access to a snapshot whose chunks may be on other machines or off site. A part's rows are sorted, so a binary search
// over its leaves finds a path with a dozen reads. Paths are only ever looked up in the index, so no symbolic link is followed.

const CHUNKS_PER_FETCH = 8;
/** Of encoded index chunks. Decoded, they take about eight times as much. */
const CACHE_BYTES = 2 * 1024 * 1024;

/** Returns the stored forms of a few chunks, in their order. */
export type FetchChunks = (ids: readonly ChunkId[]) => Promise<readonly Uint8Array[]>;

/** Keys compare in tree order. The keys of a path and all below it are those from `keyOf` up to, but not including, `endOf`. */
export const keyOf = (path: string): string => path.replaceAll('/', '\0');
export const endOf = (path: string): string => (path === '' ? '\uffff' : `${keyOf(path)}\x01`);
export const isInside = (path: string, top: string): boolean => top === '' || isBelow(path, top);
/** From a printable `PART/path` to the bytes of the path below that part. */
export const pathIn = (part: string, path: string): string =>
  bytesOfName(path.slice(part.length + 1)).toString('latin1');

const isIntact = (id: ChunkId, stored: Uint8Array): boolean => hash('sha256', stored, 'buffer').equals(chunkDigest(id));

/** Least recently used first. Chunks are named by their content, so all snapshots share it. */
const cache = new Map<string, { readonly value: unknown; readonly bytes: number }>();
let cachedBytes = 0;

function remember(key: string, entry: { readonly value: unknown; readonly bytes: number }): void {
  if (!cache.delete(key)) cachedBytes += entry.bytes;
  for (const [oldest, { bytes }] of cache.set(key, entry)) {
    if (cachedBytes <= CACHE_BYTES) break;
    cache.delete(oldest);
    cachedBytes -= bytes;
  }
}

/** Whether a leaf has hard links. The limit covers about six million files, in 10 MB. */
const linksByLeaf = new Map<ChunkId, boolean>();
const LEAVES_REMEMBERED = 65_536;

export class SnapshotReader {
  readonly perFetch: number;
  readonly #id: ChunkId | undefined;
  readonly #fetch: FetchChunks;
  readonly #sealing: Sealing;

  /** Without an id, the snapshot is empty. */
  constructor(
    id: ChunkId | undefined,
    dataKeys: readonly Uint8Array[],
    fetch: FetchChunks,
    perFetch = CHUNKS_PER_FETCH,
  ) {
    this.perFetch = perFetch;
    this.#id = id;
    this.#fetch = fetch;
    this.#sealing = new Sealing(dataKeys);
  }

  /** Yields each chunk with its plain and its stored bytes. */
  async *chunks(ids: readonly ChunkId[]): AsyncGenerator<[id: ChunkId, plain: Uint8Array, stored: Uint8Array]> {
    for (let from = 0; from < ids.length; from += this.perFetch)
      for (const [id, stored] of await this.fetch(ids.slice(from, from + this.perFetch)))
        yield [id, this.open(stored), stored];
  }

  /** The verified stored forms of at most `perFetch` chunks. */
  async fetch(ids: readonly ChunkId[]): Promise<Map<ChunkId, Uint8Array>> {
    const all = ids.length === 0 ? [] : await this.#fetch(ids);
    const verified = new Map<ChunkId, Uint8Array>();
    for (const [i, id] of ids.entries()) {
      const stored = all[i];
      verified.set(id, stored !== undefined && isIntact(id, stored) ? stored : await this.#fetchAgain(id));
    }
    return verified;
  }

  /** A false report of damage would send the owner to an older backup. */
  async #fetchAgain(id: ChunkId): Promise<Uint8Array> {
    const [stored] = await this.#fetch([id]);
    if (stored === undefined)
      throw new TaskOrgError('internal', `chunk ${id} of the backup was not delivered`, { hint: 'try again' });
    if (isIntact(id, stored)) return stored;
    throw new TaskOrgError('internal', `chunk ${id} of the backup is damaged`, { hint: 'use another backup' });
  }

  open(stored: Uint8Array): Uint8Array {
    return this.#sealing.open(stored);
  }

  async root(): Promise<Root> {
    if (this.#id === undefined) return { parts: [], files: 0, sizeBytes: 0 };
    return (await this.#decoded('root', [this.#id], (bytes, id) => decodeIndex('root', bytes, id)))[0] as Root;
  }

  /** Whether the leaf at `index` has a hard link. The leaves after it are fetched with it, because the caller asks about them next. */
  async hasHardLinks(leaves: readonly ChunkId[], index: number): Promise<boolean> {
    const leaf = leaves[index] as ChunkId;
    if (!linksByLeaf.has(leaf))
      for await (const [id, plain] of this.chunks(leaves.slice(index, index + this.perFetch)))
        setNewest(linksByLeaf, id, hasHardLinks(plain), LEAVES_REMEMBERED);
    return linksByLeaf.get(leaf) ?? true;
  }

  leaves(ids: readonly ChunkId[]): Promise<(readonly Entry[])[]> {
    return this.#decoded('leaf', ids, (bytes, id) => entriesOfLeaf({ load: () => bytes }, id));
  }

  /** The part that a printable path is in. One that the snapshot lacks is empty. */
  async part(path: string): Promise<PartReader> {
    const name = partOf(path);
    const part = (await this.root()).parts.find((one) => one.name === name);
    let ids = idsOf(part?.below ?? []);
    for (let level = part?.level ?? 0; level > 0; level--) {
      const below = await this.#decoded('branch', ids, (bytes, id) => idsOf(decodeIndex('branch', bytes, id).below));
      if (below.reduce((sum, one) => sum + one.length, 0) > MAX_INDEX_CHUNKS)
        throw broken(ids[0] as ChunkId, 'too many leaves');
      ids = below.flat();
    }
    return new PartReader(this, name, ids);
  }

  async #decoded<T>(
    kind: string,
    ids: readonly ChunkId[],
    decode: (bytes: Uint8Array, id: ChunkId) => T,
  ): Promise<T[]> {
    const found = new Map(ids.map((id) => [id, cache.get(kind + id)]));
    for await (const [id, plain] of this.chunks([...found.keys()].filter((one) => !found.get(one))))
      found.set(id, { value: decode(plain, id), bytes: plain.length });
    for (const [id, entry] of found) if (entry) remember(kind + id, entry);
    return ids.map((id) => found.get(id)?.value as T);
  }
}

export class PartReader {
  readonly #snapshot: SnapshotReader;
  readonly name: string;
  readonly leaves: readonly ChunkId[];
  /** Saves a later search from decoding the leaves on its way again. */
  readonly #firstKeys = new Map<ChunkId, string>();

  constructor(snapshot: SnapshotReader, name: string, leaves: readonly ChunkId[]) {
    this.#snapshot = snapshot;
    this.name = name;
    this.leaves = leaves;
  }

  /** The entries with keys from `from` up to, but not including, `end`. Leaves in `skipped` are not read. */
  async *range(from: string, end: string, skipped?: ReadonlySet<ChunkId>): AsyncGenerator<FileRows, undefined> {
    const ids = skipped ? this.leaves.filter((id) => !skipped.has(id)) : this.leaves;
    let open: FileRows | undefined;
    // The read-ahead grows, because most ranges end in their first leaf.
    scan: for (
      let at = await this.seek(from, ids), ahead = 1;
      at < ids.length;
      ahead = Math.min(ahead + 1, CHUNKS_PER_FETCH)
    )
      for (const leaf of await this.#snapshot.leaves(ids.slice(at, (at += ahead))))
        for (const entry of leaf) {
          const key = keyOf(entry.path);
          if (key >= end) break scan;
          if (entry.kind === 'more' && open?.entry.path === entry.path) open.rows.push(entry);
          if (entry.kind === 'more' || key < from) continue;
          if (open) yield open;
          open = { entry, rows: [entry] };
        }
    if (open) yield open;
  }

  async get(path: string): Promise<FileRows | undefined> {
    const { value } = await this.range(keyOf(path), `${keyOf(path)}\0`).next();
    return value?.entry.path === path && value.entry.kind !== 'whiteout' ? value : undefined;
  }

  /** Turns a hard link into a file with its own rows. */
  async withContent(file: FileRows): Promise<FileRows> {
    if (file.entry.kind !== 'same') return file;
    const first = await this.get(firstPathOf(file.entry));
    if (first?.entry.kind !== 'file') throw broken(file.entry.leaf.id, 'a hard link to no file');
    const { path, directory, name } = file.entry;
    const rows = first.rows.map((row) => ({ ...row, path, directory, name }));
    return { entry: rows[0] as Entry, rows };
  }

  /** The last leaf that begins before the key, or the first. */
  async seek(key: string, ids = this.leaves): Promise<number> {
    let low = 0;
    for (let high = key === '' ? 0 : ids.length - 1; low < high;) {
      const middle = (low + high + 1) >> 1;
      const id = ids[middle] as ChunkId;
      if ((this.#firstKeys.get(id) ?? (await this.#firstKeyOf(id))) < key) low = middle;
      else high = middle - 1;
    }
    return low;
  }

  async #firstKeyOf(id: ChunkId): Promise<string> {
    const [leaf] = await this.#snapshot.leaves([id]);
    const key = keyOf(leaf?.[0]?.path ?? '');
    setNewest(this.#firstKeys, id, key, LEAVES_REMEMBERED);
    return key;
  }
}

/** If a file's first name is left out, its next name gets the content, and further names link to that one. */
export function relinker(part: PartReader, isKept: (path: string) => boolean): (file: FileRows) => Promise<FileRows> {
  const newFirsts = new Map<string, string>();
  return async (file) => {
    if (file.entry.kind !== 'same' || isKept(firstPathOf(file.entry))) return file;
    const first = newFirsts.get(firstPathOf(file.entry));
    if (first === undefined) {
      newFirsts.set(firstPathOf(file.entry), file.entry.path);
      return await part.withContent(file);
    }
    const entry = { ...file.entry, xattrs: [Buffer.from(first, 'latin1')] };
    return { entry, rows: [entry] };
  };
}

type Files = AsyncIterator<FileRows, undefined>;

/** Merges two ranges by path. */
export async function* paired(
  left: Files,
  right: Files,
): AsyncGenerator<[string, FileRows | undefined, FileRows | undefined]> {
  let [a, b] = [(await left.next()).value, (await right.next()).value];
  while (a || b) {
    const { path } = (a && (!b || keyOf(a.entry.path) <= keyOf(b.entry.path)) ? a : (b as FileRows)).entry;
    const [hasLeft, hasRight] = [a?.entry.path === path, b?.entry.path === path];
    yield [path, hasLeft ? a : undefined, hasRight ? b : undefined];
    if (hasLeft) a = (await left.next()).value;
    if (hasRight) b = (await right.next()).value;
  }
}
