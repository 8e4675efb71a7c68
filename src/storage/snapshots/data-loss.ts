import type { DataLoss } from '#model/backups.ts';
import type { ChunkLoader } from '#ports/chunks.ts';
import type { LossRequest } from '#ports/data-trees.ts';
import { type ChangedEntry, hasSameContent, PartDifference } from './changed-entries.ts';
import { PACKED_BYTES } from './contents.ts';
import { type Entry, partNamed, readRoot } from './index-reader.ts';

// Measures how much content of one snapshot the next one has lost. It reads only the index leaves in which they differ.

/** Of more lost files in a part, only so many are examined, at about 500 bytes each. They stand for the others. */
const MAX_EXAMINED = 100_000;
/** No file adds more than this part of the data to the rewritten bytes, so that a few database files are no mass rewrite. */
const MAX_FILE_SHARE = 1 / 100;
/** Encryption adds a header or padding of up to this size. */
const MAX_OVERHEAD_BYTES = 1024;
/** Programs replace logs, caches and write-ahead logs as a matter of course. */
const TRANSIENT = /(^|\/)(\.?caches?|logs?|te?mp|(pg_)?wal)\/|[._]log([.-]\d[^/]*)?$/i;

interface LostFile {
  readonly size: number;
  readonly lostBytes: number;
  readonly isSettled: boolean;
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
  let youngFiles = 0;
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
      if (was?.kind !== 'file' || TRANSIENT.test(was.path)) continue;
      if (request.isReread && request.hasOlderKeys && is && files.keyOf(was) === files.keyOf(is)) continue;
      const lostBytes = bytesLost(changes, change, was);
      if (lostBytes === 0 || ++count > MAX_EXAMINED) continue;
      // A program that restores modification times would otherwise have the same file counted in every backup.
      const first = was.mtime * 1000 < request.settledBefore ? (atStart.rowAt(was.path) ?? was) : undefined;
      const isSettled = first !== undefined && (first.kind !== 'file' || hasSameContent(first, was));
      files.add(was, { size: was.size, lostBytes, isSettled, fate: is?.kind === 'file' ? 'rewritten' : 'removed' });
    }
    const weight = Math.max(1, count / MAX_EXAMINED);
    for (const { fate, isSettled, lostBytes } of files.traced(guard)) {
      if (fate === 'moved') continue;
      if (!isSettled) {
        youngFiles += weight;
        continue;
      }
      lost.files += weight;
      lost.sizeBytes += weight * lostBytes;
      if (fate === 'removed') continue;
      rewritten.files += weight;
      rewritten.sizeBytes += weight * Math.min(lostBytes, older.sizeBytes * MAX_FILE_SHARE);
    }
  }
  const rounded = ({ files, sizeBytes }: typeof lost) => ({
    files: Math.round(files),
    sizeBytes: Math.round(sizeBytes),
  });
  return { rewritten: rounded(rewritten), lost: rounded(lost), youngFiles: Math.round(youngFiles) };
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

  traced(guard: () => void): readonly LostFile[] {
    if (this.#all.length === 0) return [];
    const { older, newer } = this.#changes;
    // This includes unchanged neighbours, because `x.jpg.locked` may have been written a backup before `x.jpg` was removed.
    for (const entry of newer.entriesOutside(older)) {
      guard();
      if (entry.kind !== 'file') continue;
      for (const file of this.#byContent.get(this.keyOf(entry)) ?? []) file.fate = 'moved';
      this.#byContent.delete(this.keyOf(entry));
      this.#matchName(entry, this.#byPath);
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
