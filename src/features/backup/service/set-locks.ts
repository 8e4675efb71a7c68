import type { DataSetId } from '../../../model/backups.ts';

type Work<T> = (signal: AbortSignal) => Promise<T>;

/** One lock per data set, with three priorities. Work is never cancelled for a waiter that has the same `aim`. */
export interface SetLocks {
  /** Waits for the lock. `work` is cancelled when `soon` or `urgent` work arrives. */
  run<T>(set: DataSetId, signal: AbortSignal, work: Work<T>, aim?: string): Promise<T>;
  /** Cancels the current work and takes the lock. Later `soon` or `urgent` work cancels this in turn. */
  soon<T>(set: DataSetId, signal: AbortSignal, work: Work<T>, aim?: string): Promise<T>;
  /** Cancels the current work and takes the lock. Only its own signal cancels this. */
  urgent<T>(set: DataSetId, signal: AbortSignal, work: Work<T>, aim?: string): Promise<T>;
}

export function createSetLocks(): SetLocks {
  const holders = new Map<
    DataSetId,
    { readonly done: Promise<unknown>; readonly cancel: AbortController; readonly aim: string | undefined }
  >();

  async function enter<T>(
    kind: keyof SetLocks,
    set: DataSetId,
    signal: AbortSignal,
    work: Work<T>,
    aim: string | undefined,
  ): Promise<T> {
    for (let held = holders.get(set); held !== undefined; held = holders.get(set)) {
      if (kind !== 'run' && (aim === undefined || held.aim !== aim)) held.cancel.abort();
      await held.done;
      signal.throwIfAborted();
    }
    const cancel = new AbortController();
    const doing = work(kind === 'urgent' ? signal : AbortSignal.any([signal, cancel.signal]));
    const done = doing.then(
      () => holders.delete(set),
      () => holders.delete(set),
    );
    holders.set(set, { done, cancel, aim });
    return await doing;
  }

  return {
    run: (set, signal, work, aim) => enter('run', set, signal, work, aim),
    soon: (set, signal, work, aim) => enter('soon', set, signal, work, aim),
    urgent: (set, signal, work, aim) => enter('urgent', set, signal, work, aim),
  };
}
