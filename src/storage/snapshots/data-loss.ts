import type { DataLoss } from '#model/backups.ts';
import type { ChunkLoader } from '#ports/chunks.ts';
import type { LossRequest } from '#ports/data-trees.ts';
import { type ChangedEntry, hasSameContent, PartDifference } from './changed-entries.ts';
import { PACKED_BYTES } from './contents.ts';
import { isRecycled, isTransient } from './busy-files.ts';
import { type Entry, entriesOfLeaf, leavesOf, partNamed, readRoot } from './index-reader.ts';

// Measures how much content of one snapshot the next one has lost. Unless many files were removed, it reads only the index leaves
// in which they differ.

/** Of more lost files in a part, only so many are examined, at about 500 bytes each. They stand for the others. */
const MAX_EXAMINED = 100_000;
/** No file adds more than this part of the data to the rewritten or removed bytes, so that a few database files are no large loss. */
const MAX_FILE_SHARE = 1 / 100;
/** Encryption adds a header or padding of up to this size. */
const MAX_OVERHEAD_BYTES = 1024;
/** The whole index is searched for copies of removed files if that takes at most this many entries for each of them. */
const ENTRIES_PER_REMOVED = 1000;

interface LostFile {
  readonly size: number;
  readonly lostBytes: number;
  readonly isSettled: boolean;
  readonly isRecycled: boolean;
  /** In seconds. */
  readonly mtime: number;
  /** `moved` if its content exists under another name. */
  fate: 'removed' | 'rewritten' | 'moved';
}

/** `hasOlderKeys`: content that is read again is cut and encrypted with the newest key, so a large file's digest may change. */
export function measureLoss(
  chunks: ChunkLoader,
  request: LossRequest & { readonly hasOlderKeys: boolean },
  guard: () => void,
): DataLoss {
  const [older, newer] = [readRoot(chunks, request.from), readRoot(chunks, request.root)];
  const reference = request.reference && readRoot(chunks, request.reference);
  const [rewritten, lost] = [
    { files: 0, sizeBytes: 0 },
    { files: 0, sizeBytes: 0 },
  ];
  const transient = { files: 0, sizeBytes: 0 };
  const mtimes: number[] = [];
  let youngFiles = 0;
  let removedBytes = 0;
  function* allEntries(): Generator<Entry, void, undefined> {
    for (const part of newer.parts) for (const leaf of leavesOf(chunks, part)) yield* entriesOfLeaf(chunks, leaf);
  }
  for (const part of older.parts.filter(({ name }) => name !== 'memory')) {
    const changes = new PartDifference(chunks, part, partNamed(newer.parts, part.name));
    const { older: atStart } = new PartDifference(
      chunks,
      reference && partNamed(reference.parts, part.name),
      undefined,
    );
    const files = new LostFiles(changes, request.hasOlderKeys);
    let count = 0;
    for (const change of changes) {
      guard();
      const { was, is } = change;
      if (was?.kind !== 'file') continue;
      if (isTransient(was.path)) {
        transient.files += is === undefined ? 1 : 0;
        transient.sizeBytes += Math.max(0, was.size - (is?.size ?? 0));
        continue;
      }
      // A compaction leaves few files, but about the same bytes.
      if (is === undefined && newer.sizeBytes > 0 && isRecycled(was.path)) transient.files++;
      if (request.isReread && request.hasOlderKeys && is && files.keyOf(was) === files.keyOf(is)) continue;
      const lostBytes = bytesLost(changes, change, was);
      if (lostBytes === 0 || ++count > MAX_EXAMINED) continue;
      // A program that restores modification times would otherwise have the same file counted in every backup.
      const first = was.mtime * 1000 < request.settledBefore ? (atStart.rowAt(was.path) ?? was) : undefined;
      const isSettled =
        first !== undefined && (first.kind !== 'file' || first.mtime < was.mtime || hasSameContent(first, was));
      files.add(was, {
        size: was.size,
        mtime: was.mtime,
        lostBytes,
        isSettled,
        isRecycled: isRecycled(was.path),
        fate: is?.kind === 'file' ? 'rewritten' : 'removed',
      });
    }
    const weight = Math.max(1, count / MAX_EXAMINED);
    const isWorthSearching = files.removedCount * ENTRIES_PER_REMOVED >= newer.files;
    for (const { fate, isSettled, isRecycled, lostBytes, mtime } of files.traced(
      guard,
      isWorthSearching ? allEntries() : undefined,
    )) {
      if (fate === 'moved') continue;
      if (!isSettled || (isRecycled && fate === 'removed')) {
        youngFiles += weight;
        continue;
      }
      lost.files += weight;
      lost.sizeBytes += weight * lostBytes;
      if (mtimes.length < MAX_EXAMINED) mtimes.push(mtime);
      const countedBytes = weight * Math.min(lostBytes, older.sizeBytes * MAX_FILE_SHARE);
      if (fate === 'removed') removedBytes += countedBytes;
      else {
        rewritten.files += weight;
        rewritten.sizeBytes += countedBytes;
      }
    }
  }
  const rounded = ({ files, sizeBytes }: typeof lost) => ({
    files: Math.round(files),
    sizeBytes: Math.round(sizeBytes),
  });
  // Busy files among the lost ones must not make them look young.
  const quartile = mtimes.sort((a, b) => a - b)[(mtimes.length - 1) >> 2];
  return {
    rewritten: rounded(rewritten),
    lost: rounded(lost),
    youngFiles: Math.round(youngFiles),
    ...(quartile !== undefined && { modifiedAt: Math.max(0, quartile * 1000), removedBytes: Math.round(removedBytes) }),
    ...(transient.files + transient.sizeBytes > 0 && { transient }),
  };
}

/** The bytes of `was` that its path no longer has. An append cuts the last piece again, which loses nothing. */
function bytesLost(changes: PartDifference, { is }: ChangedEntry, was: Entry): number {
  if (is !== undefined && hasSameContent(was, is)) return 0;
  const kept = new Set<string | undefined>();
  for (const { chunk, from } of changes.newer.piecesOf(is)) kept.add(`${chunk} ${from}`);
  let bytes = 0;
  for (const { chunk, from, length, offset } of changes.older.piecesOf(was)) {
    const isAppendedTo = bytes === 0 && offset > 0 && offset + length === was.size && (is?.size ?? 0) > was.size;
    if (chunk !== undefined && !isAppendedTo && !kept.has(`${chunk} ${from}`)) bytes += length;
  }
  return bytes;
}

function addTo<K, V>(map: Map<K, V[]>, key: K, value: V): void {
  const values = map.get(key);
  if (values === undefined) map.set(key, [value]);
  else values.push(value);
}

/** Finds out whether the lost files of a part were moved, or rewritten under another name. */
class LostFiles {
  readonly #changes: PartDifference;
  readonly #hasOlderKeys: boolean;
  readonly #all: LostFile[] = [];
  readonly #byContent = new Map<string, LostFile[]>();
  /** The removed ones by path, and by path without its extension. */
  readonly #byPath = new Map<string, LostFile[]>();
  readonly #byStem = new Map<string, LostFile[]>();
  readonly #bySize = new Map<number, LostFile>();

  constructor(changes: PartDifference, hasOlderKeys: boolean) {
    this.#changes = changes;
    this.#hasOlderKeys = hasOlderKeys;
  }

  /** Equal for a file before and after a move. */
  keyOf({ size, mtime, mtimeNs, digestOrTarget }: Entry): string {
    return this.#hasOlderKeys && size > PACKED_BYTES
      ? `${size} ${mtime} ${mtimeNs}`
      : Buffer.from(digestOrTarget).toString('latin1');
  }

  add(was: Entry, file: LostFile): void {
    this.#all.push(file);
    // With older keys, a file that was overwritten with its size and time restored would match itself.
    if (file.fate === 'removed' || !this.#hasOlderKeys) addTo(this.#byContent, this.keyOf(was), file);
    if (file.fate !== 'removed') return;
    addTo(this.#byPath, was.path, file);
    addTo(this.#byStem, was.path.replace(/\.[^./]+$/, ''), file);
    if (was.size > PACKED_BYTES) this.#bySize.set(was.size, file);
  }

  /** Of the files whose removal would be a loss. */
  get removedCount(): number {
    return this.#all.filter((one) => one.fate === 'removed' && one.isSettled && !one.isRecycled).length;
  }

  /** `everywhere`: all entries of the newer snapshot, to find files that were copied earlier, or moved to another part. */
  traced(guard: () => void, everywhere: Iterable<Entry> | undefined): readonly LostFile[] {
    if (this.#all.length === 0) return [];
    const { older, newer } = this.#changes;
    for (const entry of everywhere ?? newer.entriesOutside(older)) {
      guard();
      const file = entry.kind === 'file' ? this.#byContent.get(this.keyOf(entry))?.pop() : undefined;
      if (file !== undefined) file.fate = 'moved';
    }
    // This includes unchanged neighbours, because `x.jpg.locked` may have been written a backup before `x.jpg` was removed.
    for (const entry of newer.entriesOutside(older)) {
      guard();
      if (entry.kind === 'file') this.#matchName(entry, this.#byPath);
    }
    if (this.#all.every(({ fate }) => fate !== 'removed')) return this.#all;
    // A size that several files have identifies none of them.
    const seen = new Set<number>();
    for (const { size } of older.entriesOutside(newer))
      if (seen.has(size)) this.#bySize.delete(size);
      else if (this.#bySize.has(size)) seen.add(size);
    for (const { was, is } of this.#changes) {
      guard();
      if (was !== undefined || is?.kind !== 'file') continue;
      if (!this.#matchName(is, this.#byStem)) this.#matchSize(is);
    }
    return this.#all;
  }

  /** Whether the entry's name continues that of a removed file of about its size. */
  #matchName({ path, name, size }: Entry, byName: ReadonlyMap<string, readonly LostFile[]>): boolean {
    for (const { index } of name.matchAll(/[^a-z\d]/gi)) {
      const file = byName
        .get(path.slice(0, path.length - name.length + index))
        ?.find(
          (one) => one.fate === 'removed' && size >= one.size * 0.9 && size <= one.size * 1.5 + MAX_OVERHEAD_BYTES,
        );
      if (file === undefined) continue;
      file.fate = 'rewritten';
      return true;
    }
    return false;
  }

  /** For a new name that has nothing of the old one. */
  #matchSize({ size }: Entry): void {
    for (let added = 0; added <= MAX_OVERHEAD_BYTES && size - added > PACKED_BYTES; added++) {
      const file = this.#bySize.get(size - added);
      if (file?.fate !== 'removed') continue;
      file.fate = 'rewritten';
      return;
    }
  }
}
