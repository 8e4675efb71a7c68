import { isBelow } from '#model/data-paths.ts';
import { hasErrno, isDiskDamage } from '#model/errors.ts';
import { bytesOfName, printable } from '#model/file-names.ts';
import { MAX_DIFFERING } from '#model/restore-needs.ts';
import type { FileCheckRequest, FileCheckResult } from '#ports/data-trees.ts';
import { PartDifference } from './changed-entries.ts';
import { closing, closingFd } from './closing.ts';
import type { FileRows } from './comparing.ts';
import { ContentCheck, type ExpectedContent, openUncached } from './content-check.ts';
import { Directories } from './directories.ts';
import { type Entry, firstPathOf, partNamed, readRoot } from './index-reader.ts';
import { hasMtimeOf, repairEntry } from './integrity.ts';
import { restoreCost } from './restore.ts';
import { flushFilesystem, statAt } from './system-calls.ts';
import { isInside } from './update-plan.ts';

// Compares selected files with a snapshot by content. Unlike integrity.ts, it reads only their part of the index, and can run while
// a task uses the directories.

export type FileCheckJob = Omit<FileCheckRequest, 'fetch'>;

/** A file, and the offsets of its pieces that are read. */
type Selected = readonly [file: FileRows, isRead: (offset: number) => boolean];

const ALL = (): boolean => true;

/** The files at and below a path in the part. A hard link stands for the first name of its file. */
function* filesAt({ newer }: PartDifference, top: string): Generator<Selected> {
  for (const entry of newer.entriesAt(top)) {
    const isLinkToOutside = entry.kind === 'same' && !isInside(firstPathOf(entry), top);
    const [file] = isLinkToOutside ? newer.entriesAt(firstPathOf(entry)) : [entry];
    if (file?.kind === 'file') yield [newer.withRows(file), ALL];
  }
}

/** What an update has written or moved, until `budget` is used up. */
function* filesWritten(changes: PartDifference, budget: { bytes: number }): Generator<Selected> {
  for (const change of changes) {
    if (budget.bytes <= 0) return;
    const offsets = new Set<number>();
    for (const { offset, length } of changes.piecesToWrite(change)) {
      if (budget.bytes <= 0) break;
      budget.bytes -= restoreCost({ files: Number(offsets.size === 0), sizeBytes: length });
      offsets.add(offset);
    }
    if (offsets.size > 0) yield [changes.newer.withRows(change.is as Entry), (offset) => offsets.has(offset)];
  }
}

/** Without `isExact`, a file that was modified since the snapshot does not count. Its cached pages are dropped all the same. */
function differs([file, isRead]: Selected, at: Directories, contents: ContentCheck, isExact: boolean): boolean {
  const { entry } = file;
  try {
    const directory = at.existing(entry.directory);
    if (directory === undefined || statAt(directory, entry.name)?.kind !== 'file') return false;
    const fd = openUncached(directory, file);
    if (fd === undefined) return false;
    return closingFd(fd, () => {
      const counts = (): boolean => {
        const stat = statAt(fd, '');
        return isExact || (stat?.size === entry.size && hasMtimeOf(stat, entry));
      };
      if (!counts()) return false;
      const [first] = contents.damagedPieces(file, fd, isRead);
      return first !== undefined && counts();
    });
  } catch (error) {
    if (isDiskDamage(error)) return true;
    // A peer that is not root cannot read every file that it has restored.
    if (hasErrno(error, 'EACCES')) return false;
    throw error;
  }
}

export function checkFiles(job: FileCheckJob, chunks: ExpectedContent, guard: () => void): FileCheckResult {
  const { root, paths, repairs, written } = job;
  const counts = { bytes: 0, readMs: 0, uncheckedFiles: 0 };
  const contents = new ContentCheck(chunks, false, counts, guard);
  const found = { count: 0, paths: [] as string[], repaired: 0 };
  const budget = { bytes: written?.maxBytes ?? 0 };
  const [older, newer] = [written ? readRoot(chunks, written.from).parts : [], readRoot(chunks, root).parts];
  for (const { name, path } of job.parts) {
    const part = partNamed(newer, name);
    if (part === undefined) continue;
    const changes = new PartDifference(chunks, partNamed(older, name), part);
    function* selected(): Generator<Selected> {
      for (const one of paths)
        if (isBelow(one, name)) yield* filesAt(changes, bytesOfName(one.slice(name.length + 1)).toString('latin1'));
      if (written) yield* filesWritten(changes, budget);
    }
    closing(new Directories(path), (at) => {
      const repairedBefore = found.repaired;
      for (const one of selected()) {
        guard();
        if (!differs(one, at, contents, written !== undefined)) continue;
        const [file] = one;
        if (repairs) repairEntry({ keepEdits: written === undefined }, file, at.fd(file.entry.directory), contents);
        if (repairs && !differs([file, ALL], at, contents, true)) found.repaired++;
        else if (found.count++ < MAX_DIFFERING) found.paths.push(`${name}/${printable(file.entry.path)}`);
      }
      if (found.repaired > repairedBefore) flushFilesystem(at.fd(''));
    });
  }
  return { ...found, readBytes: counts.bytes };
}
