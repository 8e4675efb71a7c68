import type { Rng } from '../../../model/random.ts';

/** Who does a piece of work: a thread of a machine, or the network, or time. */
export interface Doer {
  /** False once its process has ended: what it was to do is not done, and nobody hears of it. */
  readonly lives: boolean;
}

interface Turn {
  readonly of: Doer;
  readonly work: () => void;
}

/**
 * Everything that waits at a port. The seed decides what goes on next, so each wait is a place where anything else can come between.
 */
export class Turns {
  readonly #rng: Rng;
  #waiting: Turn[] = [];
  /** Doers at work, the innermost last: another thread can come between two calls of the system, and one more into its work. */
  readonly #busy: Doer[] = [];
  taken = 0;
  nested = 0;

  constructor(rng: Rng) {
    this.#rng = rng;
  }

  get isEmpty(): boolean {
    return this.#waiting.length === 0;
  }

  /** Resolves with what `work` gives when its turn has come; never when the doer ends before. */
  wait<T>(of: Doer, work: () => T | Promise<T>): Promise<T> {
    return new Promise<T>((resolve, reject) => {
      const run = (): void => {
        try {
          const result = work();
          if (of.lives) resolve(result);
          else if (result instanceof Promise) result.catch(() => undefined);
        } catch (error) {
          if (of.lives) reject(error);
        }
      };
      this.#waiting.push({ of, work: run });
    });
  }

  takeOne(): void {
    while (this.#waiting.length > 0) {
      const at = this.#rng.int(0, this.#waiting.length - 1);
      if (this.#take(at)) return;
    }
  }

  /** In the middle of somebody's work, by one of `others` that is in the middle of none. */
  takeBetween(others: (of: Doer) => boolean): void {
    if (this.#busy.length === 0) return;
    const at = this.#waiting.findIndex(({ of }) => !this.#busy.includes(of) && others(of));
    if (at < 0) return;
    this.nested += 1;
    this.#take(at);
  }

  #take(at: number): boolean {
    const [turn] = this.#waiting.splice(at, 1) as [Turn];
    if (!turn.of.lives) return false;
    this.taken += 1;
    this.#busy.push(turn.of);
    turn.work();
    this.#busy.pop();
    return true;
  }
}

/** Every continuation that could run has run: all of them wait at a port again. */
export const settled = (): Promise<void> => new Promise((resolve) => void setImmediate(resolve));
