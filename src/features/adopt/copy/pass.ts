import { hasErrno, TaskOrgError } from '../../../model/errors.ts';
import { printable } from '../../../model/file-names.ts';
import { closingFd } from '../../../storage/snapshots/closing.ts';
import { mayHaveWriter } from '../../../storage/snapshots/fanotify.ts';
import * as sys from '../../../storage/snapshots/system-calls.ts';
import { copyContent } from './content.ts';
import { ctimeMsOf, type Entry, hasReliableCtime, idOf, removeTree, withDirectory } from './entries.ts';
import { copyMetadata, hasSameStat } from './metadata.ts';

export interface PassOptions {
  /** Only `ahead` adds to `equal`. `verify` changes nothing, and throws where the other modes would write. */
  readonly mode: 'ahead' | 'last' | 'verify';
  /** By the target's inode number, the fingerprint of each pair of files that is known to be equal. */
  readonly equal: Map<number, string>;
  /** A file is remembered as equal only if its ctime is at least this much older than the flush of the source. */
  readonly marginMs: number;
  /** Receives the bytes read after each small step, and may throw to cancel the pass. */
  onStep(bytes?: number): void;
}

const fingerprintOf = (source: sys.FileStat, target: sys.FileStat): string =>
  [source.device, source.inode, source.ctime, source.ctimeNs, source.size, target.ctime, target.ctimeNs].join();

/** One walk over both trees. Paths are byte strings that serve only messages and hard links. */
export class Pass {
  readonly #options: PassOptions;
  readonly #top: { readonly source: Entry; readonly target: Entry; readonly sourcePath: string };
  /** By source inode, the first copy of each file that has several names. */
  readonly #firstCopies = new Map<string, { readonly path: string; readonly inode: number }>();
  /** Target inodes with several names that already stand for a source file. */
  readonly #taken = new Set<number>();
  /** When the flush of each device began. The value is undefined for a device without reliable ctimes. */
  readonly #flushes = new Map<number, { readonly wallMs: number; readonly monotonicMs: number } | undefined>();

  constructor(source: Entry, target: Entry, sourcePath: string, options: PassOptions) {
    this.#top = { source, target, sourcePath };
    this.#options = options;
  }

  run(): void {
    this.#visit(this.#top.source, this.#top.target, '');
  }

  #visit(source: Entry, target: Entry, path: string): void {
    this.#options.onStep();
    try {
      if (path.length + sys.NAME_BYTES > sys.PATH_BYTES) throw new Error('its path is too long');
      this.#copy(source, target, path);
    } catch (cause) {
      if (cause instanceof TaskOrgError) throw cause;
      // The file shrank between two seeks, another program holds a lease on it, or it was deleted on an NFS server.
      if (hasErrno(cause, 'ENXIO', 'EAGAIN', 'ESTALE')) this.#onDifference(path)?.();
      else throw copyFailure(this.#shown(path), cause);
    }
  }

  #copy(source: Entry, target: Entry, path: string): void {
    const stat = sys.statAt(source.dir, source.name);
    let old = sys.statAt(target.dir, target.name);
    if (stat === undefined || stat.kind === 'special' || stat.kind === 'whiteout') {
      if (old !== undefined) this.#remove(target, path);
      return;
    }
    const isLinked = stat.links > 1 && stat.kind !== 'directory';
    const first = isLinked ? this.#firstCopies.get(idOf(stat)) : undefined;
    if (first !== undefined && first.inode === old?.inode) return;
    if (old !== undefined && (first !== undefined || !this.#canUpdate(source, stat, target, old))) {
      this.#remove(target, path);
      old = undefined;
    }
    if (old === undefined) this.#onDifference(path)?.();
    if (first !== undefined) {
      sys.makeHardLink(this.#top.target.dir, this.#top.target.name + first.path, target.dir, target.name);
    } else if (stat.kind === 'directory') {
      if (old === undefined) sys.makeDirectory(target.dir, target.name);
      this.#copyDirectory(source, stat, target, path);
    } else {
      const copy = old && this.#isEqual(stat, old) ? old : this.#copyFile(source, stat, target, old, path);
      if (copy === undefined) this.#onDifference(path)?.();
      else if (copy.links > 1) this.#taken.add(copy.inode);
      if (copy !== undefined && isLinked) this.#firstCopies.set(idOf(stat), { path, inode: copy.inode });
    }
  }

  #canUpdate(source: Entry, stat: sys.FileStat, target: Entry, old: sys.FileStat): boolean {
    if (old.kind !== stat.kind || this.#taken.has(old.inode)) return false;
    return stat.kind !== 'link' || sys.linkTarget(source.dir, source.name) === sys.linkTarget(target.dir, target.name);
  }

  #isEqual(stat: sys.FileStat, old: sys.FileStat): boolean {
    return this.#options.equal.get(old.inode) === fingerprintOf(stat, old) && hasSameStat(stat, old);
  }

  #copyDirectory(source: Entry, stat: sys.FileStat, target: Entry, path: string): void {
    const isCopied = withDirectory(source, (from) =>
      withDirectory(target, (to) => {
        this.#flushOnce(from);
        // A listing can repeat a name that is renamed meanwhile.
        const names = new Set(sys.namesIn(from));
        // Deletions come first, to free their space.
        for (const name of sys.namesIn(to)) if (!names.has(name)) this.#remove({ dir: to, name }, `${path}/${name}`);
        for (const name of names) this.#visit({ dir: from, name }, { dir: to, name }, `${path}/${name}`);
        return copyMetadata(source, stat, target, this.#onDifference(path));
      }),
    );
    if (isCopied === undefined) this.#onDifference(path)?.();
  }

  /** Copies any entry except a directory. Returns the target's new state, or undefined if the source has been replaced. */
  #copyFile(
    source: Entry,
    stat: sys.FileStat,
    target: Entry,
    old: sys.FileStat | undefined,
    path: string,
  ): sys.FileStat | undefined {
    const { mode, equal } = this.#options;
    if (old !== undefined) equal.delete(old.inode);
    if (stat.kind === 'file') {
      if (!this.#copyContent(source, stat, target, path)) return undefined;
    } else if (old === undefined && stat.kind === 'fifo') sys.makeFifo(target.dir, target.name);
    else if (old === undefined) {
      const destination = sys.linkTarget(source.dir, source.name);
      if (destination === undefined) return undefined;
      sys.makeLink(target.dir, target.name, destination);
    }
    const copy = copyMetadata(source, stat, target, this.#onDifference(path));
    if (mode === 'ahead' && this.#isSettled(stat)) equal.set(copy.inode, fingerprintOf(stat, copy));
    else equal.delete(copy.inode);
    return copy;
  }

  #copyContent(source: Entry, stat: sys.FileStat, target: Entry, path: string): boolean {
    const onDifference = this.#onDifference(path);
    // `mayHaveWriter` takes a file lease, which NFS and SMB refuse even when there is no writer.
    if (onDifference && this.#flushes.get(stat.device) && mayHaveWriter(source.dir, source.name))
      throw stillWritten(`a program still has ${this.#shown(path)} open for writing`);
    const from = sys.openFile(source.dir, source.name);
    if (from === undefined) return false;
    return closingFd(from, () => {
      const opened = sys.statAt(from, '');
      if (opened?.kind !== 'file' || opened.inode !== stat.inode) return false;
      closingFd(sys.openOrCreate(target.dir, target.name), (to) =>
        copyContent({ from, to, sizeBytes: stat.size, onRead: this.#options.onStep, onDifference }),
      );
      return true;
    });
  }

  /** After a flush all pages are clean, so the next write through a mapping changes the ctime. */
  #flushOnce(dir: number): void {
    const { device } = sys.statAt(dir, '') as sys.FileStat;
    if (this.#flushes.has(device)) return;
    const flush = hasReliableCtime(dir) ? { wallMs: Date.now(), monotonicMs: performance.now() } : undefined;
    this.#flushes.set(device, flush);
    if (flush !== undefined && this.#options.mode === 'ahead') sys.flushFilesystem(dir);
  }

  /** Whether the ctime in `stat` is so old that any write which this pass missed must have changed the ctime. */
  #isSettled(stat: sys.FileStat): boolean {
    const flush = this.#flushes.get(stat.device);
    if (flush === undefined) return false;
    const elapsedMs = performance.now() - flush.monotonicMs;
    // The second value is lower if the wall clock has stepped back since the flush.
    const flushedAt = Math.min(flush.wallMs, Date.now() - elapsedMs);
    return ctimeMsOf(stat) < flushedAt - this.#options.marginMs;
  }

  #remove(target: Entry, path: string): void {
    this.#onDifference(path)?.();
    removeTree(target, this.#options.onStep);
  }

  #onDifference(path: string): (() => never) | undefined {
    if (this.#options.mode !== 'verify') return undefined;
    return () => {
      throw stillWritten(`${this.#shown(path)} differs from its copy after the last pass`);
    };
  }

  #shown(path: string): string {
    return JSON.stringify(printable(sys.byteString(this.#top.sourcePath) + path));
  }
}

const stillWritten = (what: string): TaskOrgError =>
  new TaskOrgError('busy', what, {
    hint: 'stop the program that writes there (fuser -v FILE names it), and try again',
  });

export function copyFailure(what: string, cause: unknown): TaskOrgError {
  if (hasErrno(cause, 'ENOSPC', 'EDQUOT'))
    return new TaskOrgError('disk_full', `there is no space left for the copy of ${what}`, {
      hint: 'free some space, and try again',
    });
  const { code, message } = cause as NodeJS.ErrnoException;
  return new TaskOrgError('store_failed', `cannot copy ${what}: ${code ?? message}`, {
    cause,
    hint: 'check that file, and the kernel log (dmesg) for disk errors',
  });
}
