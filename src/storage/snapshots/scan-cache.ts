import { hash, randomBytes } from 'node:crypto';
import { mkdirSync, readFileSync, renameSync, writeFileSync } from 'node:fs';
import { dirname } from 'node:path';
import { deserialize, serialize } from 'node:v8';
import type { ChunkId } from '#model/backups.ts';
import { bytesOf, type LeafRows, type PartTree } from './index-writer.ts';
import { compact, type FileKind, type FileStat, type Xattr, NONE } from './system-calls.ts';
import { invalidateWastefulPacks } from './packs.ts';
import { PIECE, PIECE_SLOTS } from './snapshot-format.ts';
import { markAllUnknown } from './tree.ts';
import { fileContent, type Piece, TreeNode } from './tree-node.ts';

// Records each file's times and content as of a data set's last snapshot on this machine. It only saves time: if it is missing,
// damaged, of another version or for another snapshot, every file is read.

const VERSION = 2;
/** Has no `mounts`, and may list a directory as empty that is not. Its chunks are reused, but every file is read again. */
const UNTRUSTED_VERSION = 1;
const DIGEST_BYTES = 32;
const TAG_BYTES = 16;
const TAG_KEY_BYTES = 32;
const KINDS: readonly FileKind[] = ['file', 'directory', 'link', 'fifo', 'whiteout'];
/** The order of a node's numbers in `Columns.stats`. */
const STATS = ['mode', 'uid', 'gid', 'size', 'blocks', 'links', 'device', 'inode'] as const;
const FIELDS = [...STATS, 'mtime', 'mtimeNs', 'ctime', 'ctimeNs'] as const;
const SLOT = Object.fromEntries(FIELDS.map((field, i) => [field, i])) as Record<(typeof FIELDS)[number], number>;

export interface ScanCache {
  readonly root: ChunkId | null;
  readonly parts: readonly PartTree[];
  readonly leaves: LeafRows;
  readonly tagKey: Uint8Array;
  /** Files of which only some pieces have to be read. It is never saved. */
  readonly partlyWritten?: ReadonlyMap<TreeNode, PartlyWritten>;
}

/** The pieces that a file still has, for as long as it has this `stat`. */
export interface PartlyWritten {
  readonly stat: FileStat;
  readonly unwritten: ReadonlySet<Piece>;
}

export const emptyScanCache = (): ScanCache => ({
  root: null,
  parts: [],
  leaves: new Map(),
  tagKey: randomBytes(TAG_KEY_BYTES),
});

/** By part: its `mountIdentity` when the capture began. */
export type Mounts = ReadonlyMap<string, string | undefined>;

interface Columns extends NodeColumns {
  readonly version: number;
  readonly mounts?: Mounts;
  readonly root: ChunkId;
  readonly tagKey: Uint8Array;
  readonly partNames: readonly string[];
  readonly parents: Int32Array;
}

/** Stored in columns, so that a hundred thousand files load in tens of milliseconds. */
export interface NodeColumns {
  readonly leaves: readonly (readonly [ChunkId, number])[];
  readonly chunks: readonly ChunkId[];
  /** Joined by NUL. */
  readonly names: string;
  readonly kinds: Uint8Array;
  readonly known: Uint8Array;
  readonly leaf: Int32Array;
  readonly stats: Float64Array;
  /** Pieces of each node; -1: no content. */
  readonly pieceCounts: Int32Array;
  /** For each piece: chunk (index + 1; 0 is a hole), start, length. */
  readonly pieces: Float64Array;
  readonly tags: Uint8Array;
  /** Fields that few nodes have, by node index. */
  readonly rare: ReadonlyMap<number, Rare>;
  readonly digests: ReadonlyMap<number, Uint8Array>;
}
interface Rare {
  readonly target: string | undefined;
  readonly xattrs: readonly Xattr[];
  readonly leftOut: number;
}

export function saveScanCache(path: string, cache: ScanCache & { readonly root: ChunkId }, mounts: Mounts): void {
  const nodes: TreeNode[] = [];
  const parents: number[] = [];
  for (const part of cache.parts) {
    const waiting = [{ node: part.root, parent: -1 }];
    for (let next = waiting.pop(); next !== undefined; next = waiting.pop()) {
      const index = nodes.push(next.node) - 1;
      parents.push(next.parent);
      for (let i = next.node.children.length - 1; i >= 0; i--)
        waiting.push({ node: next.node.children[i] as TreeNode, parent: index });
    }
  }
  const { leaves, chunks, names, ...rest } = nodeColumnsOf(nodes, cache.leaves);
  writeCacheFile(path, {
    version: VERSION,
    root: cache.root,
    tagKey: cache.tagKey,
    partNames: cache.parts.map((p) => p.name),
    leaves,
    chunks,
    names,
    parents: Int32Array.from(parents),
    ...rest,
    mounts,
  } satisfies Columns);
}

export function writeCacheFile(path: string, value: unknown): void {
  const bytes = serialize(value);
  mkdirSync(dirname(path), { recursive: true, mode: 0o700 });
  writeFileSync(`${path}.new`, Buffer.concat([hash('sha256', bytes, 'buffer'), bytes]), { mode: 0o600 });
  renameSync(`${path}.new`, path);
}

/** Undefined when it is missing or damaged. */
export function readCacheFile(path: string): unknown {
  try {
    const file = readFileSync(path);
    const bytes = file.subarray(DIGEST_BYTES);
    if (hash('sha256', bytes, 'buffer').compare(file.subarray(0, DIGEST_BYTES)) !== 0) return undefined;
    return deserialize(bytes);
  } catch {
    return undefined;
  }
}

export function nodeColumnsOf(nodes: readonly TreeNode[], leaves: LeafRows): NodeColumns {
  const chunkIndex = new Map<ChunkId, number>();
  const leafIndex = new Map([...leaves.keys()].map((id, i) => [id, i]));
  const indexOf = (id: ChunkId): number => {
    const index = chunkIndex.get(id) ?? chunkIndex.size;
    chunkIndex.set(id, index);
    return index;
  };
  const contents = nodes.map((n) => n.content);
  const all = contents.flatMap((content) => content?.pieces ?? []);
  const pieces = new Float64Array(PIECE_SLOTS * all.length);
  const tags = new Uint8Array(TAG_BYTES * all.length);
  for (const [i, piece] of all.entries()) {
    pieces[PIECE_SLOTS * i + PIECE.chunk] = piece.chunk === null ? 0 : indexOf(piece.chunk) + 1;
    pieces[PIECE_SLOTS * i + PIECE.from] = piece.from;
    pieces[PIECE_SLOTS * i + PIECE.length] = piece.length;
    if (piece.tag !== undefined) tags.set(piece.tag, TAG_BYTES * i);
  }
  const stats = new Float64Array(FIELDS.length * nodes.length);
  const rare = new Map<number, Rare>();
  const digests = new Map<number, Uint8Array>();
  for (const [i, node] of nodes.entries()) {
    const { stat } = node;
    const content = contents[i];
    for (const [f, field] of FIELDS.entries()) stats[FIELDS.length * i + f] = stat[field];
    if (content?.digest !== undefined) digests.set(i, bytesOf(content.digest));
    if (node.target !== undefined || node.xattrs.length > 0 || node.leftOut > 0)
      rare.set(i, { target: node.target, xattrs: node.xattrs, leftOut: node.leftOut });
  }
  return {
    leaves: [...leaves],
    chunks: [...chunkIndex.keys()],
    names: nodes.map((n) => n.name).join('\0'),
    kinds: Uint8Array.from(nodes, (n) => KINDS.indexOf(n.kind)),
    known: Uint8Array.from(nodes, (n) => Number(n.known)),
    leaf: Int32Array.from(nodes, (n) => (n.leaf === undefined ? -1 : (leafIndex.get(n.leaf) ?? -1))),
    stats,
    pieceCounts: Int32Array.from(nodes, (n) => n.pieceCount ?? -1),
    pieces,
    tags,
    rare,
    digests,
  };
}

/** Undefined if there is no usable cache for `root`. `hasChunk` says whether a chunk is stored and can be relied on. */
export function loadScanCache(
  path: string,
  root: ChunkId,
  mounts: Mounts,
  hasChunk: (id: ChunkId) => boolean,
): ScanCache | undefined {
  const columns = readCacheFile(path) as Columns | undefined;
  if (columns?.root !== root || ![VERSION, UNTRUSTED_VERSION].includes(columns.version)) return undefined;
  const parts = partsOf(columns, mounts, hasChunk);
  invalidateWastefulPacks(parts);
  return { root, tagKey: columns.tagKey, parts, leaves: new Map(columns.leaves) };
}

function partsOf(columns: Columns, mounts: Mounts, hasChunk: (id: ChunkId) => boolean): PartTree[] {
  const roots: TreeNode[] = [];
  fillNodes(columns, hasChunk, (name, stat, i, earlier) => {
    const parent = earlier[columns.parents[i] as number];
    const node = new TreeNode(name, parent, stat);
    (parent?.children ?? roots).push(node);
    return node;
  });
  return columns.partNames.map((name, i) => {
    const root = roots[i] as TreeNode;
    if (!mounts.has(name) || columns.mounts?.get(name) !== mounts.get(name)) markAllUnknown(root);
    return { name, root };
  });
}

/** Gives each node its stored fields. `nodeAt` puts it into the tree. */
export function fillNodes(
  columns: NodeColumns,
  hasChunk: (id: ChunkId) => boolean,
  nodeAt: (name: string, stat: FileStat, index: number, earlier: readonly TreeNode[]) => TreeNode,
): TreeNode[] {
  const leaves = columns.leaves.map(([id]) => (hasChunk(id) ? id : undefined));
  const chunks = columns.chunks.map((id) => (hasChunk(id) ? id : undefined));
  const nodes: TreeNode[] = [];
  let piece = 0;
  for (const [i, name] of columns.names.split('\0').entries()) {
    const stat = statOf(columns, i);
    const node = nodeAt(name, stat, i, nodes);
    const rare = columns.rare.get(i);
    const count = columns.pieceCounts[i] as number;
    const pieces = count < 0 ? undefined : piecesOf(columns, piece, count, chunks);
    piece += Math.max(count, 0);
    node.stat = stat;
    node.known = columns.known[i] === 1 && (count < 0 || pieces !== undefined);
    node.leaf = leaves[columns.leaf[i] as number];
    if (pieces !== undefined) node.content = fileContent(pieces, columns.digests.get(i));
    node.target = rare?.target;
    node.xattrs = rare?.xattrs ?? NONE;
    node.leftOut = rare?.leftOut ?? 0;
    nodes.push(node);
  }
  return nodes;
}

export function setDevice({ stats }: NodeColumns, device: number): void {
  for (let at = SLOT.device; at < stats.length; at += FIELDS.length) stats[at] = device;
}

function statOf(columns: NodeColumns, index: number): FileStat {
  const at = FIELDS.length * index;
  const field = (slot: number): number => compact(columns.stats[at + slot] as number);
  return {
    kind: KINDS[columns.kinds[index] as number] as FileKind,
    mode: field(SLOT.mode),
    uid: field(SLOT.uid),
    gid: field(SLOT.gid),
    size: field(SLOT.size),
    blocks: field(SLOT.blocks),
    links: field(SLOT.links),
    device: field(SLOT.device),
    inode: field(SLOT.inode),
    mtime: field(SLOT.mtime),
    mtimeNs: field(SLOT.mtimeNs),
    ctime: field(SLOT.ctime),
    ctimeNs: field(SLOT.ctimeNs),
  };
}

/** Undefined if one of the chunks is missing. */
function piecesOf(
  columns: NodeColumns,
  first: number,
  count: number,
  chunks: readonly (ChunkId | undefined)[],
): Piece[] | undefined {
  const found: Piece[] = [];
  for (let i = first; i < first + count; i++) {
    const index = columns.pieces[PIECE_SLOTS * i + PIECE.chunk] as number;
    const chunk = index === 0 ? null : chunks[index - 1];
    if (chunk === undefined) return undefined;
    const tag = columns.tags.subarray(TAG_BYTES * i, TAG_BYTES * (i + 1));
    found.push({
      length: compact(columns.pieces[PIECE_SLOTS * i + PIECE.length] as number),
      chunk,
      from: compact(columns.pieces[PIECE_SLOTS * i + PIECE.from] as number),
      tag: chunk === null || tag.every((b) => b === 0) ? undefined : tag,
    });
  }
  return found;
}
