import { expect, test } from 'vitest';
import {
  type Absence,
  awaitedMachines,
  isWorthWaiting,
  trackAbsence,
} from '#features/data/replication/core/absence.ts';

const [GIB, MINUTE_MS] = [1024 ** 3, 60_000];

interface Machines {
  away?: string;
  drained?: string;
  removed?: string;
  shuttingDown?: string;
  full?: string;
}

/** Machines are the letters a to d, and a is the primary. */
function viewOf({ away = '', drained = '', removed = '', shuttingDown = '', full = '' }: Machines) {
  const ids = [...'abcd'].filter((id) => !removed.includes(id));
  const peerOf = (id: string) => ({
    availability: drained.includes(id) ? 'drain' : 'active',
    maintenance: shuttingDown.includes(id) ? 'shutdown' : undefined,
  });
  return {
    state: { peers: new Map(ids.map((id) => [id, peerOf(id)])) },
    facts: new Map([...full].map((id) => [id, { faults: [{ affects: ['storage'] }] }])),
    isAlive: (id: string) => !away.includes(id),
  } as never;
}

test.each<[string, string, string, Machines, object, string]>([
  ['nobody while it is complete', 'ab', 'c', { away: 'c' }, {}, ''],
  ['a member that is away', 'ab', 'c', { away: 'b' }, {}, 'b'],
  ['only the machine that was dropped last', 'a', 'cb', { away: 'bc' }, {}, 'b'],
  ['no drained machine', 'a', 'b', { away: 'b', drained: 'b' }, {}, ''],
  ['nobody while its own machine is drained', 'a', 'b', { away: 'b', drained: 'a' }, {}, ''],
  ['no removed machine', 'a', 'b', { away: 'b', removed: 'b' }, {}, ''],
  ['nobody while writes wait', 'a', 'b', { away: 'b' }, { minCopies: 2 }, ''],
  ['a third copy while writes go on', 'ac', 'b', { away: 'b' }, { copies: 3, minCopies: 2 }, 'b'],
  ['nobody if a new copy is needed anyway', 'a', 'b', { away: 'b' }, { copies: 3 }, ''],
])('a volume awaits %s', (_, inSync, stale, machines, policy, awaited) => {
  const volume = { primary: 'a', inSync: [...inSync], stale: [...stale] } as never;
  expect(awaitedMachines(viewOf(machines), volume, { copies: 2, minCopies: 1, ...policy })).toEqual([...awaited]);
});

/** The first minute in which a spare machine may begin a copy. */
function endOfWait(sizeBytes: number, machinesAt: (minute: number) => Machines): number {
  let absence: Absence | undefined;
  for (let minute = 0; ; minute++) {
    absence = trackAbsence(absence, viewOf(machinesAt(minute)), ['b'] as never, minute * MINUTE_MS);
    if (absence === undefined || !isWorthWaiting(absence, sizeBytes, minute * MINUTE_MS)) return minute;
  }
}

test.each([
  [0.9, 0],
  [1, 3],
  [2, 6],
  [1024, 15],
])('a volume of %d GiB waits for %i minutes', (gib, minutes) => {
  expect(endOfWait(gib * GIB, () => ({ away: 'b' }))).toBe(minutes);
});

test.each<[string, (minute: number) => Machines, number]>([
  ['is up and does not catch up has a minute', () => ({}), 1],
  ['has returned has a minute', (minute) => (minute <= 4 ? { away: 'b' } : {}), 5],
  ['shuts down counts as away', () => ({ shuttingDown: 'b' }), 15],
  ['comes and goes does not prolong the wait', (minute) => (minute === 7 ? { shuttingDown: 'b' } : { away: 'b' }), 15],
  ['has a full disk is not waited for', () => ({ full: 'b' }), 0],
])('a machine that %s', (_, machinesAt, minutes) => {
  expect(endOfWait(100 * GIB, machinesAt)).toBe(minutes);
});
