import type { ChunkId, DataPart } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import { printable } from '#model/file-names.ts';
import type { ChunkFiles } from '#ports/chunks.ts';
import type { Baseline, CaptureRequest } from '#ports/data-trees.ts';
import { closing } from './closing.ts';
import { fileRowsOf } from './comparing.ts';
import { PACKED_BYTES } from './contents.ts';
import { type Entry, firstPathOf, piecesOf, readRoot, targetOf } from './index-reader.ts';
import type { LeafRows } from './index-writer.ts';
import { Lookalikes } from './lookalikes.ts';
import { invalidateWastefulPacks } from './packs.ts';
import { emptyScanCache, type PartlyWritten, type ScanCache } from './scan-cache.ts';
import type { Part } from './snapshot-format.ts';
import { type FileStat, NONE, statAt, textOf, type Xattr } from './system-calls.ts';
import { isKeptXattr, isSettled, OpenPath } from './tree.ts';
import { type FileContent, fileContent, type Piece, TreeNode, UNSCANNED } from './tree-node.ts';
import { unwrittenPieces } from './unwritten-pieces.ts';

// Makes a scan cache from a snapshot's index and the files on the disk, for a machine that has none of its own.

/** A snapshot that has every entry which was not changed after `sinceMs`. Without `written`, the times show every change. */
export interface Origin extends Pick<Baseline, 'root' | 'sinceMs'>, Partial<Pick<Baseline, 'written'>> {
  /** A task has used the files since, so directories may have changed places. */
  readonly wasUsed: boolean;
}

/** Undefined if the index is not here. */
export function cacheFromIndex(
  origin: Origin,
  parts: readonly DataPart[],
  chunks: ChunkFiles,
  guard: () => void,
): ScanCache | undefined {
  const here = new Map<ChunkId, ChunkId | undefined>();
  const storedId: StoredId = (id) => {
    if (!here.has(id)) here.set(id, chunks.has(id) ? id : undefined);
    return here.get(id);
  };
  const output: Output = { leaves: new Map(), partlyWritten: new Map(), lookalikes: new Lookalikes() };
  const { leaves, partlyWritten, lookalikes } = output;
  try {
    const found = readRoot(chunks, origin.root).parts.flatMap((part) => {
      const path = parts.find(({ name }) => name === part.name)?.path;
      if (path === undefined) return [];
      return [{ name: part.name, root: treeOf({ ...origin, part, path, chunks, storedId, guard }, output) }];
    });
    for (const node of lookalikes.ambiguous()) {
      markChanged(node);
      partlyWritten.delete(node);
    }
    invalidateWastefulPacks(found);
    return { ...emptyScanCache(), root: origin.root, parts: found, leaves, partlyWritten };
  } catch {
    guard(); // rethrows a cancellation
    return undefined;
  }
}

/** Undefined if the chunk is missing. The files of a pack get one string, because each copy would take a third of a node's memory. */
type StoredId = (id: ChunkId) => ChunkId | undefined;

interface Source extends Origin {
  readonly part: Part;
  readonly path: string;
  readonly chunks: ChunkFiles;
  readonly storedId: StoredId;
  readonly guard: () => void;
}

interface Output {
  /** The leaves that can be reused. */
  readonly leaves: LeafRows;
  readonly partlyWritten: Map<TreeNode, PartlyWritten>;
  readonly lookalikes: Lookalikes;
}

/** The node keeps its old content for comparison. */
function markChanged(node: TreeNode): void {
  node.stat = { ...node.stat, ctime: 0 };
  node.known = false;
  node.leaf = undefined;
}

function treeOf(source: Source, { leaves, partlyWritten, lookalikes }: Output): TreeNode {
  const { part, path, sinceMs, wasUsed, written, chunks, storedId, guard } = source;
  const top = new TreeNode('', undefined, UNSCANNED);
  /** The ancestors of the current entry. */
  const above = [{ path: '', node: top, mayBeOther: false }];
  /** The first node of each hard-linked file, by inode. */
  const firsts = new Map<number, TreeNode>();
  closing(new OpenPath(top, path), (open) => {
    for (const { entry, rows } of fileRowsOf(chunks, part)) {
      guard();
      const { directory } = entry;
      for (const { leaf } of rows) if (storedId(leaf.id)) leaves.set(leaf.id, leaf.rowCount);
      while (above.length > 1 && !`${directory}/`.startsWith(`${above.at(-1)?.path}/`)) above.pop();
      const parent = above.at(-1);
      const fd = parent?.path === directory ? open.fd(parent.node) : undefined;
      const stat = fd === undefined ? undefined : statAt(fd, entry.name);
      // The entry was removed or replaced. The scan sees that from the directory's time.
      if (parent === undefined || fd === undefined || stat?.kind !== (entry.kind === 'same' ? 'file' : entry.kind)) {
        if (wasUsed) lookalikes.add(entry);
        continue;
      }
      // The name is copied, because a substring keeps its whole path in memory.
      const node = entry.path === '' ? top : new TreeNode(textOf(Buffer.from(entry.name, 'latin1')), parent.node, stat);
      if (node !== top) parent.node.children.push(node);
      const isOld = isUntouched(stat, entry, sinceMs);
      if (parent.mayBeOther) lookalikes.add(entry, isOld ? node : undefined);
      // A rename changes the times of a directory and of its new parent.
      const mayBeOther = parent.mayBeOther || (wasUsed && !isOld && !parent.node.known);
      if (entry.kind === 'directory' && node !== top) above.push({ path: entry.path, node, mayBeOther });
      const first = entry.kind === 'same' ? firsts.get(stat.inode) : undefined;
      if (stat.links > 1 && entry.kind === 'file') firsts.set(stat.inode, node);
      const content = entry.kind === 'file' ? contentOf(rows, storedId) : first?.content;
      node.stat = stat;
      node.known = true;
      node.content = content;
      node.xattrs = entry.kind === 'same' ? (first?.xattrs ?? []) : xattrsIn(entry);
      node.target = entry.kind === 'link' ? targetOf(entry) : undefined;
      const hasMetadata = stat.mode === entry.mode && stat.uid === entry.uid && stat.gid === entry.gid;
      node.leaf = hasMetadata ? rows.at(-1)?.leaf.id : undefined;
      if (!isOld || (stat.kind === 'file' && content === undefined)) markChanged(node);
      else if (written !== undefined && content !== undefined) {
        const pieces = unwrittenPieces(fd, entry.name, content.pieces, written);
        node.known = pieces.length === content.pieces.length;
        if (!node.known && pieces.length > 0) partlyWritten.set(node, { stat, unwritten: new Set(pieces) });
      }
    }
  });
  return top;
}

/** True if the entry is unchanged since `sinceMs`, and old enough that another change would show in its times. */
const isUntouched = (stat: FileStat, { mtime, mtimeNs, size }: Entry, sinceMs: number): boolean =>
  stat.mtime === mtime &&
  stat.mtimeNs === mtimeNs &&
  (stat.kind !== 'file' || stat.size === size) &&
  // `sinceMs` is rounded down to a whole millisecond.
  stat.ctime * 1000 + Math.floor(stat.ctimeNs / 1e6) <= sinceMs &&
  isSettled(stat, Date.now());

/** The contents of `CaptureRequest.unchanged`, by path. */
export function unchangedContents(
  { unchanged }: Pick<CaptureRequest, 'unchanged'>,
  chunks: ChunkFiles,
): Map<string, FileContent> {
  if (!unchanged?.paths.size) return new Map();
  const stored = new Map<string, FileContent | undefined>();
  for (const { entry, rows } of fileRowsOf(chunks, readRoot(chunks, unchanged.root).parts[0]))
    if (entry.kind === 'same') stored.set(printable(entry.path), stored.get(printable(firstPathOf(entry))));
    else if (entry.kind === 'file')
      stored.set(
        printable(entry.path),
        contentOf(rows, (id) => (chunks.exists(id) ? id : undefined)),
      );
  return new Map(
    [...unchanged.paths].map(([path, former]) => {
      const content = stored.get(former);
      if (content === undefined) throw new TaskOrgError('not_found', `the content of ${former} is not on this machine`);
      return [path, content];
    }),
  );
}

/** Undefined if one of the file's chunks is missing. */
function contentOf(rows: readonly Entry[], storedId: StoredId): FileContent | undefined {
  const pieces: Piece[] = [];
  for (const row of rows)
    for (const { chunk, from, length } of piecesOf(row)) {
      const id = chunk === undefined ? null : storedId(chunk);
      if (id === undefined) return undefined;
      pieces.push({ length, chunk: id, from, tag: undefined });
    }
  const [first] = rows as [Entry];
  return fileContent(pieces, first.size <= PACKED_BYTES ? first.digestOrTarget : undefined);
}

function xattrsIn({ xattrs: all }: Entry): Xattr[] {
  if (all.length === 0) return NONE;
  const found: Xattr[] = [];
  for (let i = 0; i + 1 < all.length; i += 2) {
    const name = textOf(all[i] as Uint8Array);
    if (isKeptXattr(name)) found.push({ name, value: all[i + 1] as Uint8Array });
  }
  return found;
}
