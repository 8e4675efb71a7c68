import type { ChunkId } from '../../model/backups.ts';
import type { ChunkLoader } from '../../ports/chunks.ts';
import { compareNames, type FileRows } from './comparing.ts';
import { type Entry, entriesOfLeaf, leavesOf } from './index-reader.ts';
import { areEqual } from './reusing.ts';
import { broken, type Part } from './snapshot-format.ts';

// Finds the entries in which two snapshots of a part differ, metadata included. Leaves that both have are not read.

export interface ChangedEntry {
  readonly path: string;
  /** Undefined if the entry was added. A file's `more` rows are missing if they are in a shared leaf. */
  readonly was: FileRows | undefined;
  /** Undefined if it was removed. */
  readonly is: FileRows | undefined;
}

/** In tree order. */
export function* changedEntries(chunks: ChunkLoader, older: Part, newer: Part): Generator<ChangedEntry> {
  const [oldLeaves, newLeaves] = [new Set(leavesOf(chunks, older)), new Set(leavesOf(chunks, newer))];
  const before = filesIn(chunks, oldLeaves, newLeaves);
  const after = filesIn(chunks, newLeaves, oldLeaves);
  let a = before.next().value;
  let b = after.next().value;
  while (a !== undefined || b !== undefined) {
    const order = a === undefined ? 1 : b === undefined ? -1 : compareNames(a.entry.path, b.entry.path);
    const [was, is] = [order <= 0 ? a : undefined, order >= 0 ? b : undefined];
    if (was === undefined || is === undefined || !isSame(was.entry, is.entry))
      yield { path: ((was ?? is) as FileRows).entry.path, was, is };
    if (order <= 0) a = before.next().value;
    if (order >= 0) b = after.next().value;
  }
}

/** The entries that begin in one of the `leaves` that is not `shared`. Throws unless their paths ascend. */
function* filesIn(
  chunks: ChunkLoader,
  leaves: ReadonlySet<ChunkId>,
  shared: ReadonlySet<ChunkId>,
): Generator<FileRows, undefined, undefined> {
  let open: FileRows | undefined;
  for (const id of leaves) {
    if (shared.has(id)) continue;
    for (const entry of entriesOfLeaf(chunks, id)) {
      if (entry.kind === 'more') {
        if (open?.entry.path === entry.path) open.rows.push(entry);
        continue;
      }
      if (open !== undefined && compareNames(open.entry.path, entry.path) >= 0)
        throw broken(id, 'names that are not in order');
      if (open !== undefined) yield open;
      open = { entry, rows: [entry] };
    }
  }
  if (open !== undefined) yield open;
  return undefined;
}

export const hasSameContent = (a: Entry, b: Entry): boolean =>
  a.kind === b.kind && a.size === b.size && Buffer.compare(a.digestOrTarget, b.digestOrTarget) === 0;

const isSame = (a: Entry, b: Entry): boolean =>
  hasSameContent(a, b) &&
  (['mode', 'uid', 'gid', 'mtime', 'mtimeNs'] as const).every((key) => a[key] === b[key]) &&
  areEqual(a.xattrs, b.xattrs);
