import { withStallTimeout } from '#adapters/worker/stall-timeout.ts';
import type { DataSetId } from '#model/backups.ts';

/** `hurry` aborts when `soon` or `urgent` work with the same aim starts to wait. */
type Work<T> = (signal: AbortSignal, hurry: AbortSignal) => Promise<T>;

/** One lock per data set, with three priorities. Work is never cancelled for a waiter that has the same `aim`. */
export interface SetLocks {
  /** Waits for the lock. `work` is cancelled when `soon` or `urgent` work arrives. */
  run<T>(set: DataSetId, signal: AbortSignal, work: Work<T>, aim?: string): Promise<T>;
  /** Cancels the current work and takes the lock. Later `soon` or `urgent` work cancels this in turn. */
  soon<T>(set: DataSetId, signal: AbortSignal, work: Work<T>, aim?: string): Promise<T>;
  /** Cancels the current work and takes the lock. Only its own signal cancels this. */
  urgent<T>(set: DataSetId, signal: AbortSignal, work: Work<T>, aim?: string): Promise<T>;
  /** Runs beside `run` work, one at a time. `soon` or `urgent` work cancels it, and waits for its end. */
  beside<T>(set: DataSetId, signal: AbortSignal, work: Work<T>): Promise<T>;
  hasBeside(set: DataSetId): boolean;
  /** Whether `run` would wait. */
  isHeld(set: DataSetId): boolean;
}

/** The same locks, for work that is aborted after `stallMs` without progress. The wait for the lock counts as such time. */
export function untilStalled(locks: SetLocks, stallMs: number): Pick<SetLocks, 'run' | 'soon' | 'urgent'> {
  const limited =
    (enter: SetLocks['run']): SetLocks['run'] =>
    (set, signal, ...rest) =>
      withStallTimeout(stallMs, [signal], (s) => enter(set, s, ...rest));
  return { run: limited(locks.run), soon: limited(locks.soon), urgent: limited(locks.urgent) };
}

interface Holder {
  readonly done: Promise<unknown>;
  readonly cancel: AbortController;
  readonly hurry: AbortController;
  readonly aim: string | undefined;
}

export function createSetLocks(): SetLocks {
  const [owners, guests] = [new Map<DataSetId, Holder>(), new Map<DataSetId, Holder>()];

  async function enter<T>(
    kind: 'run' | 'soon' | 'urgent' | 'beside',
    set: DataSetId,
    signal: AbortSignal,
    work: Work<T>,
    aim: string | undefined,
  ): Promise<T> {
    const holders = kind === 'beside' ? guests : owners;
    const cancels = kind === 'soon' || kind === 'urgent';
    const blocker = (): Holder | undefined => holders.get(set) ?? (cancels ? guests.get(set) : undefined);
    for (let blocking = blocker(); blocking !== undefined; blocking = blocker()) {
      if (cancels) (aim !== undefined && blocking.aim === aim ? blocking.hurry : blocking.cancel).abort();
      await blocking.done;
      signal.throwIfAborted();
    }
    const [cancel, hurry] = [new AbortController(), new AbortController()];
    const doing = work(kind === 'urgent' ? signal : AbortSignal.any([signal, cancel.signal]), hurry.signal);
    const done = doing.then(
      () => holders.delete(set),
      () => holders.delete(set),
    );
    holders.set(set, { done, cancel, hurry, aim });
    return await doing;
  }

  return {
    run: (set, signal, work, aim) => enter('run', set, signal, work, aim),
    soon: (set, signal, work, aim) => enter('soon', set, signal, work, aim),
    urgent: (set, signal, work, aim) => enter('urgent', set, signal, work, aim),
    beside: (set, signal, work) => enter('beside', set, signal, work, undefined),
    hasBeside: (set) => guests.has(set),
    isHeld: (set) => owners.has(set),
  };
}
