import { unlessAborted } from '#model/unless-aborted.ts';

/** Waits for a resource, and holds it until `work` ends. */
type Acquire<R> = (signal: AbortSignal, work: (resource: R) => Promise<void>) => Promise<void>;

interface Turn<R> {
  readonly resource: Promise<R>;
  readonly cancel: AbortController;
  readonly ended: PromiseWithResolvers<void>;
  users: number;
  failure?: { readonly error: unknown };
}

/** Lets all work with the same id share one turn at a resource. The turn ends with the last of it, and fails if any of it did. */
export class SharedTurns<R> {
  readonly #acquire: Acquire<R>;
  readonly #turns = new Map<string, Turn<R>>();

  constructor(acquire: Acquire<R>) {
    this.#acquire = acquire;
  }

  async run<T>(id: string, signal: AbortSignal, work: (resource: R) => Promise<T>): Promise<T> {
    const turn = this.#turns.get(id) ?? this.#begin(id);
    turn.users++;
    try {
      return await work(await unlessAborted(turn.resource, signal));
    } catch (error) {
      turn.failure ??= { error };
      throw error;
    } finally {
      if (--turn.users === 0) {
        this.#turns.delete(id);
        turn.cancel.abort();
        turn.ended.resolve();
      }
    }
  }

  #begin(id: string): Turn<R> {
    const { promise: resource, resolve, reject } = Promise.withResolvers<R>();
    const turn: Turn<R> = { resource, cancel: new AbortController(), ended: Promise.withResolvers(), users: 0 };
    this.#turns.set(id, turn);
    this.#acquire(turn.cancel.signal, async (acquired) => {
      resolve(acquired);
      await turn.ended.promise;
      if (turn.failure) throw turn.failure.error;
    }).catch(reject);
    return turn;
  }
}
