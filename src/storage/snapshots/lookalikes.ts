import { hash } from 'node:crypto';
import type { Entry } from './index-reader.ts';
import type { TreeNode } from './tree-node.ts';

// Renaming a directory does not change the times of what is in it. So an entry that looks unchanged may have come from another
// directory, where it had the same name, size and time. README.md has the argument.

/** Bytes of a hash that fit into a number. */
const NUMBER_BYTES = 6;

const keyOf = (name: string, size: number, { mtime, mtimeNs }: Pick<Entry, 'mtime' | 'mtimeNs'>): number =>
  hash('sha1', `${size} ${mtime} ${mtimeNs} ${name}`, 'buffer').readUIntBE(0, NUMBER_BYTES);

/** Collects a snapshot's entries in directories that may have been renamed, and finds those that could be mistaken for each other. */
export class Lookalikes {
  /** By key: the content's digest. NaN, which equals nothing, unless the digest describes all of the entry. */
  readonly #digests = new Map<number, number>();
  readonly #ambiguous = new Set<number>();
  readonly #nodes: TreeNode[] = [];

  /** `node` is what is at the entry's path now, if that looks unchanged. */
  add(entry: Entry, node?: TreeNode): void {
    const { kind, xattrs, digestOrTarget } = entry;
    const isPlain = kind === 'file' && xattrs.length === 0 && digestOrTarget.length >= NUMBER_BYTES;
    const digest = isPlain ? Buffer.from(digestOrTarget).readUIntBE(0, NUMBER_BYTES) : Number.NaN;
    const key = keyOf(entry.name, entry.size, entry);
    if (this.#digests.has(key) && this.#digests.get(key) !== digest) this.#ambiguous.add(key);
    this.#digests.set(key, digest);
    if (node !== undefined) this.#nodes.push(node);
  }

  /** The nodes that may be another entry than the one at their path. Call it after all entries were added. */
  ambiguous(): TreeNode[] {
    if (this.#ambiguous.size === 0) return [];
    return this.#nodes.filter(({ name, kind, stat }) =>
      this.#ambiguous.has(keyOf(name, kind === 'file' ? stat.size : 0, stat)),
    );
  }
}
