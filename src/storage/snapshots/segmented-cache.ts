import { hash } from 'node:crypto';
import { closeSync, fdatasyncSync, mkdirSync, openSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { dirname } from 'node:path';
import { deserialize, serialize } from 'node:v8';
import type { ChunkId, DataPart } from '#model/backups.ts';
import { partitionPoint } from '#model/binary-search.ts';
import { isBelow } from '#model/data-paths.ts';
import { compareNames } from './comparing.ts';
import type { IndexWriter, LeafRows, PartTree, Segment } from './index-writer.ts';
import { directoryAt } from './mount-identity.ts';
import { invalidateWastefulPacks } from './packs.ts';
import { readerOf } from './read-at.ts';
import {
  fillNodes,
  type Mounts,
  type NodeColumns,
  nodeColumnsOf,
  readCacheFile,
  type ScanCache,
  setDevice,
  writeCacheFile,
} from './scan-cache.ts';
import { markAllUnknown, NeedsFullScan } from './tree.ts';
import { addChild, childNamed, entriesBelow, type PathNode, pathOf, UNSCANNED, TreeNode } from './tree-node.ts';

// The scan cache of a data set that has many files, or whose changes are tracked. Its nodes are stored by segment of the index,
// in a second file, so that a capture loads and appends only the segments with changes. The cache file lists the segments.

const VERSION = 3;
/** A full scan writes the second file anew. It is due when obsolete segments take this much more space than the current ones. */
const MAX_OBSOLETE_BYTES = 64 * 1024 * 1024;

interface StoredSegment extends Segment {
  readonly at: number;
  readonly length: number;
  readonly digest: string;
}

interface Table {
  readonly version: typeof VERSION;
  readonly root: ChunkId;
  readonly tagKey: Uint8Array;
  readonly mounts: Mounts;
  /** The number that the device has got at a remount. It replaces the one that is stored with each node. */
  readonly device?: number | undefined;
  /** The size of the second file. */
  readonly end: number;
  readonly parts: ReadonlyMap<string, readonly StoredSegment[]>;
}

/** In tree order. The first node's parents are those of the segment's `first` path. */
type StoredNodes = NodeColumns & { readonly depths: Uint16Array };

export interface SegmentedCache extends ScanCache {
  readonly parts: readonly PartialTree[];
  readonly table: Table;
}

const segmentsPath = (path: string): string => `${path}.segments`;
const digestOf = (bytes: Uint8Array): string => hash('sha256', bytes, 'base64');
export const removeSegments = (path: string): void => rmSync(segmentsPath(path), { force: true });

/** Loads no nodes yet. Undefined if there is no such cache for `root`. */
export function openSegmentedCache(
  path: string,
  root: ChunkId,
  hasChunk: (id: ChunkId) => boolean,
): SegmentedCache | undefined {
  const table = readCacheFile(path) as Table | undefined;
  if (table?.version !== VERSION || table.root !== root) return undefined;
  const leaves: LeafRows = new Map();
  const parts = [...table.parts.keys()].map((name) => new PartialTree(name, table, path, leaves, hasChunk));
  return { root, tagKey: table.tagKey, parts, leaves, table };
}

/** Makes the cache of `root` valid for a new mount of the file system that holds all parts. False if there is no such cache. */
export function moveSegmentedCache(path: string, root: ChunkId, [part]: readonly DataPart[], mounts: Mounts): boolean {
  const table = openSegmentedCache(path, root, () => true)?.table;
  const device = part && directoryAt(part.path)?.device;
  if (table === undefined || device === undefined) return false;
  writeCacheFile(path, { ...table, mounts, device } satisfies Table);
  return true;
}

export function needsRewrite({ table }: SegmentedCache): boolean {
  const usedBytes = [...table.parts.values()].flat().reduce((sum, { length }) => sum + length, 0);
  return table.end > 2 * usedBytes + MAX_OBSOLETE_BYTES;
}

/** Like `loadScanCache`. */
export function loadSegmentedCache(
  path: string,
  root: ChunkId,
  mounts: Mounts,
  hasChunk: (id: ChunkId) => boolean,
): ScanCache | undefined {
  const cache = openSegmentedCache(path, root, hasChunk);
  if (cache === undefined) return undefined;
  try {
    for (const part of cache.parts) {
      part.loadAll();
      if (!mounts.has(part.name) || cache.table.mounts.get(part.name) !== mounts.get(part.name))
        markAllUnknown(part.root);
    }
  } catch (error) {
    if (error instanceof NeedsFullScan) return undefined;
    throw error;
  }
  invalidateWastefulPacks(cache.parts);
  return cache;
}

/** Appends to the segments of `opened`, or replaces all. */
export function saveSegmentedCache(
  path: string,
  cache: Pick<Table, 'root' | 'tagKey' | 'mounts'>,
  segments: IndexWriter['segments'],
  opened: SegmentedCache | undefined,
): void {
  mkdirSync(dirname(path), { recursive: true, mode: 0o700 });
  const file = opened === undefined ? `${segmentsPath(path)}.new` : segmentsPath(path);
  const fd = openSync(file, opened === undefined ? 'w' : 'a', 0o600);
  let end = opened?.table.end ?? 0;
  const parts = new Map<string, StoredSegment[]>();
  try {
    const store = ({ nodes, ...segment }: Segment): StoredSegment => {
      if (nodes === undefined) return segment as StoredSegment;
      const stored: StoredNodes = {
        ...nodeColumnsOf(nodes, new Map(segment.leaves)),
        depths: Uint16Array.from(nodes, depthOf),
      };
      const bytes = serialize(stored);
      writeFileSync(fd, bytes);
      end += bytes.length;
      return { ...segment, at: end - bytes.length, length: bytes.length, digest: digestOf(bytes) };
    };
    for (const [name, ofPart] of segments) parts.set(name, ofPart.map(store));
    // Otherwise a power cut could keep the new table without its segments, and the next capture would store everything again.
    fdatasyncSync(fd);
  } finally {
    closeSync(fd);
  }
  if (opened === undefined) renameSync(file, segmentsPath(path));
  writeCacheFile(path, { ...cache, version: VERSION, device: opened?.table.device, end, parts } satisfies Table);
}

function depthOf(node: TreeNode): number {
  let depth = 0;
  for (let at = node.parent; at !== undefined; at = at.parent) depth++;
  return depth;
}

/** Stands for a directory above loaded nodes until its own segment is loaded. It has a leaf, so it counts as unchanged. */
const placeholder = (name: string, parent: TreeNode | undefined, stat = UNSCANNED): TreeNode =>
  Object.assign(new TreeNode(name, parent, stat), { leaf: '' as ChunkId });

/** A part's tree, of which only the segments in use are in memory. Throws NeedsFullScan if one is missing or damaged. */
export class PartialTree implements PartTree {
  readonly name: string;
  readonly root = placeholder('', undefined);
  readonly #segments: readonly StoredSegment[];
  readonly #device: number | undefined;
  readonly #path: string;
  /** Receives the leaves of the loaded segments. */
  readonly #leaves: LeafRows;
  readonly #hasChunk: (id: ChunkId) => boolean;
  readonly #loaded = new Set<StoredSegment>();

  constructor(
    name: string,
    { parts, device }: Table,
    path: string,
    leaves: LeafRows,
    hasChunk: (id: ChunkId) => boolean,
  ) {
    this.name = name;
    this.#segments = parts.get(name) ?? [];
    this.#device = device;
    this.#path = path;
    this.#leaves = leaves;
    this.#hasChunk = hasChunk;
  }

  /** Loads the segment where the path is or would be. Call it before an entry is added there. */
  find(path: string): TreeNode | undefined {
    const segment = this.#segmentOf(path);
    if (!this.#loaded.has(segment)) this.#load(segment);
    let node: TreeNode | undefined = this.root;
    if (path !== '') for (const name of path.split('/')) node = node && childNamed(node, name);
    return node;
  }

  /** Like `find`, and loads all that is below the path. Call it before a directory is listed or removed. */
  findWithDescendants(path: string): TreeNode | undefined {
    const from = this.#segments.indexOf(this.#segmentOf(path)) + 1;
    for (const segment of this.#segments.slice(from)) {
      if (!isBelow(segment.first, path)) break;
      if (!this.#loaded.has(segment)) this.#load(segment);
    }
    return this.find(path);
  }

  loadAll(): void {
    for (const segment of this.#segments) this.#load(segment);
  }

  /**
   * The loaded entries and the other segments, in order. If a change has moved the end of a leaf, the next segments are loaded
   * too, so that the index is the one that a full scan would write.
   */
  *walk(isBetweenSegments: () => boolean): Generator<PathNode | Segment> {
    const loaded = Map.groupBy(entriesBelow(this.root), ({ path }) => this.#segmentOf(path));
    for (const segment of this.#segments)
      if (this.#loaded.has(segment)) yield* loaded.get(segment) ?? [];
      else if (isBetweenSegments()) yield segment;
      else yield* this.#load(segment).map((node) => ({ node, path: pathOf(node) }));
  }

  #segmentOf(path: string): StoredSegment {
    return this.#segments[
      partitionPoint(this.#segments, ({ first }) => compareNames(first, path) <= 0) - 1
    ] as StoredSegment;
  }

  #load(segment: StoredSegment): TreeNode[] {
    const stored = deserialize(this.#read(segment)) as StoredNodes;
    const childOf = (parent: TreeNode, name: string, stat = UNSCANNED): TreeNode =>
      childNamed(parent, name) ?? addChild(parent, placeholder(name, parent, stat));
    const above = [this.root];
    for (const name of segment.first.split('/').slice(0, -1)) above.push(childOf(above.at(-1) as TreeNode, name));
    this.#loaded.add(segment);
    for (const [leaf, rows] of segment.leaves) this.#leaves.set(leaf, rows);
    if (this.#device !== undefined) setDevice(stored, this.#device);
    return fillNodes(stored, this.#hasChunk, (name, stat, i) => {
      const depth = stored.depths[i] as number;
      above[depth] = depth === 0 ? this.root : childOf(above[depth - 1] as TreeNode, name, stat);
      return above[depth];
    });
  }

  #read({ at, length, digest }: StoredSegment): Buffer {
    const bytes = Buffer.allocUnsafeSlow(length);
    let fd: number | undefined;
    try {
      fd = openSync(segmentsPath(this.#path), 'r');
      readerOf(fd)(bytes, at);
    } catch {
      throw new NeedsFullScan();
    } finally {
      if (fd !== undefined) closeSync(fd);
    }
    if (digestOf(bytes) !== digest) throw new NeedsFullScan();
    return bytes;
  }
}
