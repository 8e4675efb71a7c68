import { TaskOrgError } from '#model/errors.ts';
import {
  byteString,
  close,
  type FileStat,
  isUnchanged,
  linkTarget,
  namesIn,
  openDirectory,
  PATH_BYTES,
  setXattr,
  statAt,
  textOf,
  type Xattr,
  xattrsOf,
} from './system-calls.ts';
import { formatBytes } from '#model/human-units.ts';
import { childPath, pathOf, TreeNode } from './tree-node.ts';

// The scan that updates the recorded state of a directory tree from the disk.

/** Limit per data set. */
export const MAX_FILES = 5_000_000;

/**
 * File times come from a clock that ticks only every few milliseconds. A file read less than this after a change may change again
 * with the same time. Such a read is used only if nothing could write, and the file is never marked `known`.
 */
export const RACY_MS = 40;

/** A pause cannot check more entries than this in time. */
export const MANY_CHANGES = 50_000;

/** The unit of `stat.blocks`, whatever the file system's block size. */
const BLOCK_BYTES = 512;

/** Ends a capture that examines only tracked changes. A capture that scans everything takes its place. */
export class NeedsFullScan extends Error {}

/** Marks a directory in a container's layer that hides the image's directory of the same name. */
const OPAQUE = 'trusted.overlay.opaque';

/** The attributes that belong to the data. Security labels and overlayfs's bookkeeping are specific to this machine. */
export const isKeptXattr = (name: string): boolean =>
  name.startsWith('user.') || name.startsWith('system.posix_acl_') || name === 'security.capability' || name === OPAQUE;

export const keptXattrsOf = (path: Uint8Array): readonly Xattr[] => xattrsOf(undefined, textOf(path), isKeptXattr);

/** Like a restore, it skips what the file system or this process's privileges do not allow. Does not follow a link at `path`. */
export function setKeptXattr(path: Uint8Array, xattr: Xattr): void {
  if (isKeptXattr(xattr.name)) setXattr(undefined, textOf(path), xattr);
}

/** The open directories from a part's root down to the current one. Each is opened from its parent, never through a symbolic link. */
export class OpenPath {
  readonly #open: { readonly node: TreeNode; readonly fd: number }[] = [];
  constructor(root: TreeNode, path: string) {
    const fd = openDirectory(undefined, byteString(path));
    if (fd === undefined)
      throw new TaskOrgError('not_found', `there is no directory ${path}`, {
        hint: 'a part of a data set must be a directory itself, not a link to one',
      });
    this.#open.push({ node: root, fd });
  }

  /** Undefined if the directory was removed or replaced. Valid until the next call. */
  fd(directory: TreeNode): number | undefined {
    const at = this.#open.findLastIndex((o) => o.node === directory);
    if (at >= 0) {
      this.#shorten(at + 1);
      return this.#open[at]?.fd;
    }
    const parent = directory.parent === undefined ? undefined : this.fd(directory.parent);
    const fd = parent === undefined ? undefined : openDirectory(parent, directory.name);
    if (fd !== undefined) this.#open.push({ node: directory, fd });
    return fd;
  }

  #shorten(to: number): void {
    while (this.#open.length > to) close((this.#open.pop() as { fd: number }).fd);
  }

  close(): void {
    this.#shorten(0);
  }
}

export interface Scan {
  /** Files to read, in tree order: new, changed or not `known`. */
  readonly todo: TreeNode[];
  /** Entries that differ from the record, including files. */
  changed: number;
  /** Entries that look unchanged, but may have been written again within one clock tick. */
  unsure: number;
  files: number;
  /** If set, only these and entries that are not `known` are checked. The rest is assumed unchanged. */
  readonly only: ReadonlySet<TreeNode> | undefined;
  /** Entries that differed from the record, or were checked under `only`. Without `only`, it stops growing above MANY_CHANGES. */
  readonly seen: Set<TreeNode>;
  /** If set, entries with other paths are treated as absent. */
  readonly paths?: ReadonlySet<string> | undefined;
  /** These entries are left out without a system call, which could hang on a mount point. */
  readonly excluded?: ReadonlySet<string> | undefined;
}

export const newScan = (only?: ReadonlySet<TreeNode>): Scan => ({
  todo: [],
  changed: 0,
  unsure: 0,
  files: 0,
  only,
  seen: new Set(),
});

/**
 * Updates the tree from the disk, except for file contents. A scan that finds no change proves that the whole tree was as
 * recorded when the scan began, because an entry that changed before its turn would have shown it.
 */
export function scanTree(root: TreeNode, open: OpenPath, guard: () => void, into: Scan): void {
  const fd = open.fd(root);
  const stat = fd === undefined ? undefined : statAt(fd, '');
  if (fd === undefined || stat === undefined) throw new TaskOrgError('not_found', 'the directory is gone');
  into.seen.add(root);
  if (stat.device !== root.stat.device) markAllUnknown(root);
  if (!root.known || !sameStat(stat, root.stat)) recordChange(root, stat, fd, '.', into);
  // Not recursive: a tree may be two thousand directories deep.
  const waiting: TreeNode[] = [root];
  for (let node = waiting.pop(); node !== undefined; node = waiting.pop()) {
    guard();
    const directories = scanDirectory(node, open, into);
    for (let i = directories.length - 1; i >= 0; i--) waiting.push(directories[i] as TreeNode);
    if (into.files > MAX_FILES)
      throw new TaskOrgError('too_large', `more than ${MAX_FILES} files in one data set`, {
        hint: 'divide the task, or keep fewer files in its volumes',
      });
  }
}

/** The file system was mounted again: every entry is examined again. */
export function markAllUnknown(root: TreeNode): void {
  const waiting = [root];
  for (let node = waiting.pop(); node !== undefined; node = waiting.pop()) {
    node.known = false;
    for (const child of node.children) waiting.push(child);
  }
}

/** Throws too_large. Call it before the layer's files are read. */
export function checkLayerSize(layer: TreeNode, maxBytes: number): void {
  let bytes = 0;
  const waiting: TreeNode[] = [layer];
  for (let node = waiting.pop(); node !== undefined; node = waiting.pop()) {
    if (node.kind === 'file') bytes += (node.stat.blocks * BLOCK_BYTES) / Math.max(1, node.stat.links);
    for (const child of node.children) waiting.push(child);
  }
  if (bytes > maxBytes)
    throw new TaskOrgError(
      'too_large',
      `the container has ${formatBytes(bytes)} in its writable layer, of which ${formatBytes(maxBytes)} are backed up at most`,
      { hint: 'write to a volume instead, delete unneeded files, or leave `layer` out of backup.what' },
    );
}

/** Returns the subdirectories, in order. */
function scanDirectory(node: TreeNode, open: OpenPath, into: Scan): TreeNode[] {
  const { only, excluded } = into;
  // An entry can become excluded, or cease to be, without any change of its directory.
  if (excluded !== undefined && only === undefined && (node.leftOut > 0 || hasExcluded(node, excluded)))
    node.known = false;
  const isSkipped = (child: TreeNode): boolean => only !== undefined && child.known && !only.has(child);
  if (node.known && only !== undefined && node.children.every(isSkipped)) {
    into.files += node.children.length;
    return node.children.filter((child) => child.kind === 'directory');
  }
  const fd = open.fd(node);
  const directories: TreeNode[] = [];
  if (fd === undefined) return recordRemoval(node, into);
  if (!node.known && list(node, fd, into)) into.changed++;
  const children = node.children;
  let kept = 0;
  for (const was of children) {
    let child = was;
    if (only !== undefined && !isSkipped(child)) into.seen.add(child);
    if (!isSkipped(child) && (!child.known || !isUnchanged(fd, child.name, child.stat))) {
      const stat = statAt(fd, child.name);
      if (stat === undefined || isExcluded(node, stat)) {
        recordRemoval(node, into);
        continue;
      }
      if (stat.kind !== child.kind) child = new TreeNode(child.name, node, stat);
      recordChange(child, stat, fd, child.name, into);
    }
    children[kept++] = child;
    into.files++;
    if (child.kind === 'directory') directories.push(child);
  }
  children.length = kept;
  return directories;
}

function hasExcluded(node: TreeNode, excluded: ReadonlySet<string>): boolean {
  const path = pathOf(node);
  return excluded.size > 0 && node.children.some(({ name }) => excluded.has(childPath(path, name)));
}

/** Makes the next scan list the directory again. */
function recordRemoval(node: TreeNode, into: Scan): [] {
  node.known = false;
  into.changed++;
  return [];
}

/** Only a directory's device number marks a mount point: overlayfs gives files another number than their directories. */
const isExcluded = (directory: TreeNode, stat: FileStat): boolean =>
  stat.kind === 'special' || (stat.kind === 'directory' && stat.device !== directory.stat.device);

export function recordChange(node: TreeNode, stat: FileStat, fd: number, name: string, into: Scan): void {
  const now = Date.now();
  if (sameStat(stat, node.stat) && (stat.kind !== 'file' || node.content !== undefined)) into.unsure++;
  else into.changed++;
  if (into.only !== undefined || into.seen.size <= MANY_CHANGES) into.seen.add(node);
  node.stat = stat;
  node.leaf = undefined;
  if (stat.kind === 'file') {
    node.known = false;
    into.todo.push(node);
    return;
  }
  node.xattrs = xattrsOf(fd, name, isKeptXattr);
  if (stat.kind === 'link') node.target = linkTarget(fd, name) ?? '';
  // A directory becomes known only once its names have been listed.
  node.known = stat.kind !== 'directory' && isSettled(stat, now);
}

/** The entries outside `seen` that differ from the record. Does not modify the tree. */
export function changedSince(
  root: TreeNode,
  open: OpenPath,
  guard: () => void,
  seen: ReadonlySet<TreeNode>,
): TreeNode[] {
  const changed: TreeNode[] = [];
  const waiting: TreeNode[] = [root];
  for (let node = waiting.pop(); node !== undefined; node = waiting.pop()) {
    guard();
    const fd = open.fd(node);
    if (fd === undefined) {
      changed.push(node);
      continue;
    }
    for (const child of node.children) {
      if (!seen.has(child) && !isUnchanged(fd, child.name, child.stat)) changed.push(child);
      if (child.kind === 'directory') waiting.push(child);
    }
  }
  return changed;
}

/** True if any write after `atMs` will change the times. */
export const isSettled = (stat: FileStat, atMs: number): boolean =>
  stat.ctime * 1000 + stat.ctimeNs / 1e6 < atMs - RACY_MS;

/** Lists the directory again, keeping the nodes of existing children. Returns true if a child was removed. */
function list(node: TreeNode, fd: number, { paths, excluded }: Scan): boolean {
  const now = Date.now();
  const before = new Map(node.children.map((child) => [child.name, child]));
  const path = pathOf(node);
  const remainingBytes = PATH_BYTES - path.length - 1;
  const children: TreeNode[] = [];
  node.leftOut = 0;
  for (const name of namesIn(fd).sort()) {
    if (paths?.has(childPath(path, name)) === false) continue;
    if (excluded?.has(childPath(path, name))) {
      node.leftOut++;
      continue;
    }
    if (name.length > remainingBytes)
      throw new TaskOrgError('too_large', `a path in the data is longer than ${PATH_BYTES} bytes`);
    const old = before.get(name);
    const stat = old?.stat ?? statAt(fd, name);
    if (stat === undefined) continue;
    // A cached device number may be from an earlier mount. `scanDirectory` checks cached entries against the disk.
    if (old === undefined && isExcluded(node, stat)) node.leftOut++;
    else children.push(old ?? new TreeNode(name, node, stat));
    before.delete(name);
  }
  node.children = children;
  node.known = isSettled(node.stat, now);
  return before.size > 0;
}

export const sameStat = (a: FileStat, b: FileStat): boolean =>
  a.inode === b.inode &&
  a.size === b.size &&
  a.mtime === b.mtime &&
  a.mtimeNs === b.mtimeNs &&
  a.ctime === b.ctime &&
  a.ctimeNs === b.ctimeNs &&
  a.kind === b.kind &&
  a.device === b.device;
