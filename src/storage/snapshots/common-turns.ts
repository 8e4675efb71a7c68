import { SharedTurns } from '#driver/shared-turns.ts';
import type { Meeting } from '#model/instants.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import { ThreadLock } from './capture-stages.ts';
import type { Pool, Thread } from './threads.ts';

/**
 * The members of a common instant wait for each other, and their change trackers are on one thread, so they share a turn at it. Until
 * all are `prepared`, which may depend on another machine, unrelated captures use that thread as guests.
 */
export class CommonCaptures {
  readonly #turns: SharedTurns<{ readonly thread: Thread; readonly lock: ThreadLock }>;
  /** The meeting that takes guests. */
  #openId: string | undefined;

  constructor(pool: Pool) {
    this.#turns = new SharedTurns((signal, work) =>
      pool.run(signal, (thread) => work({ thread, lock: new ThreadLock() })),
    );
  }

  get isOpen(): boolean {
    return this.#openId !== undefined;
  }

  async asMember<T>(
    meeting: Meeting,
    signal: AbortSignal,
    work: (thread: Thread, lock: ThreadLock, meeting: Meeting) => Promise<T>,
  ): Promise<T> {
    const close = (): void => {
      if (this.#openId === meeting.id) this.#openId = undefined;
    };
    this.#openId = meeting.id;
    const capturing = this.#turns.run(meeting.id, signal, ({ thread, lock }) => {
      const reach: Meeting['reach'] = async (step, needsRepeat) => {
        const answer = await meeting.reach(step, needsRepeat);
        if (step !== 'prepared') return answer;
        close();
        // No guest may prolong the pause that follows.
        const release = await lock.take();
        release();
        return answer;
      };
      return work(thread, lock, { ...meeting, reach });
    });
    return await capturing.finally(close);
  }

  /** Call only while `isOpen`. */
  asGuest<T>(signal: AbortSignal, work: (thread: Thread) => Promise<T>): Promise<T> {
    return this.#turns.run(this.#openId ?? '', signal, async ({ thread, lock }) => {
      const taking = lock.take();
      try {
        await unlessAborted(taking, signal);
        return await work(thread);
      } finally {
        void taking.then((release) => release());
      }
    });
  }
}
