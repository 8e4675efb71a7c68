import type { ChunkId } from '#model/backups.ts';
import { isDiskDamage, TaskOrgError } from '#model/errors.ts';
import { printable } from '#model/file-names.ts';
import { LIMITS } from '#model/limits.ts';
import type { ChunkFiles } from '#ports/chunks.ts';
import type { FileRows } from './comparing.ts';
import { digestOf, PACKED_BYTES } from './contents.ts';
import { DirectReader, RANGE_BYTES } from './direct-reader.ts';
import { LoadedChunks, type Piece, piecesOf } from './index-reader.ts';
import { readerOf } from './read-at.ts';
import { dataAfter, dropCache, openFile, readAhead } from './system-calls.ts';

// Compares a file with its content in a snapshot. The bytes come from the disk: the page cache may hold good ones over a damaged
// block, which a task would read once they are evicted. A chunk is loaded only for a piece that is damaged or has no cached hash.

const ZEROS = Buffer.alloc(1024 * 1024);

export type ExpectedContent = Pick<ChunkFiles, 'load' | 'matchesPiece' | 'rememberPiece'>;

/** See `RepairResult`. */
export interface ContentCounts {
  uncheckedFiles: number;
  bytes: number;
  readMs: number;
}

interface DamagedPiece {
  readonly offset: number;
  readonly length: number;
  /** The correct content: undefined for a hole, and valid until the next piece. */
  readonly bytes: Uint8Array | undefined;
}

/** The disk starts to read a small file at once. Undefined if the file is gone. */
export function openUncached(directory: number, { entry }: FileRows): number | undefined {
  const fd = openFile(directory, entry.name);
  if (fd === undefined) return undefined;
  dropCache(fd);
  if (entry.size <= PACKED_BYTES) readAhead(fd);
  return fd;
}

export class ContentCheck {
  readonly #chunks: ExpectedContent;
  readonly #skipLostChunks: boolean;
  readonly #loaded: LoadedChunks;
  readonly #counts: ContentCounts;
  readonly #guard: () => void;
  readonly #buffer = Buffer.allocUnsafeSlow(Math.max(LIMITS.chunkBytes, ZEROS.length));
  readonly #direct = new DirectReader();

  constructor(chunks: ExpectedContent, skipLostChunks: boolean, counts: ContentCounts, guard: () => void) {
    this.#chunks = chunks;
    this.#skipLostChunks = skipLostChunks;
    this.#loaded = new LoadedChunks(chunks);
    this.#counts = counts;
    this.#guard = guard;
  }

  /** Throws `refused` for a piece that is known to be damaged and whose chunk is lost. `fd` is from `openUncached`. */
  *damagedPieces({ entry, rows }: FileRows, fd: number, isMine: (offset: number) => boolean): Generator<DamagedPiece> {
    let isUnchecked = false;
    try {
      const { size, digestOrTarget: digest } = entry;
      // A small file has a digest of its own, so its chunk is not needed.
      const whole = size <= PACKED_BYTES ? this.#read(fd, 0, size) : undefined;
      if (whole !== undefined && Buffer.compare(digestOf(whole), digest) === 0) return;
      const hasWrongDigest = whole !== undefined && digest.length > 0;
      for (const { piece, offset, actual } of this.#readPieces(rows, fd, isMine)) {
        const { chunk, from, length } = piece;
        if (chunk === undefined) {
          if (!this.#isZero(fd, offset, length)) yield { offset, length, bytes: undefined };
          continue;
        }
        const isIntact = actual !== undefined && this.#chunks.matchesPiece(chunk, from, actual);
        if (isIntact) continue;
        const bytes = this.#expected(chunk, { from, length });
        if (bytes === undefined && (isIntact === false || hasWrongDigest)) throw beyondRepair(entry.path);
        if (bytes === undefined) isUnchecked = true;
        else if (actual?.equals(bytes) !== true) yield { offset, length, bytes };
      }
    } finally {
      this.#counts.uncheckedFiles += Number(isUnchecked);
    }
  }

  /** `actual` is valid until the next piece, and undefined for a hole and for what the disk cannot read. */
  *#readPieces(rows: FileRows['rows'], fd: number, isMine: (offset: number) => boolean) {
    for (const range of rangesOf(rows, isMine)) {
      this.#guard();
      const all = range.isHole ? undefined : this.#timed(() => this.#direct.read(fd, range.offset, range.length));
      this.#counts.bytes += all?.length ?? 0;
      let offset = range.offset;
      for (const piece of range.pieces) {
        const read = () => this.#timed(() => this.#read(fd, offset, piece.length));
        const start = offset - range.offset;
        yield {
          piece,
          offset,
          actual: range.isHole ? undefined : (all?.subarray(start, start + piece.length) ?? read()),
        };
        offset += piece.length;
      }
    }
  }

  #timed<T>(read: () => T): T {
    const begun = performance.now();
    const result = read();
    this.#counts.readMs += performance.now() - begun;
    return result;
  }

  /** Undefined for a lost chunk. */
  #expected(chunk: ChunkId, { from, length }: Pick<Piece, 'from' | 'length'>): Uint8Array | undefined {
    try {
      const bytes = this.#loaded.piece(chunk, from, length);
      this.#chunks.rememberPiece(chunk, from, bytes);
      return bytes;
    } catch (error) {
      if (this.#skipLostChunks) return undefined;
      throw error;
    }
  }

  #isZero(fd: number, offset: number, length: number): boolean {
    for (let done = 0; done < length; done += ZEROS.length) {
      this.#guard();
      done = (dataAfter(fd, offset + done)?.start ?? Number.POSITIVE_INFINITY) - offset;
      if (done >= length) break;
      const size = Math.min(ZEROS.length, length - done);
      if (this.#read(fd, offset + done, size)?.equals(ZEROS.subarray(0, size)) !== true) return false;
    }
    return true;
  }

  /** Undefined if the file ends before that, or the disk cannot read it. */
  #read(fd: number, offset: number, length: number): Buffer | undefined {
    const into = this.#buffer.subarray(0, length);
    this.#counts.bytes += length;
    try {
      return readerOf(fd)(into, offset) === length ? into : undefined;
    } catch (error) {
      if (isDiskDamage(error)) return undefined;
      throw error;
    }
  }
}

interface Range {
  readonly offset: number;
  length: number;
  readonly isHole: boolean;
  readonly pieces: Piece[];
}

/** The selected pieces of a file, with neighbours joined so that they take one read. */
function rangesOf(rows: FileRows['rows'], isMine: (offset: number) => boolean): Range[] {
  const ranges: Range[] = [];
  let end = 0;
  for (const piece of rows.flatMap((row) => [...piecesOf(row)])) {
    const [offset, { length }, isHole] = [end, piece, piece.chunk === undefined];
    end += length;
    if (!isMine(offset)) continue;
    const last = ranges.at(-1);
    if (last?.isHole === isHole && last.offset + last.length === offset && last.length + length <= RANGE_BYTES) {
      last.length += length;
      last.pieces.push(piece);
    } else ranges.push({ offset, length, isHole, pieces: [piece] });
  }
  return ranges;
}

const beyondRepair = (path: string): TaskOrgError =>
  new TaskOrgError(
    'refused',
    `${printable(path)} is damaged on this disk, and no reachable machine has its backup intact`,
    {
      retryable: true,
      hint: 'start the machines that hold the backup, or go back to an earlier one with task-org restore',
    },
  );
