import { readlinkSync } from 'node:fs';
import { setPriority } from 'node:os';
import type { MessagePort, Transferable } from 'node:worker_threads';
import { toTaskOrgError } from '#model/errors.ts';
import { type FromWorker, packError, type ToWorker } from './messages.ts';
import { releaseMemoryWhenIdle } from './release-memory.ts';

/**
 * A worker's methods. Arguments and results are cloned, except for a `Moved` result. A method that returns an iterable is pulled
 * item by item (`WorkerLink.stream`). The signal aborts when the caller cancels; a synchronous method never sees that.
 */
export type WorkerMethods<D> = { readonly [K in keyof D]: (argument: never, signal: AbortSignal) => unknown };

/** A result whose buffers are transferred instead of copied. The worker must not touch them again. */
export class Moved<T> {
  readonly value: T;
  readonly buffers: readonly ArrayBuffer[];
  constructor(value: T, views: readonly Uint8Array<ArrayBuffer>[]) {
    this.value = value;
    this.buffers = views.map((view) => view.buffer);
  }
}

/** Lower priority than ordinary tasks (0). A new thread would otherwise inherit the agent's -10. */
export const NICENESS = 5;
/** The same priority as a task. */
const NICENESS_AWAITED = 0;

interface Running {
  readonly abort: AbortController;
  items?: AsyncIterator<unknown> | Iterator<unknown>;
}

/** Serves calls until told to close, then runs `close`. `isAwaited`: the start of a task may wait for this worker. `onCollected`: see release-memory.ts. */
export function serve<D extends WorkerMethods<D>>(
  port: MessagePort,
  methods: D,
  close: () => void,
  isAwaited = false,
  onCollected?: () => void,
): void {
  runAt(isAwaited ? NICENESS_AWAITED : NICENESS);
  const byName = methods as unknown as Record<string, (argument: unknown, signal: AbortSignal) => unknown>;
  const running = new Map<number, Running>();
  const worked = releaseMemoryWhenIdle(() => running.size === 0, onCollected);
  const send = (message: FromWorker, buffers: readonly Transferable[] = []): void => {
    port.postMessage(message, [...buffers]);
    worked();
  };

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
      // Called through the object to keep `this`.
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
      // Lets a generator close its files. The caller has gone, so errors are ignored.
      void Promise.resolve(entry?.items?.return?.()).catch(() => undefined);
    } else if ('argument' in message) begin(message);
  });
}

const iteratorOf = (items: AsyncIterable<unknown> | Iterable<unknown>): AsyncIterator<unknown> | Iterator<unknown> =>
  Symbol.asyncIterator in items ? items[Symbol.asyncIterator]() : items[Symbol.iterator]();

/** On Linux, each thread has its own priority, set by thread id. */
function runAt(niceness: number): void {
  try {
    const thread = Number(readlinkSync('/proc/thread-self').split('/').at(-1));
    if (thread > 0) setPriority(thread, niceness);
  } catch {
    // Without /proc, the thread keeps the agent's priority.
  }
}
