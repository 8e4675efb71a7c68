import { readlinkSync } from 'node:fs';
import { setPriority } from 'node:os';
import type { MessagePort, Transferable } from 'node:worker_threads';
import { toTaskOrgError } from '../../model/errors.ts';
import { type FromWorker, packError, type ToWorker } from './messages.ts';

/**
 * What a worker does, by name. An argument is cloned on its way in, a result on its way out, unless it is `Moved`. One that returns
 * an iterable is asked for item by item (`WorkerLink.stream`). The signal is aborted when nobody waits any more; a synchronous duty
 * never sees that.
 */
export type WorkerMethods<D> = { readonly [K in keyof D]: (argument: never, signal: AbortSignal) => unknown };

/** A result whose buffers change hands instead of being copied: the worker must not touch them again. */
export class Moved<T> {
  readonly value: T;
  readonly buffers: readonly ArrayBuffer[];
  constructor(value: T, views: readonly Uint8Array<ArrayBuffer>[]) {
    this.value = value;
    this.buffers = views.map((view) => view.buffer);
  }
}

/** Below tasks of the usual priority (0), and far below the agent (-10), from which a new thread inherits its own. */
export const NICENESS = 5;
/** As a task. */
const NICENESS_AWAITED = 0;

interface Running {
  readonly abort: AbortController;
  items?: AsyncIterator<unknown> | Iterator<unknown>;
}

/** Serves until it is told to close; then `close` runs and the worker may end. `isAwaited`: the start of a task may wait for it. */
export function serve<D extends WorkerMethods<D>>(
  port: MessagePort,
  methods: D,
  close: () => void,
  isAwaited = false,
): void {
  runAt(isAwaited ? NICENESS_AWAITED : NICENESS);
  const byName = methods as unknown as Record<string, (argument: unknown, signal: AbortSignal) => unknown>;
  const running = new Map<number, Running>();
  const send = (message: FromWorker, buffers: readonly Transferable[] = []): void => port.postMessage(message, buffers);

  const settle = async (id: number, work: () => unknown): Promise<void> => {
    try {
      const result = await work();
      const { value, done } = result as { readonly value: unknown; readonly done: boolean };
      if (done) running.delete(id);
      if (value instanceof Moved) send({ id, value: value.value, done }, value.buffers);
      else send({ id, value, done });
    } catch (cause) {
      running.delete(id);
      send({ id, error: packError(toTaskOrgError(cause)) });
    }
  };

  const begin = (message: Extract<ToWorker, { readonly argument: unknown }>): void => {
    const entry: Running = { abort: new AbortController() };
    running.set(message.id, entry);
    void settle(message.id, async () => {
      // Called on its object: duties may be methods.
      const result = byName[message.do]?.(message.argument, entry.abort.signal);
      if (!message.stream) return { value: await result, done: true };
      entry.items = iteratorOf(result as AsyncIterable<unknown> | Iterable<unknown>);
      return entry.items.next();
    });
  };

  port.on('message', (message: ToWorker) => {
    if (message.do === 'close') {
      for (const { abort } of running.values()) abort.abort();
      close();
      port.close();
      return;
    }
    const entry = running.get(message.id);
    if (message.do === null) void settle(message.id, () => entry?.items?.next() ?? { value: undefined, done: true });
    else if (message.do === 'stop') {
      entry?.abort.abort();
      running.delete(message.id);
      // Lets a generator close its files. What it throws then interests nobody.
      void Promise.resolve(entry?.items?.return?.()).catch(() => undefined);
    } else if ('argument' in message) begin(message);
  });
}

const iteratorOf = (items: AsyncIterable<unknown> | Iterable<unknown>): AsyncIterator<unknown> | Iterator<unknown> =>
  Symbol.asyncIterator in items ? items[Symbol.asyncIterator]() : items[Symbol.iterator]();

/** Linux gives each thread a priority of its own, by its thread id. */
function runAt(niceness: number): void {
  try {
    const thread = Number(readlinkSync('/proc/thread-self').split('/').at(-1));
    if (thread > 0) setPriority(thread, niceness);
  } catch {
    // No /proc: it runs as the agent does.
  }
}
