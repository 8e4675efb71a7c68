import type { ChunkId } from '../../model/backups.ts';
import { TaskOrgError } from '../../model/errors.ts';
import type { ChunkLoader } from '../../ports/chunks.ts';
import type { DataPart } from '../../ports/data-trees.ts';
import { compareNames, type FileRows, fileRowsOf } from './comparing.ts';
import { Directories } from './directories.ts';
import { type Entry, entriesOf, dataBytes, isLarge, readRoot } from './index-reader.ts';
import type { Root } from './snapshot-format.ts';
import { statAt } from './system-calls.ts';

// What an earlier snapshot left in directories beside those of a restore: files that are the same are moved over, large ones too, to be
// written only where they differ. All of it must stand there as it was left, or nothing is taken.

export interface Former {
  readonly root: ChunkId;
  readonly parts: readonly DataPart[];
}

type Part = Root['parts'][number];

/** A part and the directory it goes into. */
export interface Target {
  readonly part: Part;
  readonly path: string;
  readonly former?: { readonly part: Part; readonly path: string };
}

export interface Reused {
  readonly was: FileRows;
  /** Its content is the same; else it is a large file that differs in places. */
  readonly isWhole: boolean;
}

/** An earlier snapshot's part beside the present one. */
export class FormerFiles {
  readonly #files: Iterator<FileRows, undefined>;
  #next: FileRows | undefined;
  constructor(chunks: ChunkLoader, { former }: Target) {
    this.#files = fileRowsOf(chunks, former?.part);
    this.#next = this.#files.next().value;
  }

  /** What can be taken for a file. To be asked for in the order of the tree. */
  of(entry: Entry): Reused | undefined {
    while (this.#next !== undefined && compareNames(this.#next.entry.path, entry.path) < 0)
      this.#next = this.#files.next().value;
    const was = this.#next;
    if (was?.entry.path !== entry.path || was.entry.kind !== 'file') return undefined;
    // One that the file has no more would stay.
    if (!areEqual(entry.xattrs, was.entry.xattrs)) return undefined;
    const isWhole = entry.size === was.entry.size && areEqual([entry.digestOrTarget], [was.entry.digestOrTarget]);
    return isWhole || isLarge(entry) ? { was, isWhole } : undefined;
  }
}

const areEqual = (a: readonly Uint8Array[], b: readonly Uint8Array[]): boolean =>
  a.length === b.length && a.every((bytes, i) => Buffer.compare(bytes, b[i] as Uint8Array) === 0);

export function withFormer(
  targets: readonly Target[],
  former: Former | undefined,
  chunks: ChunkLoader,
): readonly Target[] {
  if (former === undefined) return targets;
  const { parts } = readRoot(chunks, former.root);
  return targets.map((target) => {
    const part = parts.find(({ name }) => name === target.part.name);
    const path = former.parts.find(({ name }) => name === target.part.name)?.path;
    return part === undefined || path === undefined ? target : { ...target, former: { part, path } };
  });
}

/** Bytes on the disk that the files taken bring along. Throws when one of them is not as it was left. */
export function reusedBytes(target: Target, chunks: ChunkLoader): number {
  if (target.former === undefined) return 0;
  const files = new FormerFiles(chunks, target);
  const at = new Directories(target.former.path);
  let bytes = 0;
  try {
    for (const leaf of entriesOf(chunks, target.part))
      for (const entry of leaf) {
        const reused = entry.kind === 'file' ? files.of(entry) : undefined;
        if (reused === undefined) continue;
        const { mtime, mtimeNs, size } = reused.was.entry;
        const stat = statAt(at.fd(entry.directory), entry.name);
        const isAsLeft =
          stat?.kind === 'file' && stat.size === size && stat.mtime === mtime && stat.mtimeNs === mtimeNs;
        // Another name of it may be anybody's: it is not written to.
        if (!isAsLeft || (!reused.isWhole && stat.links > 1))
          throw new TaskOrgError('refused', 'what an earlier snapshot left was changed since');
        const formerBytes = reused.was.rows.reduce((sum, row) => sum + dataBytes(row), 0);
        bytes += Math.min(formerBytes, entry.size);
      }
  } finally {
    at.close();
  }
  return bytes;
}
