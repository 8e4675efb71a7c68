import { expect, onTestFinished, test, vi } from 'vitest';
import type { ReplicaId } from '#core/reconcile/types.ts';
import { pausesOf } from '#driver/pause-watch.ts';
import type { Runtime } from '#ports/runtime.ts';

const REPLICA = 'task.0.1.1' as ReplicaId;
const { signal } = new AbortController();

function watch() {
  const clock = { now: 1_000_000 };
  const spy = vi.spyOn(performance, 'now').mockImplementation(() => clock.now);
  onTestFinished(() => spy.mockRestore());
  return { clock, pauses: pausesOf({ pause: async () => {}, resume: async () => {} } as unknown as Runtime) };
}

test('overlapping pauses count once, while they last and for five minutes', async () => {
  const { clock, pauses } = watch();
  const holder = {};
  await pauses.pause(REPLICA, signal);
  clock.now += 100;
  await pauses.pause(REPLICA, signal, { holder });
  await pauses.resume(REPLICA);
  expect(pauses.recent(REPLICA)).toMatchObject({ count: 1, totalMs: 100 });
  clock.now += 200;
  await pauses.resume(REPLICA, holder);
  await pauses.resume(REPLICA, holder);
  expect(pauses.recent(REPLICA)).toEqual({ windowMs: 300_000, count: 1, totalMs: 300, longestMs: 300 });
  clock.now += 300_000;
  expect(pauses.recent(REPLICA).count).toBe(0);
});

test('the window covers only the pauses that are remembered', async () => {
  const { clock, pauses } = watch();
  for (let i = 0; i < 100; i++) {
    await pauses.pause(REPLICA, signal);
    clock.now += 100;
    await pauses.resume(REPLICA);
    clock.now += 900;
  }
  expect(pauses.recent(REPLICA)).toEqual({ windowMs: 64_000, count: 64, totalMs: 6400, longestMs: 100 });
});
