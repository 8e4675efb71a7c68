import type { ChunkId } from '../../model/backups.ts';
import type { ChunkFiles } from '../../ports/chunks.ts';
import type { DataPart } from '../../ports/data-trees.ts';
import type { CaptureJob } from './capture.ts';
import { fileRowsOf } from './comparing.ts';
import { PACKED_BYTES } from './contents.ts';
import { type Entry, piecesOf, readRoot, targetOf } from './index-reader.ts';
import type { LeafRows } from './index-writer.ts';
import type { RestoreJob } from './restore.ts';
import { mountIdentity } from './mount-identity.ts';
import { type ScanCache, emptyScanCache, readCacheFile, writeCacheFile } from './scan-cache.ts';
import { invalidateWastefulPacks } from './packs.ts';
import type { Root } from './snapshot-format.ts';
import { byteString, close, type FileStat, openDirectory, statAt, textOf, type Xattr } from './system-calls.ts';
import {
  type FileContent,
  isKeptXattr,
  isSettled,
  newNode,
  UNSCANNED,
  OpenPath,
  type Piece,
  type TreeNode,
} from './tree.ts';

// The first snapshot after a restore: what was laid out and not touched since is what the restored one says of it, so it is
// neither read nor stored again. A restore gives each file the time of its last change. Who writes to it later changes that time;
// who sets it back changes the file's ctime, which is then later than the restore. (Unless he does both within one tick of the
// clock after the restore's last touch. A flush, a stamp and the start of a copy lie in between.)

const VERSION = 'laid out 2';

interface RestoreCache {
  readonly version: typeof VERSION;
  readonly root: ChunkId;
  /** When the restore touched it last, in ms since 1970. */
  readonly touchedAt: number;
  readonly parts: readonly {
    readonly name: string;
    readonly mount: string | undefined;
    readonly device: number;
    readonly inode: number;
  }[];
}

type KnownJob = Pick<CaptureJob, 'previous' | 'cachePath' | 'parts'>;

/** To be called when a restore is done, and before anybody writes to what it laid out. */
export function recordRestored(path: string, job: Pick<RestoreJob, 'root' | 'parts'>, touchedAt: number): void {
  const parts = job.parts.flatMap(({ name, path }) => {
    const stat = directoryAt(path);
    return stat === undefined ? [] : [{ name, mount: mountIdentity(path), device: stat.device, inode: stat.inode }];
  });
  const cache: RestoreCache = { version: VERSION, root: job.root, touchedAt, parts };
  writeCacheFile(path, cache);
}

/** What is known of the parts because the `previous` snapshot was laid out there. Undefined when it was not, or its index is gone. */
export function loadRestoreCache(job: KnownJob, chunks: ChunkFiles, guard: () => void): ScanCache | undefined {
  const cache = readCacheFile(job.cachePath) as RestoreCache | undefined;
  if (cache?.version !== VERSION || cache.root !== job.previous) return undefined;
  try {
    return scanCacheOf(cache, job.parts, chunks, guard);
  } catch {
    guard(); // it may have been what threw
    return undefined;
  }
}

function scanCacheOf(
  cache: RestoreCache,
  parts: readonly DataPart[],
  chunks: ChunkFiles,
  guard: () => void,
): ScanCache {
  const here = new Map<ChunkId, boolean>();
  const hasChunk = (id: ChunkId): boolean => {
    const known = here.get(id) ?? chunks.has(id);
    here.set(id, known);
    return known;
  };
  const leaves: LeafRows = new Map();
  const found = readRoot(chunks, cache.root).parts.flatMap((part) => {
    const path = parts.find(({ name }) => name === part.name)?.path;
    const place = cache.parts.find(({ name }) => name === part.name);
    const stat = path === undefined ? undefined : directoryAt(path);
    // A container's layer is laid out in one place and lives in another.
    if (path === undefined || stat?.inode !== place?.inode || stat?.device !== place?.device) return [];
    if (mountIdentity(path) !== place?.mount) return [];
    const root = treeOf({ part, path, touchedAt: cache.touchedAt, chunks, hasChunk, leaves, guard });
    return [{ name: part.name, root }];
  });
  invalidateWastefulPacks(found);
  return { ...emptyScanCache(), root: cache.root, parts: found, leaves };
}

interface Source {
  readonly part: Root['parts'][number];
  readonly path: string;
  readonly touchedAt: number;
  readonly chunks: ChunkFiles;
  readonly hasChunk: (id: ChunkId) => boolean;
  /** Filled. */
  readonly leaves: LeafRows;
  readonly guard: () => void;
}

/** What stands there, with what the index says of it. What was changed since is not known, and compared with it by whoever reads it. */
function treeOf({ part, path, touchedAt, chunks, hasChunk, leaves, guard }: Source): TreeNode {
  const top = newNode('', undefined, UNSCANNED);
  const open = new OpenPath(top, path);
  /** The directories above the present entry. */
  const above = [{ path: '', node: top }];
  /** Of files with several names, by inode. */
  const firsts = new Map<number, TreeNode>();
  try {
    for (const { entry, rows } of fileRowsOf(chunks, part)) {
      guard();
      const { directory } = entry;
      for (const { leaf } of rows) if (hasChunk(leaf.id)) leaves.set(leaf.id, leaf.rowCount);
      while (above.length > 1 && !`${directory}/`.startsWith(`${above.at(-1)?.path}/`)) above.pop();
      const parent = above.at(-1);
      const fd = parent?.path === directory ? open.fd(parent.node) : undefined;
      const stat = fd === undefined ? undefined : statAt(fd, entry.name);
      // Gone, or something else stands in its place: the directory's time shows it.
      if (parent === undefined || stat?.kind !== (entry.kind === 'same' ? 'file' : entry.kind)) continue;
      const node = entry.path === '' ? top : newNode(entry.name, parent.node, stat);
      if (node !== top) parent.node.children.push(node);
      if (entry.kind === 'directory' && node !== top) above.push({ path: entry.path, node });
      const content = stat.kind === 'file' ? contentOf(rows, hasChunk) : undefined;
      const first = entry.kind === 'same' ? firsts.get(stat.inode) : undefined;
      if (stat.links > 1 && entry.kind === 'file') firsts.set(stat.inode, node);
      const isAsRestored =
        isUntouched(stat, entry, touchedAt) && (stat.kind !== 'file' || (first ?? { content }).content !== undefined);
      node.stat = isAsRestored ? stat : { ...stat, ctime: 0 };
      node.known = isAsRestored;
      node.content = entry.kind === 'same' ? first?.content : content;
      node.xattrs = entry.kind === 'same' ? (first?.xattrs ?? []) : xattrsIn(entry);
      node.target = entry.kind === 'link' ? targetOf(entry) : undefined;
      const hasMetadata = stat.mode === entry.mode && stat.uid === entry.uid && stat.gid === entry.gid;
      node.leaf = isAsRestored && hasMetadata ? rows.at(-1)?.leaf.id : undefined;
    }
  } finally {
    open.close();
  }
  return top;
}

/** Not changed since the restore, nor so lately that another change would not show. */
const isUntouched = (stat: FileStat, { mtime, mtimeNs, size }: Entry, touchedAt: number): boolean =>
  stat.mtime === mtime &&
  stat.mtimeNs === mtimeNs &&
  (stat.kind !== 'file' || stat.size === size) &&
  // `touchedAt` is rounded down to a whole millisecond.
  stat.ctime * 1000 + Math.floor(stat.ctimeNs / 1e6) <= touchedAt &&
  isSettled(stat, Date.now());

/** Undefined when a chunk of it is not here. */
function contentOf(rows: readonly Entry[], hasChunk: (id: ChunkId) => boolean): FileContent | undefined {
  const pieces: Piece[] = [];
  for (const row of rows)
    for (const { chunk, from, length } of piecesOf(row)) {
      if (chunk !== undefined && !hasChunk(chunk)) return undefined;
      pieces.push({ length, chunk: chunk ?? null, from, tag: undefined });
    }
  const [first] = rows as [Entry];
  return { pieces, digest: first.size <= PACKED_BYTES ? first.digestOrTarget : undefined };
}

function xattrsIn({ xattrs: all }: Entry): Xattr[] {
  const found: Xattr[] = [];
  for (let i = 0; i + 1 < all.length; i += 2) {
    const name = textOf(all[i] as Uint8Array);
    if (isKeptXattr(name)) found.push({ name, value: all[i + 1] as Uint8Array });
  }
  return found;
}

function directoryAt(path: string): FileStat | undefined {
  const fd = openDirectory(undefined, byteString(path));
  if (fd === undefined) return undefined;
  try {
    return statAt(fd, '');
  } finally {
    close(fd);
  }
}
