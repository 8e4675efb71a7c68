import type { ChunkId } from '../../model/backups.ts';
import type { PartTree } from './index-writer.ts';
import type { TreeNode } from './tree.ts';

// Small files share chunks. When most of a chunk's files have changed since, the rest keeps it alive; and a capture that finds one
// small file changed makes a chunk for it alone. Such files are read and packed anew, so that both stay rare.

/** A pack is poor when less than this share of it is still in use. */
const USED_SHARE = 0.3;
/** Or when it is smaller than this, and there are many such. */
const SMALL_BYTES = 32 * 1024;
const MANY_SMALL = 64;

interface Pack {
  readonly files: TreeNode[];
  usedBytes: number;
  endsAt: number;
}

/** What was in poor packs is taken to be unknown. */
export function invalidateWastefulPacks(parts: readonly PartTree[]): void {
  const packs = new Map<ChunkId, Pack>();
  const waiting = parts.map((part) => part.root);
  for (let node = waiting.pop(); node !== undefined; node = waiting.pop()) {
    for (const child of node.children) waiting.push(child);
    const piece = node.content?.digest === undefined ? undefined : node.content.pieces[0];
    if (piece === undefined || piece.chunk === null) continue;
    const pack = packs.get(piece.chunk) ?? { files: [], usedBytes: 0, endsAt: 0 };
    packs.set(piece.chunk, pack);
    pack.files.push(node);
    pack.usedBytes += piece.length;
    pack.endsAt = Math.max(pack.endsAt, piece.from + piece.length);
  }
  const small = [...packs.values()].filter((pack) => pack.usedBytes < SMALL_BYTES);
  const wasteful = [...packs.values()].filter((pack) => pack.usedBytes < USED_SHARE * pack.endsAt);
  for (const pack of small.length > MANY_SMALL ? [...wasteful, ...small] : wasteful)
    for (const file of pack.files) {
      file.content = undefined;
      file.known = false;
    }
}
