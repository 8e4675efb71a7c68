import { TaskOrgError } from '#model/errors.ts';
import { comparable, type Contents, PACKED_BYTES, type Stretch } from './contents.ts';
import { type Placed, ParallelReader } from './parallel-reader.ts';
import { Staging } from './staging.ts';
import { close, openFile, xattrsOf } from './system-calls.ts';
import { isKeptXattr, type OpenPath } from './tree.ts';
import type { Piece, TreeNode } from './tree-node.ts';

/** Files opened per batch during a pause. */
const OPEN_FILES = 256;
const STEP_BYTES = 4 * 1024 * 1024;

interface Paused {
  readonly node: TreeNode;
  readonly fd: number;
  /** Pieces to compare during the pause (`now`) and after it (`later`). */
  readonly now: Placed[];
  readonly later: Placed[];
}

/** Read during the pause and not stored yet. */
interface Staged {
  readonly node: TreeNode;
  /** For a small file: its offset in the staging area. */
  readonly at: number;
  /** For a large file. The offsets of its fresh stretches refer to the staging area. */
  readonly stretches: readonly Stretch[] | undefined;
}

/** Copies changed data to the staging area while the replica is paused, and stores it after the replica has resumed. */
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

  /** Runs during the pause, so it reads what the snapshot will hold. It stores nothing, because storing is slower than reading. */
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
          // A file with deferred pieces stays open, because it may be renamed or deleted after the pause.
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

  /** Copies in steps, so that the guard can end the pause. */
  #copyToStaging(fd: number, from: number, length: number): void {
    for (let done = 0; done < length;) {
      this.#guard();
      const got = this.#staging.take(fd, from + done, Math.min(length - done, STEP_BYTES));
      if (got === 0) throw changedInPause();
      done += got;
    }
  }

  /** Call after the pause. True if all deferred pieces are unchanged. */
  wasUnchanged(): boolean {
    let unchanged = true;
    for (const { fd, at, piece } of this.#deferred) {
      this.#guard();
      if (!this.#contents.isUnchanged(fd, at, piece)) unchanged = false;
    }
    // The next pause will compare much more, so start the helper now.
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
