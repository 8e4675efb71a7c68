import type { FilesRequest } from '#model/backups.ts';
import type { ChunkLoader } from '#ports/chunks.ts';
import { isTransient } from './busy-files.ts';
import { hasSameContent, PartDifference } from './changed-entries.ts';
import { type Entry, partNamed, readRoot } from './index-reader.ts';
import type { Root } from './snapshot-format.ts';

// Finds out whether lost files have been put back. An application that has only filled its emptied volume with defaults must not pass.

/** The application goes on working, so this many of its files may be gone or overwritten, and this share of all at most. */
const TOLERATED = { files: 9, share: 1 / 50 } as const;
/** So many files must have come back, or this share of the files or bytes. */
const RETURNED = { files: 10, share: 1 / 4 } as const;

interface Difference {
  readonly part: string;
  readonly was: Entry;
  readonly is: Entry | undefined;
}

/** The files of `older` whose content `newer` does not have at their path. */
function* differences(chunks: ChunkLoader, older: Root, newer: Root, guard: () => void): Generator<Difference> {
  for (const part of older.parts.filter(({ name }) => name !== 'memory'))
    for (const { was, is } of new PartDifference(chunks, part, partNamed(newer.parts, part.name))) {
      guard();
      if (was?.kind === 'file' && !isTransient(was.path) && !(is && hasSameContent(was, is)))
        yield { part: part.name, was, is };
    }
}

const hasSurvived = ({ was, is }: Difference): boolean => is?.kind === 'file' && is.size >= was.size / 2;
const keyOf = ({ part, was }: Difference): string => `${part}/${was.path}`;

/** Beyond this many changed files, the loss is left to the owner. It bounds the memory. */
const MAX_CHANGED = 100_000;

/** True if files that one of `between` lacked are back, no settled file is missing, and the files that still differ were never lost. */
export function hasFilesOf(chunks: ChunkLoader, request: FilesRequest, guard: () => void): boolean {
  const older = readRoot(chunks, request.from);
  let spareFiles = Math.min(TOLERATED.files, older.files * TOLERATED.share);
  let spareBytes = older.sizeBytes * TOLERATED.share;
  /** By key: whether the file is still there. */
  const changed = new Map<string, boolean>();
  for (const one of differences(chunks, older, readRoot(chunks, request.root), guard)) {
    const isSettled = one.was.mtime * 1000 < request.settledBefore;
    if ((isSettled && one.is === undefined) || changed.size >= MAX_CHANGED) return false;
    changed.set(keyOf(one), one.is !== undefined);
    if (!isSettled && hasSurvived(one)) continue;
    spareFiles--;
    spareBytes -= one.was.size;
    if (spareFiles < 0 || spareBytes < 0) return false;
  }
  let hasReturned = false;
  for (const root of request.between) {
    let files = 0;
    let sizeBytes = 0;
    for (const one of differences(chunks, older, readRoot(chunks, root), guard)) {
      const isThere = changed.get(keyOf(one));
      // It was lost, and something else has taken its place.
      if (isThere && !hasSurvived(one)) return false;
      if (isThere !== undefined) continue;
      files++;
      sizeBytes += one.was.size;
    }
    const share = Math.max(files / older.files, sizeBytes / Math.max(1, older.sizeBytes));
    hasReturned ||= files >= RETURNED.files || share >= RETURNED.share;
  }
  return hasReturned;
}
