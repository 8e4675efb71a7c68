import type { PartTree } from './index-writer.ts';
import type { TreeNode } from './tree-node.ts';

export const lengthOf = (node: TreeNode): number =>
  node.content?.pieces.reduce((sum, piece) => sum + piece.length, 0) ?? 0;

/**
 * Makes the trees fit for an index although the `unread` files were skipped. A file without content of its size is omitted, and
 * its directory is listed again by the next scan. Any other keeps its earlier content, and is still not `known`.
 */
export function omitUnread(
  parts: readonly PartTree[],
  unread: readonly TreeNode[],
): { readonly bytes: number; readonly omittedBytes: number } {
  let bytes = 0;
  for (const { stat } of unread) bytes += stat.size;
  let omittedBytes = 0;
  // Also a file that changed while it was read.
  const isIncomplete = (node: TreeNode): boolean =>
    node.kind === 'file' && !node.known && (node.content === undefined || lengthOf(node) !== node.stat.size);
  const waiting = parts.map(({ root }) => root);
  for (let node = waiting.pop(); node !== undefined; node = waiting.pop()) {
    const kept = node.children.filter((child) => !isIncomplete(child));
    if (kept.length < node.children.length) {
      for (const child of node.children) if (isIncomplete(child)) omittedBytes += child.stat.size;
      node.children = kept;
      node.known = false;
    }
    for (const child of kept) if (child.kind === 'directory') waiting.push(child);
  }
  return { bytes, omittedBytes };
}
