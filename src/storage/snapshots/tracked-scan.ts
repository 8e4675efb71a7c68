import { statOfHandle } from './fanotify.ts';
import { splitPath } from './index-reader.ts';
import { escapesEvents, type PartWatch } from './part-watch.ts';
import type { PartialTree } from './segmented-cache.ts';
import { type FileStat, PATH_BYTES, statAt } from './system-calls.ts';
import { isSettled, NeedsFullScan, type OpenPath, recordChange, type Scan, sameStat } from './tree.ts';
import { addChild, childPath, TreeNode } from './tree-node.ts';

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

  /** `isStill`: nothing writes during this scan, so no later one would find what this one cannot. */
  scan(open: OpenPath, guard: () => void, into: Scan, isStill: boolean): void {
    const watch = this.#watch;
    watch.drain();
    if (watch.isLost || watch.needsFullScan) throw new NeedsFullScan();
    // Also visits the paths that are added meanwhile.
    for (const path of watch.subtrees) {
      guard();
      watch.subtrees.delete(path);
      this.#scanSubtree(path, open, into);
    }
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
      else if (isStill) throw new NeedsFullScan();
      // It may have been renamed since the queue was drained.
      else into.unsure++;
    }
  }

  /** Adds or removes the directory at `path`, and has all its former and present entries examined. */
  #scanSubtree(path: string, open: OpenPath, into: Scan): void {
    const [directory, name] = splitPath(path);
    const parent = this.#tree.find(directory);
    const at = parent?.kind === 'directory' ? open.fd(parent) : undefined;
    into.changed++;
    // Its directory has been renamed or removed too, which has an event of its own.
    if (parent === undefined || at === undefined) return;
    const stat = statAt(at, name);
    let node = this.#tree.findWithDescendants(path);
    if (node !== undefined && node.kind !== stat?.kind) {
      removeChild(parent, node);
      node = undefined;
    }
    if (stat === undefined) return;
    if (stat.kind !== 'directory') return this.#watch.use(path);
    if (!isTrackable(stat, path) || stat.device !== parent.stat.device || node?.leftOut) throw new NeedsFullScan();
    node ??= addChild(parent, new TreeNode(name, parent, stat));
    // Makes `#scanDirectory` record it.
    node.stat = { ...stat, ctime: 0 };
    const fd = open.fd(node);
    const names = fd === undefined ? undefined : this.#watch.enter(fd, path);
    if (fd === undefined || names === undefined) throw new NeedsFullScan();
    for (const child of node.children) {
      const below = childPath(path, child.name);
      if (child.kind === 'directory') this.#watch.subtrees.add(below);
      else this.#watch.use(below);
    }
    for (const child of names)
      if (statAt(fd, child)?.kind === 'directory') this.#watch.subtrees.add(childPath(path, child));
      else this.#watch.use(childPath(path, child));
  }

  #scanDirectory(path: string, open: OpenPath, into: Scan): void {
    const node = this.#tree.find(path);
    if (node?.kind !== 'directory') return;
    const fd = open.fd(node);
    const stat = fd === undefined ? undefined : statAt(fd, '');
    if (fd === undefined || stat?.inode !== node.stat.inode) throw new NeedsFullScan();
    if ((node.known || this.#settled.has(node)) && sameStat(stat, node.stat)) return;
    if (isSettled(stat, Date.now())) this.#settled.add(node);
    else this.#settled.delete(node);
    recordChange(node, stat, fd, '.', into);
  }

  #scanFile(path: string, open: OpenPath, into: Scan): FileStat | undefined {
    const [directory, name] = splitPath(path);
    let node = this.#tree.find(path);
    const parent = node?.parent ?? this.#tree.find(directory);
    if (parent?.kind !== 'directory' || node?.kind === 'directory') return void this.#watch.release(path);
    const fd = open.fd(parent);
    // A name that is not in the tree may have been one of those that the directory counts as left out.
    if (fd === undefined || (node === undefined && parent.leftOut > 0)) throw new NeedsFullScan();
    const stat = statAt(fd, name);
    if (stat !== undefined && (stat.kind === 'directory' || !isTrackable(stat, path))) throw new NeedsFullScan();
    if (node !== undefined && node.kind !== stat?.kind) {
      removeChild(parent, node);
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
const isTrackable = (stat: FileStat, path: string): boolean =>
  stat.kind !== 'special' && !escapesEvents(splitPath(path)[1], stat) && path.length < PATH_BYTES;

const removeChild = ({ children }: TreeNode, child: TreeNode): unknown => children.splice(children.indexOf(child), 1);

function orFullScan<T>(work: () => T): T {
  try {
    return work();
  } catch {
    throw new NeedsFullScan();
  }
}
