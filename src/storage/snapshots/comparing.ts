import { closeSync, constants, fstatSync, lstatSync, openSync, readlinkSync } from 'node:fs';
import type { ChunkId, DataPart } from '#model/backups.ts';
import type { ChunkLoader } from '#ports/chunks.ts';
import type { TreeChange } from '#ports/data-trees.ts';
import { type Entry, entriesOf, LoadedChunks, partNamed, type Piece, piecesOf, readRoot } from './index-reader.ts';
import { readerOf } from './read-at.ts';
import type { Part } from './snapshot-format.ts';
import { printable } from '#model/file-names.ts';

// Compares a snapshot with another, or with a directory. Contents and link targets count; owners, modes and times do not.

const CHANGES_PER_BATCH = 512;
const READ_BYTES = 1024 * 1024;

/** An entry with all its rows: its own, then any `more` rows. */
export interface FileRows {
  readonly entry: Entry;
  readonly rows: Entry[];
}

export function* fileRowsOf(chunks: ChunkLoader, part: Part | undefined): Generator<FileRows, undefined, undefined> {
  let open: FileRows | undefined;
  if (part !== undefined)
    for (const leaf of entriesOf(chunks, part))
      for (const entry of leaf) {
        if (entry.kind === 'more') open?.rows.push(entry);
        else {
          if (open !== undefined) yield open;
          open = { entry, rows: [entry] };
        }
      }
  if (open !== undefined) yield open;
  return undefined;
}

/** The changes from `older` to `newer`, in name order. */
export function* changesOf(
  chunks: ChunkLoader,
  older: ChunkId,
  newer: ChunkId,
): Generator<readonly TreeChange[], void, undefined> {
  const was = readRoot(chunks, older).parts;
  const is = readRoot(chunks, newer).parts;
  const loaded = new LoadedChunks(chunks);
  let batch: TreeChange[] = [];
  for (const name of [...new Set([...was, ...is].map((p) => p.name))].sort()) {
    const before = fileRowsOf(chunks, partNamed(was, name));
    const after = fileRowsOf(chunks, partNamed(is, name));
    let a = before.next().value;
    let b = after.next().value;
    while (a !== undefined || b !== undefined) {
      const order = a === undefined ? 1 : b === undefined ? -1 : compareNames(a.entry.path, b.entry.path);
      const change = changeOf(order <= 0 ? a : undefined, order >= 0 ? b : undefined, loaded);
      const path = `${name}/${printable(((order <= 0 ? a : b) as FileRows).entry.path)}`;
      if (change !== undefined) batch.push({ path, ...change });
      if (order <= 0) a = before.next().value;
      if (order >= 0) b = after.next().value;
      if (batch.length < CHANGES_PER_BATCH) continue;
      yield batch;
      batch = [];
    }
  }
  if (batch.length > 0) yield batch;
}

function changeOf(
  was: FileRows | undefined,
  is: FileRows | undefined,
  loaded: LoadedChunks,
): Omit<TreeChange, 'path'> | undefined {
  const sizes = { wasBytes: was?.entry.size ?? 0, sizeBytes: is?.entry.size ?? 0 };
  const before = isNothing(was) ? undefined : was;
  const after = isNothing(is) ? undefined : is;
  if (before === undefined && after === undefined && isWhiteout(was) !== isWhiteout(is))
    return { change: isWhiteout(is) ? 'removed' : 'added', ...sizes };
  if (before === undefined) return after === undefined ? undefined : { change: 'added', ...sizes };
  if (after === undefined) return { change: 'removed', ...sizes };
  return isSame(before, after, loaded) ? undefined : { change: 'changed', ...sizes };
}

/** A whiteout records that the container deleted a file of its image. */
const isWhiteout = (file: FileRows | undefined): boolean => file?.entry.kind === 'whiteout';
const isNothing = (file: FileRows | undefined): boolean => file?.entry.kind === 'directory' || isWhiteout(file);
const isFile = ({ entry }: FileRows): boolean => entry.kind === 'file' || entry.kind === 'same';

function isSame(a: FileRows, b: FileRows, loaded: LoadedChunks): boolean {
  if (isFile(a) !== isFile(b) || (!isFile(a) && a.entry.kind !== b.entry.kind)) return false;
  if (a.entry.size !== b.entry.size) return false;
  if (Buffer.compare(a.entry.digestOrTarget, b.entry.digestOrTarget) === 0) return true;
  // A large file's digest also depends on where it was cut, so different digests prove nothing.
  return a.entry.kind === 'file' && b.entry.kind === 'file' && sameContents(a.rows, b.rows, loaded);
}

/** Ranges that refer to the same bytes of one chunk are not read. */
function sameContents(a: readonly Entry[], b: readonly Entry[], loaded: LoadedChunks): boolean {
  const [mine, theirs] = [a, b].map((rows) => rows.flatMap((row) => [...piecesOf(row)])) as [Piece[], Piece[]];
  let [i, j, inMine, inTheirs] = [0, 0, 0, 0];
  while (i < mine.length && j < theirs.length) {
    const [x, y] = [mine[i] as Piece, theirs[j] as Piece];
    const length = Math.min(x.length - inMine, y.length - inTheirs, READ_BYTES);
    const isOne = x.chunk === y.chunk && (x.chunk === undefined || x.from + inMine === y.from + inTheirs);
    if (!isOne && Buffer.compare(bytesOf(x, inMine, length, loaded), bytesOf(y, inTheirs, length, loaded)) !== 0)
      return false;
    inMine += length;
    inTheirs += length;
    if (inMine === x.length) [i, inMine] = [i + 1, 0];
    if (inTheirs === y.length) [j, inTheirs] = [j + 1, 0];
  }
  return true;
}

const bytesOf = ({ chunk, from }: Piece, at: number, length: number, loaded: LoadedChunks): Uint8Array =>
  chunk === undefined ? new Uint8Array(length) : loaded.piece(chunk, from + at, length);

/** Tree order: a directory's contents come directly after it. */
export function compareNames(a: string, b: string): number {
  const end = Math.min(a.length, b.length);
  let i = 0;
  while (i < end && a.charCodeAt(i) === b.charCodeAt(i)) i++;
  if (i === end) return a.length - b.length;
  if (a[i] === '/') return -1;
  return b[i] === '/' ? 1 : a.charCodeAt(i) - b.charCodeAt(i);
}

/** Describes the first difference between a snapshot and the directories, or returns ''. */
export function differenceOnDisk(
  job: { readonly root: ChunkId; readonly parts: readonly DataPart[] },
  chunks: ChunkLoader,
  guard: () => void,
): string {
  const loaded = new LoadedChunks(chunks);
  for (const part of readRoot(chunks, job.root).parts) {
    const dir = job.parts.find((p) => p.name === part.name)?.path;
    if (dir === undefined) return `${part.name} is not there`;
    for (const file of fileRowsOf(chunks, part)) {
      guard();
      const path = Buffer.concat([Buffer.from(`${dir}/`), Buffer.from(file.entry.path, 'latin1')]);
      const difference = differenceOf(file, path, loaded, guard);
      if (difference !== '') return `${part.name}/${printable(file.entry.path)} ${difference}`;
    }
  }
  return '';
}

function differenceOf({ entry, rows }: FileRows, path: Buffer, loaded: LoadedChunks, guard: () => void): string {
  const stat = lstatSync(path, { throwIfNoEntry: false });
  if (stat === undefined) return 'is not there';
  const fits = {
    directory: stat.isDirectory(),
    link: stat.isSymbolicLink(),
    fifo: stat.isFIFO(),
    file: stat.isFile(),
    same: stat.isFile(),
    more: true,
    whiteout: stat.isCharacterDevice(),
  }[entry.kind];
  if (!fits) return `is no ${entry.kind === 'same' ? 'file' : entry.kind}`;
  if (entry.kind === 'link' && Buffer.compare(readlinkSync(path, 'buffer'), entry.digestOrTarget) !== 0)
    return 'leads elsewhere';
  if (entry.kind !== 'file') return '';
  const fd = openSync(path, constants.O_RDONLY | constants.O_NOFOLLOW);
  try {
    if (fstatSync(fd).size !== entry.size) return 'has another size';
    const into = Buffer.allocUnsafe(READ_BYTES);
    let at = 0;
    for (const piece of rows.flatMap((row) => [...piecesOf(row)]))
      for (let done = 0; done < piece.length;) {
        guard();
        const some = into.subarray(0, Math.min(into.length, piece.length - done));
        if (readerOf(fd)(some, at) !== some.length) return 'ends too soon';
        if (Buffer.compare(some, bytesOf(piece, done, some.length, loaded)) !== 0) return 'has another content';
        done += some.length;
        at += some.length;
      }
    return '';
  } finally {
    closeSync(fd);
  }
}
