import { expect, it } from 'vitest';
import { branchExpiry } from '#features/applications/container-tools/branch-expiry.ts';
import { wallMs } from '#model/ids.ts';
import { SILENT_LOG } from '#ports/log.ts';

const DAY_MS = 86_400_000;

/** `firstDay`: the age of the containers when the agent starts. */
function machine(firstDay: number, isClockTrusted = true) {
  const left = new Set(['empty', 'written']);
  let day = firstDay;
  const check = branchExpiry({
    containers: {
      list: async () =>
        [...left].map((id) => ({ id, name: id, stoppedAt: 0, dataPaths: id === 'written' ? ['/srv/data'] : [] })),
      remove: async (id) => void left.delete(id),
    },
    hasEngine: () => true,
    clock: { wall: () => wallMs(day * DAY_MS) },
    mayExpire: () => isClockTrusted,
    log: SILENT_LOG,
  });
  return async (now: number) => {
    day = now;
    return [await check.run(new AbortController().signal), ...left];
  };
}
const NOTICE = expect.objectContaining({
  affects: [],
  remedy: expect.stringContaining('docker export -o files.tar written'),
  cause: expect.stringContaining('/srv/data, which are kept in the stopped container written'),
});

it('removes a container without data after a week, and never one with data, which it reports at once', async () => {
  const on = machine(0);
  expect(await on(6.5)).toEqual([NOTICE, 'empty', 'written']);
  for (const day of [7, 14, 4000]) expect(await on(day)).toEqual([NOTICE, 'written']);
});

it('removes nothing by a clock that may be wrong', async () => {
  for (const day of [8, 400]) expect(await machine(0, false)(day)).toEqual([NOTICE, 'empty', 'written']);
});
