import { lstat } from 'node:fs/promises';
import { setImmediate as yieldToEvents } from 'node:timers/promises';
import { serialQueue } from '#driver/serial-queue.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import type { Clock } from '#ports/clock.ts';
import { DIRECTORY } from '../manifest.ts';
import { FolderWatch } from './folder-watch.ts';
import type { Scan } from './reader.ts';

// Decides when the folder of one bind is read and delivered.

/** The folder is read once it has been quiet for this long, or after the longest wait. */
const QUIET_MS = 150;
const LONGEST_WAIT_MS = 2000;
/** Deletions are delivered only if there are no more of them after this time, as there are during `rm -r`. */
const DELETIONS_MS = 700;
const RETRY_MS = 10_000;
/** A folder that keeps changing is read once in this period, or for a tenth of the time, after a first burst. */
const RATE = { periodMs: 5000, burstMs: 150_000, timeShare: 0.1 };
/** Of a reading that a change has overtaken. */
const ATTEMPTS = 3;

/** `deletes` is the number of files that `deliver` deletes. */
export type EditPlan =
  | { readonly kind: 'unchanged' }
  | { readonly kind: 'withheld'; readonly reason: string }
  | { readonly kind: 'edit'; readonly deletes: number; deliver(): Promise<void> };

interface FollowerDeps {
  readonly clock: Clock;
  /** Why the folder must not be touched now. */
  obstacle(): string | undefined;
  scan(): Promise<Scan>;
  plan(scan: Scan): Promise<EditPlan>;
}

/** The kernel queues an event before the write returns. Only the second turn is sure to follow a poll that began after this call. */
async function readQueuedEvents(): Promise<void> {
  await yieldToEvents();
  await yieldToEvents();
}

export class BindFollower {
  readonly path: string;
  /** Why the folder's present files are not delivered. */
  problem: string | undefined;
  readonly #deps: FollowerDeps;
  readonly #watch: FolderWatch;
  readonly #inTurn = serialQueue();
  #directories: ReadonlySet<string> = new Set(['']);
  /** It is set for as long as a reading is owed. */
  #timer: NodeJS.Timeout | undefined;
  /** The time of the first change that no reading has seen. */
  #changedAt: number | undefined;
  #budgetAt = Number.NEGATIVE_INFINITY;
  #deletes = 0;
  #failures = 0;
  #isClosed = false;

  constructor(path: string, deps: FollowerDeps) {
    this.path = path;
    this.#deps = deps;
    this.#watch = new FolderWatch(path, () => this.noteChange());
    this.noteChange();
  }

  noteChange(): void {
    const now = this.#deps.clock.mono();
    this.#changedAt ??= now;
    this.#readAfter(Math.min(QUIET_MS, this.#changedAt + LONGEST_WAIT_MS - now));
  }

  /** Resolves once every change from before this call is delivered, or `problem` says why not. */
  async flush(): Promise<void> {
    await readQueuedEvents();
    await this.#inTurn(async () => {
      for (let left = ATTEMPTS; left > 0 && this.#timer !== undefined; left--) if (await this.#read(true)) return;
    });
  }

  close(): void {
    this.#isClosed = true;
    clearTimeout(this.#timer);
    this.#timer = undefined;
    this.#watch.close();
  }

  #readAfter(delayMs: number): void {
    if (this.#isClosed) return;
    clearTimeout(this.#timer);
    const timer = setTimeout(
      () => void this.#inTurn(async () => this.#timer === timer && (await this.#readWithinBudget())),
      Math.max(0, delayMs, this.#budgetAt - this.#deps.clock.mono()),
    );
    this.#timer = timer.unref();
  }

  async #readWithinBudget(): Promise<void> {
    const { clock } = this.#deps;
    const startedAt = clock.mono();
    if (startedAt + 1 < this.#budgetAt) return this.#readAfter(0);
    await this.#read(false);
    const costMs = Math.max(RATE.periodMs, (clock.mono() - startedAt) / RATE.timeShare);
    this.#budgetAt = Math.max(this.#budgetAt, startedAt - RATE.burstMs) + costMs;
  }

  /** Returns false if it failed while the folder was changing. */
  async #read(isAwaited: boolean): Promise<boolean> {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    this.#changedAt = undefined;
    try {
      this.problem = await this.#deliver(isAwaited);
      this.#failures = 0;
      return true;
    } catch (error) {
      await readQueuedEvents();
      const isOvertaken = this.#changedAt !== undefined;
      if (!isOvertaken) this.#readAfter(RETRY_MS);
      if (!isOvertaken || ++this.#failures >= ATTEMPTS) this.problem = toTaskOrgError(error).message;
      return !isOvertaken;
    }
  }

  /** Returns why an edit is withheld. */
  async #deliver(isAwaited: boolean): Promise<string | undefined> {
    const obstacle = this.#deps.obstacle();
    if (obstacle !== undefined) throw new TaskOrgError('refused', obstacle);
    // Without a watch, every flush and retry still reads the folder.
    const unwatched = await this.#watch.renew(this.#directories).catch((error: Error) => error);
    if ((await lstat(this.path).catch(() => undefined)) === undefined) {
      // Its disk may be mounted later, of which no event tells.
      if (this.#timer === undefined) this.#readAfter(RETRY_MS);
      return undefined;
    }
    const scan = await this.#deps.scan();
    const watched = this.#directories;
    this.#directories = new Set(scan.files.flatMap(([path, { content }]) => (content === DIRECTORY ? path : [])));
    // A new directory was read before it was watched.
    if (!this.#directories.isSubsetOf(watched)) this.noteChange();
    if (unwatched !== undefined && this.#timer === undefined) this.#readAfter(RETRY_MS);
    const plan = await this.#deps.plan(scan);
    const former = this.#deletes;
    this.#deletes = plan.kind === 'edit' ? plan.deletes : 0;
    if (plan.kind !== 'edit') return plan.kind === 'withheld' ? plan.reason : undefined;
    if (plan.deletes > former && !isAwaited) this.#readAfter(DELETIONS_MS);
    else {
      await plan.deliver();
      this.#deletes = 0;
    }
    return undefined;
  }
}
