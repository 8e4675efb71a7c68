import type { DataSetId } from '../../../model/backups.ts';

type Work<T> = (signal: AbortSignal) => Promise<T>;

/** One piece of work at a time on each data set. */
export interface SetLocks {
  /** Waits for its turn. `work` is called off when somebody urgent comes, unless it does what that one needs: it has the same `aim`. */
  run<T>(set: DataSetId, signal: AbortSignal, work: Work<T>, aim?: string): Promise<T>;
  /** Calls off what is under way and goes next, and is called off by the next one in turn. */
  soon<T>(set: DataSetId, signal: AbortSignal, work: Work<T>, aim?: string): Promise<T>;
  /** Calls off what is under way and goes next; is not called off itself but by its own signal. */
  urgent<T>(set: DataSetId, signal: AbortSignal, work: Work<T>, aim?: string): Promise<T>;
}

export function createSetLocks(): SetLocks {
  const holders = new Map<
    DataSetId,
    { readonly done: Promise<unknown>; readonly callOff: AbortController; readonly aim: string | undefined }
  >();

  async function enter<T>(
    kind: keyof SetLocks,
    set: DataSetId,
    signal: AbortSignal,
    work: Work<T>,
    aim: string | undefined,
  ): Promise<T> {
    for (let held = holders.get(set); held !== undefined; held = holders.get(set)) {
      if (kind !== 'run' && (aim === undefined || held.aim !== aim)) held.callOff.abort();
      await held.done;
      signal.throwIfAborted();
    }
    const callOff = new AbortController();
    const doing = work(kind === 'urgent' ? signal : AbortSignal.any([signal, callOff.signal]));
    const done = doing.then(
      () => holders.delete(set),
      () => holders.delete(set),
    );
    holders.set(set, { done, callOff, aim });
    return await doing;
  }

  return {
    run: (set, signal, work, aim) => enter('run', set, signal, work, aim),
    soon: (set, signal, work, aim) => enter('soon', set, signal, work, aim),
    urgent: (set, signal, work, aim) => enter('urgent', set, signal, work, aim),
  };
}
