import { expect, it } from 'vitest';
import { branchExpiry } from '#features/applications/container-tools/branch-expiry.ts';
import { monoMs, wallMs } from '#model/ids.ts';
import { SILENT_LOG } from '#ports/log.ts';

const DAY_MS = 86_400_000;

/** `firstDay`: the age of the containers when the agent starts. */
function machine(firstDay: number, isClockTrusted = true) {
  const left = new Set(['empty', 'written']);
  let day = firstDay;
  const check = branchExpiry({
    containers: {
      list: async () => [...left].map((id) => ({ id, name: id, stoppedAt: 0, hasFiles: id === 'written' })),
      remove: async (id) => void left.delete(id),
    },
    hasEngine: () => true,
    clock: { mono: () => monoMs((day - firstDay) * DAY_MS), wall: () => wallMs(day * DAY_MS) },
    mayExpire: () => isClockTrusted,
    log: SILENT_LOG,
  });
  return async (now: number) => {
    day = now;
    return [await check.run(new AbortController().signal), ...left];
  };
}
const NOTICE = expect.objectContaining({ affects: [], cause: expect.stringContaining('container written,') });

it('removes a container without files after a day, and one with files after a week of notice', async () => {
  const on = machine(0);
  expect(await on(0.5)).toEqual(['healthy', 'empty', 'written']);
  expect(await on(1)).toEqual(['healthy', 'written']);
  expect(await on(7)).toEqual([NOTICE, 'written']);
  expect(await on(13.5)).toEqual([NOTICE, 'written']);
  expect(await on(14)).toEqual(['healthy']);
});

it('gives the full notice for a container that is old when the agent starts', async () => {
  const on = machine(100);
  expect(await on(100)).toEqual([NOTICE, 'written']);
  expect(await on(106)).toEqual([NOTICE, 'written']);
});

it('removes and announces nothing by a clock that may be wrong', async () => {
  for (const day of [2, 400]) expect(await machine(0, false)(day)).toEqual(['healthy', 'empty', 'written']);
});
