import { basename, dirname, join } from 'node:path';
import { TaskOrgError } from '../../../model/errors.ts';
import { type Flag, guardOf } from '../../../storage/snapshots/flag.ts';
import { type FileStat, flushFilesystem, statAt } from '../../../storage/snapshots/system-calls.ts';
import { idOf, resolveExisting, withEntry } from './entries.ts';
import { measure, type TreeSize } from './measure.ts';
import { copyFailure, Pass, type PassOptions } from './pass.ts';

/** The margin exceeds the coarsest ctime resolution (1 s on an old ext4) and the duration of a direct write. */
const MARGIN_MS = 2000;

export interface MirrorJob {
  readonly source: string;
  readonly target: string;
  readonly flag: Flag;
  /** A counter in shared memory for the bytes read from the source. */
  readonly readBytes: BigInt64Array;
}

/** The blocking side of one `Mirror`, and what it remembers between passes. */
export class MirrorWorker {
  readonly #equal = new Map<number, string>();
  readonly #marginMs: number;
  #parentId: string | undefined;

  constructor(marginMs = MARGIN_MS) {
    this.#marginMs = marginMs;
  }

  measure({ path, flag }: { readonly path: string; readonly flag: Flag }): TreeSize {
    return measure(path, guardOf(flag));
  }

  copyAhead(job: MirrorJob): void {
    this.#pass(job, 'ahead');
  }

  finish(job: MirrorJob): void {
    this.#pass(job, 'last');
    this.#pass(job, 'verify');
  }

  #pass(job: MirrorJob, mode: PassOptions['mode']): void {
    const source = resolveExisting(job.source);
    const target = join(resolveExisting(dirname(job.target)), basename(job.target));
    if (join(source, '/').startsWith(join(target, '/')) || target.startsWith(join(source, '/')))
      throw new TaskOrgError('invalid_input', `${source} cannot be copied to ${target}: one contains the other`);
    const guard = guardOf(job.flag);
    const onStep = (bytes = 0): void => {
      if (bytes > 0) Atomics.add(job.readBytes, 0, BigInt(bytes));
      guard();
    };
    const options = { mode, onStep, equal: this.#equal, marginMs: this.#marginMs };
    try {
      withEntry(target, (to) => {
        const parentId = idOf(statAt(to.dir, '') as FileStat);
        this.#parentId ??= parentId;
        if (parentId !== this.#parentId)
          throw new TaskOrgError('not_found', `${dirname(target)} was unmounted during the copy`, {
            hint: 'try again',
          });
        withEntry(source, (from) => new Pass(from, to, source, options).run());
        if (mode !== 'verify') flushFilesystem(to.dir);
      });
    } catch (cause) {
      // What was written but not flushed may be lost.
      this.#equal.clear();
      throw cause instanceof TaskOrgError ? cause : copyFailure(source, cause);
    }
  }
}
