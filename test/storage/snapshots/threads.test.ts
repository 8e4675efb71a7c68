import { afterEach, beforeEach, expect, test, vi } from 'vitest';
import { IDLE_MS, Pool, SharedThread, SURPLUS_IDLE_MS, Threads } from '#storage/snapshots/threads.ts';

const running = vi.hoisted(() => new Set());
vi.mock('#adapters/worker/worker-link.ts', () => ({
  WorkerLink: class {
    constructor() {
      running.add(this);
    }
    call = async () => this;
    close = async () => void running.delete(this);
    async *stream() {
      yield* [this, this];
    }
  },
}));

const { signal } = new AbortController();
let threads: Threads;
beforeEach(() => {
  vi.useFakeTimers();
  threads = new Threads({} as never);
});
afterEach(async () => {
  await threads.close();
  expect(running.size).toBe(0);
  vi.useRealTimers();
});

const threadOf = (pool: Pool, until = signal) => pool.run(until, async (thread) => thread);

test('jobs of different pools that follow each other use one thread', async () => {
  const first = await threadOf(new Pool(threads, 2));
  expect(await threadOf(new Pool(threads, 2))).toBe(first);
  expect(await new SharedThread(threads).call('ready', undefined, signal)).toBe(first);
});

test('the threads of a burst end although small jobs go on, and the last one after a minute', async () => {
  const pool = new Pool(threads, 4);
  await Promise.all(Array.from({ length: 9 }, () => threadOf(pool)));
  expect(running.size).toBe(4);
  for (let ms = 0; ms < SURPLUS_IDLE_MS; ms += 1000) await threadOf(pool).then(() => vi.advanceTimersByTime(1000));
  expect(running.size).toBe(1);
  vi.advanceTimersByTime(IDLE_MS - 1001);
  expect(running.size).toBe(1);
  vi.advanceTimersByTime(1);
  expect(running.size).toBe(0);
});

test('a full pool holds up only its own jobs, in order, and a cancelled one gives up its place', async () => {
  const [pool, held, cancel] = [new Pool(threads, 1), Promise.withResolvers<void>(), new AbortController()];
  const order: string[] = [];
  const note = (name: string, until = signal) => pool.run(until, async () => order.push(name));
  const jobs = Promise.allSettled([
    pool.run(signal, () => held.promise),
    note('a', cancel.signal),
    note('b'),
    note('c'),
  ]);
  cancel.abort();
  await threadOf(new Pool(threads, 1));
  expect(order).toEqual([]);
  held.resolve();
  expect((await jobs)[1]).toMatchObject({ reason: { code: 'aborted' } });
  expect(order).toEqual(['b', 'c']);
});

test('a thread that tracks changes stays with its pool', async () => {
  const captures = new Pool(threads, 1);
  captures.keepFor(10 * IDLE_MS);
  const tracking = await threadOf(captures);
  vi.advanceTimersByTime(9 * IDLE_MS);
  expect(await threadOf(new Pool(threads, 1))).not.toBe(tracking);
  expect(await threadOf(captures)).toBe(tracking);
});

test('no other pool gets the thread of a job that may still hang', async () => {
  const comparisons = new Pool(threads, 1);
  const hanging = await comparisons.run(signal, (thread) => Promise.reject(thread)).catch((thread) => thread);
  expect(await threadOf(new Pool(threads, 1))).not.toBe(hanging);
  expect(await threadOf(comparisons)).toBe(hanging);
});

test('readers share a thread, which no pool gets until the last has ended', async () => {
  const [reader, pool] = [new SharedThread(threads), new Pool(threads, 1)];
  const listing = reader.stream('list', '' as never, signal);
  const { value: reading } = await listing.next();
  expect(await reader.call('ready', undefined, signal)).toBe(reading);
  expect(await threadOf(pool)).not.toBe(reading);
  await listing.return();
  expect(await threadOf(pool)).toBe(reading);
});
