import { statOfHandle } from './fanotify.ts';
import { splitPath } from './index-reader.ts';
import type { PartWatch } from './part-watch.ts';
import type { PartialTree } from './segmented-cache.ts';
import { type FileStat, PATH_BYTES, statAt } from './system-calls.ts';
import { isSettled, NeedsFullScan, type OpenPath, recordChange, type Scan, sameStat } from './tree.ts';
import { addChild, TreeNode } from './tree-node.ts';

/** Like `scanTree`, but examines only the entries that a watch names. Throws NeedsFullScan for anything that it cannot prove. */
export class TrackedScan {
  readonly #tree: PartialTree;
  readonly #watch: PartWatch;
  /** Takes the place of `known` for directories. They are not listed here, so they stay unknown, and the next full scan lists them. */
  readonly #settled = new Set<TreeNode>();

  constructor(tree: PartialTree, watch: PartWatch) {
    this.#tree = tree;
    this.#watch = watch;
  }

  scan(open: OpenPath, guard: () => void, into: Scan, isPaused: boolean): void {
    const watch = this.#watch;
    watch.drain();
    if (watch.isLost || watch.needsFullScan) throw new NeedsFullScan();
    for (const path of watch.directories.keys()) {
      guard();
      this.#scanDirectory(path, open, into);
    }
    const inodes = new Set<number | undefined>();
    for (const path of [...watch.files.keys()].sort()) {
      guard();
      inodes.add(this.#scanFile(path, open, into)?.inode);
    }
    // A file may have been written under a temporary hard link, while its lasting name had no event.
    for (const file of watch.unaccounted) {
      guard();
      const stat = orFullScan(() => statOfHandle(open.fd(this.#tree.root) as number, file));
      if (stat === undefined || stat.links === 0 || inodes.has(stat.inode)) watch.unaccounted.delete(file);
      else if (isPaused) throw new NeedsFullScan();
      // It may have been renamed since the queue was drained.
      else into.unsure++;
    }
  }

  #scanDirectory(path: string, open: OpenPath, into: Scan): void {
    const node = this.#tree.find(path);
    const fd = node && open.fd(node);
    const stat = fd === undefined ? undefined : statAt(fd, '');
    if (node === undefined || fd === undefined || stat?.inode !== node.stat.inode) throw new NeedsFullScan();
    if ((node.known || this.#settled.has(node)) && sameStat(stat, node.stat)) return;
    if (isSettled(stat, Date.now())) this.#settled.add(node);
    else this.#settled.delete(node);
    recordChange(node, stat, fd, '.', into);
  }

  #scanFile(path: string, open: OpenPath, into: Scan): FileStat | undefined {
    const [directory, name] = splitPath(path);
    let node = this.#tree.find(path);
    const parent = node?.parent ?? this.#tree.find(directory);
    const fd = parent && open.fd(parent);
    // A name that is not in the tree may have been one of those that the directory counts as left out.
    if (parent === undefined || fd === undefined || (node === undefined && parent.leftOut > 0))
      throw new NeedsFullScan();
    const stat = statAt(fd, name);
    if (node?.kind === 'directory' || (stat !== undefined && !isTrackable(stat, path))) throw new NeedsFullScan();
    if (node !== undefined && node.kind !== stat?.kind) {
      parent.children.splice(parent.children.indexOf(node), 1);
      node = undefined;
      into.changed++;
    }
    if (stat === undefined) return undefined;
    if (node === undefined) {
      node = addChild(parent, new TreeNode(name, parent, stat));
      into.changed++;
    }
    if (!node.known || !sameStat(stat, node.stat)) recordChange(node, stat, fd, name, into);
    return stat;
  }
}

/** The full scan reports a path that is too long. */
const isTrackable = ({ kind, links }: FileStat, path: string): boolean =>
  kind !== 'directory' && kind !== 'special' && links <= 1 && path.length < PATH_BYTES;

function orFullScan<T>(work: () => T): T {
  try {
    return work();
  } catch {
    throw new NeedsFullScan();
  }
}
