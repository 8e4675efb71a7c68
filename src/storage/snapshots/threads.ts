import { TaskOrgError } from '#model/errors.ts';
import type { ChunkFilesOptions } from '../chunks/chunk-files.ts';
import { WorkerLink } from '#adapters/worker/worker-link.ts';
import type { TreeWorkerMethods } from './tree-worker.ts';

export type Thread = WorkerLink<TreeWorkerMethods>;

/** Limit on the jobs that wait in one pool. */
const WAITING = 4096;
/** The last idle thread is stopped after this time. It holds about 12 MB, and takes about 50 ms to start again. */
export const IDLE_MS = 60_000;
/** Further idle threads are stopped after this time. It outlasts a lease, during which a failover prepares its restore. */
export const SURPLUS_IDLE_MS = 15_000;

/** Starts and stops the threads of all pools, so that a machine has only as many as it has jobs at one time. */
export class Threads {
  readonly #chunks: ChunkFilesOptions;
  readonly #all = new Set<Thread>();
  /** In the order in which they became idle. */
  readonly #idle = new Map<Thread, { readonly owner: object | undefined; timer: NodeJS.Timeout }>();
  #isClosed = false;

  constructor(chunks: ChunkFilesOptions) {
    this.#chunks = chunks;
  }

  /** Prefers a thread that is reserved for `pool`, then the most recently used one, so that the others time out. */
  take(pool: object): Thread {
    if (this.#isClosed) throw cancelled();
    const thread: Thread =
      this.#idleOf(pool).at(-1) ??
      this.#idleOf(undefined).at(-1) ??
      new WorkerLink({ role: 'trees', options: this.#chunks });
    clearTimeout(this.#idle.get(thread)?.timer);
    this.#idle.delete(thread);
    this.#all.add(thread);
    return thread;
  }

  /** Any pool may take the thread next. */
  release(thread: Thread): void {
    this.#afterIdle(thread, undefined, SURPLUS_IDLE_MS, () => {
      if (this.#idleOf(undefined).length > 1) this.#stop(thread);
      else this.#afterIdle(thread, undefined, IDLE_MS - SURPLUS_IDLE_MS, () => this.#stop(thread));
    });
  }

  /** Only `pool` may take the thread next. It is stopped if that does not happen within `ms`. */
  reserve(thread: Thread, pool: object, ms: number): void {
    this.#afterIdle(thread, pool, ms, () => this.#stop(thread));
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    for (const { timer } of this.#idle.values()) clearTimeout(timer);
    await Promise.all([...this.#all].map((thread) => thread.close()));
  }

  #idleOf(pool: object | undefined): Thread[] {
    return [...this.#idle].flatMap(([thread, { owner }]) => (owner === pool ? thread : []));
  }

  #afterIdle(thread: Thread, owner: object | undefined, ms: number, action: () => void): void {
    if (!this.#isClosed) this.#idle.set(thread, { owner, timer: setTimeout(action, ms).unref() });
  }

  #stop(thread: Thread): void {
    this.#idle.delete(thread);
    this.#all.delete(thread);
    void thread.close();
  }
}

/** A first-come, first-served pool. Each job has a thread to itself, so that a paused replica never waits for another job. */
export class Pool {
  readonly #threads: Threads;
  readonly #waiting = new Set<() => void>();
  #free: number;
  #keptUntil = 0;

  constructor(threads: Threads, maxJobs: number) {
    this.#threads = threads;
    this.#free = maxJobs;
  }

  async run<T>(signal: AbortSignal, work: (thread: Thread) => Promise<T>): Promise<T> {
    await this.#enter(signal);
    try {
      return await this.#onThread(work);
    } finally {
      const [next] = this.#waiting;
      if (next === undefined) this.#free++;
      else next();
    }
  }

  /** The pool keeps its threads for this long from now, because they hold state. */
  keepFor(ms: number): void {
    this.#keptUntil = performance.now() + ms;
  }

  async #onThread<T>(work: (thread: Thread) => Promise<T>): Promise<T> {
    const thread = this.#threads.take(this);
    let isDone = false;
    try {
      const result = await work(thread);
      isDone = true;
      return result;
    } finally {
      const keptMs = this.#keptUntil - performance.now();
      if (isDone && keptMs <= 0) this.#threads.release(thread);
      // The thread of a cancelled job may still wait for a volume that hangs, which must not hold up another pool.
      else this.#threads.reserve(thread, this, Math.max(IDLE_MS, keptMs));
    }
  }

  async #enter(signal: AbortSignal): Promise<void> {
    if (signal.aborted) throw cancelled();
    if (this.#free > 0) return void this.#free--;
    if (this.#waiting.size >= WAITING)
      throw new TaskOrgError('busy', `${WAITING} data operations are already waiting`, { retryable: true });
    await new Promise<void>((resolve, reject) => {
      const leave = (): void => {
        this.#waiting.delete(leave);
        signal.removeEventListener('abort', abort);
        resolve();
      };
      const abort = (): void => {
        reject(cancelled());
        leave();
      };
      this.#waiting.add(leave);
      signal.addEventListener('abort', abort);
    });
  }
}

/** Runs any number of calls on one thread, which it has only while a call is under way. */
export class SharedThread implements Pick<Thread, 'call' | 'stream'> {
  readonly #threads: Threads;
  #use: { readonly thread: Thread; calls: number; wasCancelled: boolean } | undefined;

  constructor(threads: Threads) {
    this.#threads = threads;
  }

  readonly call: Thread['call'] = async (method, argument, signal) => {
    const { thread, end } = this.#begin(signal);
    return await thread.call(method, argument, signal).finally(end);
  };

  readonly stream: Thread['stream'] = (method, argument, signal) =>
    this.#during(signal, (thread) => thread.stream(method, argument, signal));

  async *#during<T>(
    signal: AbortSignal,
    open: (thread: Thread) => AsyncIterable<T>,
  ): AsyncGenerator<T, void, undefined> {
    const { thread, end } = this.#begin(signal);
    try {
      yield* open(thread);
    } finally {
      end();
    }
  }

  #begin(signal: AbortSignal): { readonly thread: Thread; end(): void } {
    const use = (this.#use ??= { thread: this.#threads.take(this), calls: 0, wasCancelled: false });
    use.calls++;
    const end = (): void => {
      use.wasCancelled ||= signal.aborted;
      if (--use.calls > 0) return;
      this.#use = undefined;
      if (use.wasCancelled) this.#threads.reserve(use.thread, this, IDLE_MS);
      else this.#threads.release(use.thread);
    };
    return { thread: use.thread, end };
  }
}

const cancelled = (): TaskOrgError =>
  new TaskOrgError('aborted', 'the data operation was cancelled', { retryable: true });
