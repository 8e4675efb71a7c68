import { TaskOrgError } from '../../model/errors.ts';
import { comparable, type Contents, PACKED_BYTES, type Stretch } from './contents.ts';
import { type Placed, ParallelReader } from './parallel-reader.ts';
import { Staging } from './staging.ts';
import { close, openFile, xattrsOf } from './system-calls.ts';
import { isKeptXattr, type OpenPath, type Piece, type TreeNode } from './tree.ts';

/** Open at once in a pause. */
const OPEN_FILES = 256;
const STEP_BYTES = 4 * 1024 * 1024;

/** A file that is read during the pause, open. */
interface Paused {
  readonly node: TreeNode;
  readonly fd: number;
  /** To be compared now, and after the pause. */
  readonly now: Placed[];
  readonly later: Placed[];
}

/** Read during the pause and not stored yet. */
interface Staged {
  readonly node: TreeNode;
  /** Of a small file: where its bytes stand in the staging area. */
  readonly at: number;
  /** Of a large one; the fresh stretches name places in the staging area. */
  readonly stretches: readonly Stretch[] | undefined;
}

/** Reads what changed while the copy stands still, into memory, and stores it when that runs again. */
export class PausedReader {
  readonly #contents: Contents;
  readonly #guard: () => void;
  readonly #staging: Staging;
  readonly #tagKey: Uint8Array;
  readonly #small = Buffer.allocUnsafeSlow(PACKED_BYTES);
  #parallelReader: ParallelReader | undefined;
  #staged: Staged[] = [];
  /** Pieces that were not compared during the pause. */
  #deferred: Placed[] = [];

  constructor(contents: Contents, guard: () => void, stagingDir: string, tagKey: Uint8Array) {
    this.#contents = contents;
    this.#guard = guard;
    this.#staging = new Staging(stagingDir);
    this.#tagKey = tagKey;
  }

  forget(): void {
    for (const fd of new Set(this.#deferred.map((t) => t.fd))) close(fd);
    this.#deferred = [];
    this.#staged = [];
    this.#staging.reset();
  }

  /** Nothing writes now: what is read here is what the snapshot holds. Nothing is stored here: that takes longer than reading. */
  read(todo: readonly TreeNode[], open: OpenPath, isDeferred: (piece: Piece, at: number) => boolean): void {
    for (let from = 0; from < todo.length; from += OPEN_FILES) {
      const files: Paused[] = [];
      try {
        for (const node of todo.slice(from, from + OPEN_FILES)) {
          this.#guard();
          const directory = open.fd(node.parent as TreeNode);
          const fd = directory === undefined ? undefined : openFile(directory, node.name);
          if (fd === undefined || directory === undefined) throw changedInPause();
          const file: Paused = { node, fd, now: [], later: [] };
          files.push(file);
          node.xattrs = xattrsOf(directory, node.name, isKeptXattr);
          if (node.stat.size <= PACKED_BYTES) continue;
          for (const [piece, at] of comparable(node.content, node.stat.size))
            (isDeferred(piece, at) ? file.later : file.now).push({ fd, at, piece });
        }
        const changed = this.#changed(files.flatMap(({ now }) => now));
        for (const { node, fd } of files)
          this.#staged.push({ node, at: this.#staging.end, stretches: this.#stageFile(fd, node, changed) });
      } finally {
        for (const { fd, later } of files) {
          for (const placed of later) this.#deferred.push(placed);
          // Kept open where it is to be read again after the pause: its name may be gone by then.
          if (later.length === 0) close(fd);
        }
      }
    }
  }

  #changed(all: readonly Placed[]): ReadonlySet<Piece> {
    const isUnchanged = ({ fd, at, piece }: Placed): boolean => {
      this.#guard();
      return this.#contents.isUnchanged(fd, at, piece);
    };
    if (this.#parallelReader !== undefined) return this.#parallelReader.changed(all, isUnchanged);
    return new Set(all.filter((placed) => !isUnchanged(placed)).map(({ piece }) => piece));
  }

  #stageFile(fd: number, { stat, content }: TreeNode, changed: ReadonlySet<Piece>): readonly Stretch[] | undefined {
    if (stat.size <= PACKED_BYTES) {
      this.#copyToStaging(fd, 0, stat.size);
      return undefined;
    }
    return this.#contents
      .compare(fd, stat, content, (piece) => !changed.has(piece))
      .map((stretch) => this.#stage(fd, stretch));
  }

  #stage(fd: number, stretch: Stretch): Stretch {
    if (stretch.is !== 'fresh') return stretch;
    const at = this.#staging.end;
    this.#copyToStaging(fd, stretch.at, stretch.length);
    return { ...stretch, at };
  }

  /** In steps, so that the end of the pause is seen. */
  #copyToStaging(fd: number, from: number, length: number): void {
    for (let done = 0; done < length; ) {
      this.#guard();
      const got = this.#staging.take(fd, from + done, Math.min(length - done, STEP_BYTES));
      if (got === 0) throw changedInPause();
      done += got;
    }
  }

  /** After the pause: whether the pieces that were taken to be unchanged were so. */
  wasUnchanged(): boolean {
    let unchanged = true;
    for (const { fd, at, piece } of this.#deferred) {
      this.#guard();
      if (!this.#contents.isUnchanged(fd, at, piece)) unchanged = false;
    }
    // Much is compared in the next pause, then.
    if (!unchanged) this.#parallelReader ??= new ParallelReader(this.#tagKey);
    return unchanged;
  }

  store(): void {
    for (const { node, at, stretches } of this.#staged) {
      this.#guard();
      if (stretches !== undefined) {
        node.content = this.#contents.storeStretches(stretches, (into, from) => {
          this.#staging.read(into, from);
          return into.length;
        });
        continue;
      }
      const bytes = this.#small.subarray(0, node.stat.size);
      this.#staging.read(bytes, at);
      node.content = this.#contents.pack(bytes, node.content);
    }
  }

  close(): void {
    this.forget();
    this.#staging.close();
    this.#parallelReader?.close();
  }
}

const changedInPause = (): TaskOrgError =>
  new TaskOrgError('busy', 'the data changed during the pause', {
    retryable: true,
    hint: 'find out which process outside the task writes there',
  });
