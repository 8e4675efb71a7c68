import { createHash } from 'node:crypto';
import { bytesOfName } from '#model/file-names.ts';
import type { TreeMeasure, TreeSelection } from '#ports/data-trees.ts';
import { closing } from './closing.ts';
import { textOf } from './system-calls.ts';
import { isSettled, newScan, OpenPath, scanTree } from './tree.ts';
import { TreeNode, UNSCANNED } from './tree-node.ts';

/** The form in which a scan compares paths. */
export const scannedPaths = (paths: readonly string[] | undefined): Set<string> | undefined =>
  paths && new Set(paths.map((path) => textOf(bytesOfName(path))));

/** Scans as a capture would, but reads no content and keeps no cache. */
export function measureTrees({ parts, paths, excluded }: TreeSelection, guard: () => void): TreeMeasure {
  const begunAt = Date.now();
  const digest = createHash('sha256');
  let sizeBytes = 0;
  let isProof = true;
  for (const { path } of parts) {
    const root = new TreeNode('', undefined, UNSCANNED);
    const scan = { ...newScan(), paths: scannedPaths(paths), excluded: scannedPaths(excluded) };
    closing(new OpenPath(root, path), (open) => scanTree(root, open, guard, scan));
    const linked = new Set<number>();
    const waiting = [root];
    for (let node = waiting.pop(); node !== undefined; node = waiting.pop()) {
      const { stat } = node;
      for (const child of node.children) waiting.push(child);
      // With `paths`, the other entries of the directory are of no interest, and nor are the times that they give it.
      if (node === root && paths !== undefined) continue;
      digest.update(`${node.name}/${stat.inode} ${stat.size} ${stat.ctime} ${stat.ctimeNs}/`);
      isProof &&= isSettled(stat, begunAt);
      if (node.kind !== 'file' || linked.has(stat.inode)) continue;
      if (stat.links > 1) linked.add(stat.inode);
      sizeBytes += stat.size;
    }
  }
  return { sizeBytes, ...(isProof && { fingerprint: digest.digest('hex') }) };
}
