import type { ChunkId, DataSize } from '#model/backups.ts';
import { chunkDigest } from '#model/chunk-id.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { Capture } from '#ports/data-trees.ts';
import { digestOf } from './contents.ts';
import {
  encodeIndex,
  digestsOf,
  type Leaf,
  MAX_LEVELS,
  MAX_PIECES,
  type Part,
  type Root,
  ROW_KINDS,
  type Row,
  type RowKind,
} from './snapshot-format.ts';
import { printable } from '#model/file-names.ts';
import { entriesBelow, type FileContent, type PathNode, type Piece, type TreeNode } from './tree-node.ts';

/** Leaf weights, roughly in bytes. From the first, a name's hash may end the leaf; at the second, it always ends. */
const LEAF_MAY_END = 8 * 1024;
const LEAF_ENDS = 256 * 1024;
const ROW_WEIGHT = 64;
const PIECE_WEIGHT = 44;
/** One name in LEAF_ODDS ends a leaf, and one digest in INNER_ODDS ends an inner node. */
const LEAF_ODDS = 64;
const INNER_ODDS = 128;
/** The root lists at most this many index chunks of a part. More get another level of inner nodes. */
const BELOW_ROOT = 256;
const INNER_ENDS = 1024;

const EMPTY = new Uint8Array(0);
export const bytesOf = (text: string): Uint8Array =>
  text === '' ? EMPTY : new Uint8Array(Buffer.from(text, 'latin1'));

export interface PartTree {
  readonly name: string;
  readonly root: TreeNode;
  /** For a tree that is only partly in memory: its entries, and between them the unchanged segments of the last index. */
  walk?(isBetweenSegments: () => boolean): Iterable<PathNode | Segment>;
}

type LeafAndRows = readonly [leaf: ChunkId, rows: number];

interface OpenSegment {
  /** The path of its first entry. */
  readonly first: string;
  readonly leaves: LeafAndRows[];
  files: number;
  sizeBytes: number;
  leftOut: number;
  readonly nodes: TreeNode[];
}

/** One leaf, or several if a file's rows span them. It has no `nodes` if it was taken from the last index. */
export type Segment = Readonly<Omit<OpenSegment, 'nodes'> & Partial<Pick<OpenSegment, 'nodes'>>>;

/** The row count of each leaf. A leaf whose rows are all present and unchanged is reused without encoding it again. */
export type LeafRows = Map<ChunkId, number>;

export class IndexWriter {
  readonly #store: (bytes: Uint8Array) => ChunkId;
  readonly #before: LeafRows;
  readonly leaves: LeafRows = new Map();
  /** By part. */
  readonly segments = new Map<string, readonly Segment[]>();
  #files = 0;
  #sizeBytes = 0;

  constructor(store: (bytes: Uint8Array) => ChunkId, before: LeafRows) {
    this.#store = store;
    this.#before = before;
  }

  write(parts: readonly PartTree[]): Pick<Capture, 'root' | 'files' | 'sizeBytes' | 'leftOut' | 'memory'> {
    let memory: DataSize | undefined;
    const written: Root['parts'] = parts.map((part) => {
      const { name } = part;
      const segments = this.#segmentsOf(part);
      this.segments.set(name, segments);
      const total = (field: 'files' | 'sizeBytes' | 'leftOut') => segments.reduce((sum, one) => sum + one[field], 0);
      const [files, sizeBytes, leftOut] = [total('files'), total('sizeBytes'), total('leftOut')];
      this.#files += files;
      this.#sizeBytes += sizeBytes;
      if (name === 'memory' && files > 0) memory = { files, sizeBytes };
      const { level, below } = withInnerNodes(
        segments.flatMap(({ leaves }) => leaves.map(([id]) => id)),
        this.#store,
      );
      if (level > MAX_LEVELS) throw new TaskOrgError('too_large', `part ${name} has too many files for one snapshot`);
      return { name, level, below, leftOut };
    });
    const root = this.#store(encodeIndex('root', { parts: written, files: this.#files, sizeBytes: this.#sizeBytes }));
    const leftOut = written.reduce((sum, part) => sum + part.leftOut, 0);
    return { root, files: this.#files, sizeBytes: this.#sizeBytes, leftOut, ...(memory && { memory }) };
  }

  #segmentsOf(part: PartTree): Segment[] {
    const segments: Segment[] = [];
    const open = new OpenLeaf(this.#store, this.#before, this.leaves);
    const firstNames = new Map<number, string>();
    let segment: OpenSegment | undefined;
    for (const next of part.walk?.(() => segment === undefined) ?? entriesBelow(part.root)) {
      if (!('node' in next)) {
        segments.push(next);
        continue;
      }
      const { node, path } = next;
      if (segment === undefined) {
        segment = { first: path, leaves: [], files: 0, sizeBytes: 0, leftOut: 0, nodes: [] };
        segments.push(segment);
      }
      segment.nodes.push(node);
      segment.leftOut += node.leftOut;
      if (node.kind !== 'directory') segment.files++;
      const isShared = node.kind === 'file' && node.stat.links > 1;
      const first = isShared ? firstNames.get(node.stat.inode) : undefined;
      if (isShared && first === undefined) firstNames.set(node.stat.inode, path);
      if (node.kind === 'file' && first === undefined) segment.sizeBytes += node.stat.size;
      // A file with more than MAX_PIECES pieces continues in `more` rows.
      const pieces = first === undefined ? (node.pieceCount ?? 0) : 0;
      for (let from = 0; from === 0 || from < pieces; from += MAX_PIECES)
        if (open.add({ node, path, first, from })) segment.leaves.push(open.end());
      if (open.isEmpty) segment = undefined;
    }
    segment?.leaves.push(open.end());
    return segments;
  }
}

function innerNodes(below: readonly ChunkId[], store: (bytes: Uint8Array) => ChunkId): ChunkId[] {
  const made: ChunkId[] = [];
  let group: ChunkId[] = [];
  for (const [i, id] of below.entries()) {
    group.push(id);
    const ends = (chunkDigest(id)[0] as number) % INNER_ODDS === 0 || group.length === INNER_ENDS;
    if (!ends && i < below.length - 1) continue;
    made.push(store(encodeIndex('branch', { below: digestsOf(group) })));
    group = [];
  }
  return made;
}

/** Adds levels of inner nodes above a part's leaves, until the root can list the top level. */
export function withInnerNodes(
  leaves: readonly ChunkId[],
  store: (bytes: Uint8Array) => ChunkId,
): Pick<Part, 'level' | 'below'> {
  let [below, level] = [leaves, 0];
  for (; below.length > BELOW_ROOT; level++) below = innerNodes(below, store);
  return { level, below: digestsOf(below) };
}

export const rowWeight = (path: string, pieces: number): number => ROW_WEIGHT + path.length + PIECE_WEIGHT * pieces;

/** Whether a leaf of this weight ends after the entry with this name. */
export const endsLeaf = (weight: number, name: string): boolean =>
  weight >= LEAF_ENDS || (weight >= LEAF_MAY_END && nameHash(name) % LEAF_ODDS === 0);

interface PendingRow {
  readonly node: TreeNode;
  readonly path: string;
  /** For a hard link: the path under which the file first appeared. */
  readonly first: string | undefined;
  /** Index of the row's first piece. */
  readonly from: number;
}

/** Collects rows until the leaf ends, and encodes them only if no previous leaf can be reused. */
class OpenLeaf {
  readonly #store: (bytes: Uint8Array) => ChunkId;
  readonly #before: LeafRows;
  readonly #leaves: LeafRows;
  #pending: PendingRow[] = [];
  #weight = 0;

  constructor(store: (bytes: Uint8Array) => ChunkId, before: LeafRows, leaves: LeafRows) {
    this.#store = store;
    this.#before = before;
    this.#leaves = leaves;
  }

  get isEmpty(): boolean {
    return this.#pending.length === 0;
  }

  /** Returns true if the leaf should end after this row. */
  add(pending: PendingRow): boolean {
    const { node, path, from } = pending;
    this.#pending.push(pending);
    this.#weight += rowWeight(path, Math.min((node.pieceCount ?? 0) - from, MAX_PIECES)) + (node.target?.length ?? 0);
    for (const xattr of node.xattrs) this.#weight += xattr.value.length;
    return endsLeaf(this.#weight, node.name);
  }

  end(): LeafAndRows {
    const pending = this.#pending;
    this.#pending = [];
    this.#weight = 0;
    const leaf = pending[0]?.node.leaf;
    // A file with several rows may span several leaves, of which `node.leaf` names only one.
    // A hard-linked file's row depends on its other names, and the rename of a directory changes those without changing the file.
    const isInLeaf = ({ node }: PendingRow): boolean =>
      node.leaf === leaf && (node.pieceCount ?? 0) <= MAX_PIECES && (node.kind !== 'file' || node.stat.links === 1);
    if (leaf !== undefined && this.#before.get(leaf) === pending.length && pending.every(isInLeaf)) {
      this.#leaves.set(leaf, pending.length);
      return [leaf, pending.length];
    }
    const id = this.#encode(pending);
    for (const { node } of pending) node.leaf = id;
    this.#leaves.set(id, pending.length);
    return [id, pending.length];
  }

  #encode(pending: readonly PendingRow[]): ChunkId {
    const chunks = new Map<ChunkId, number>();
    const rows: Leaf['rows'] = pending.map((n) => rowOf(n, chunks));
    return this.#store(encodeIndex('leaf', { chunks: digestsOf([...chunks.keys()]), rows }));
  }
}

function rowOf({ node, path, first, from }: PendingRow, chunks: Map<ChunkId, number>): Row {
  const { stat } = node;
  const kind: RowKind = from > 0 ? 'more' : first !== undefined ? 'same' : (stat.kind as RowKind);
  const content = stat.kind === 'file' && from === 0 ? contentOf(node, path) : node.content;
  const pieces = kind === 'file' || kind === 'more' ? content?.pieces.slice(from, from + MAX_PIECES) : undefined;
  const xattrs = kind === 'more' ? [] : node.xattrs.flatMap((x) => [bytesOf(x.name), x.value]);
  return [
    bytesOf(path),
    ROW_KINDS.indexOf(kind),
    stat.mode,
    stat.uid,
    stat.gid,
    stat.mtime,
    stat.mtimeNs,
    stat.kind === 'file' && from === 0 ? stat.size : 0,
    pieces?.flatMap((piece) => pieceNumbers(piece, chunks)) ?? [],
    content === undefined || from > 0 ? bytesOf(node.target ?? '') : digestOfContent(content),
    first === undefined ? xattrs : [bytesOf(first)],
  ];
}

/** For large files, equal content gives equal digests if it was cut at the same places, as sequentially written files are. */
const digestOfContent = ({ digest, pieces }: FileContent): Uint8Array =>
  digest !== undefined
    ? bytesOf(digest)
    : digestOf(Buffer.from(pieces.map((p) => `${p.chunk ?? ''} ${p.from} ${p.length}`).join('\n'), 'latin1'));

/** Throws if any content is missing, because a snapshot must never be partial. */
function contentOf(node: TreeNode, path: string): FileContent {
  const content = node.content;
  const length = content?.pieces.reduce((sum, piece) => sum + piece.length, 0);
  if (content === undefined || length !== node.stat.size || content.pieces.some((p) => p.chunk === ''))
    throw new TaskOrgError('internal', `the content of ${printable(path)} was not read whole`, { retryable: true });
  return content;
}

export function pieceNumbers(piece: Omit<Piece, 'tag'>, chunks: Map<ChunkId, number>): [number, number, number] {
  if (piece.chunk === null) return [0, 0, piece.length];
  let index = chunks.get(piece.chunk);
  if (index === undefined) {
    index = chunks.size;
    chunks.set(piece.chunk, index);
  }
  return [index + 1, piece.from, piece.length];
}

function nameHash(name: string): number {
  let hash = 0x811c9dc5;
  for (let i = 0; i < name.length; i++) hash = Math.imul(hash ^ name.charCodeAt(i), 0x01000193);
  return hash >>> 8;
}
