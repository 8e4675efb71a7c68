import * as fc from 'fast-check';
import { afterEach, describe, expect, it, vi } from 'vitest';
import { completedAt, snapshotAt } from '#model/backups.ts';
import { type DayEdge, formatTime, localOffset } from '#model/dates.ts';
import { formatAge } from '#model/human-units.ts';
import { parseTime } from '#model/typed-time.ts';
import { time } from '#terminal/output.ts';
import { readPointInTime } from '#terminal/point-in-time.ts';

/** A Monday, 17:58 in Berlin. */
const NOW = Date.parse('2027-01-04T16:58:10.123Z');

const read = async (text: string, edge: DayEdge = 'end', nowMs = NOW): Promise<number> =>
  (await parseTime('--at', text, edge, nowMs)).atMs;

afterEach(() => {
  vi.unstubAllEnvs();
  vi.restoreAllMocks();
});

describe('in Berlin', () => {
  it.each([
    ['now', '2027-01-04T16:58:10.123Z'],
    ['5 seconds ago', '2027-01-04T16:58:05.123Z'],
    ['2min', '2027-01-04T16:56:10.123Z'],
    [' An  hour ago ', '2027-01-04T15:58:10.123Z'],
    ['1 hour and 30 mins ago', '2027-01-04T15:28:10.123Z'],
    ['half an hour ago', '2027-01-04T16:28:10.123Z'],
    ['1w', '2026-12-28T16:58:10.123Z'],
    ['1 month ago', '2026-12-04T16:58:10.123Z'],
    ['Yesterday', '2027-01-03T22:59:59.999Z'],
    ['day before yesterday', '2027-01-02T22:59:59.999Z'],
    ['today', '2027-01-04T22:59:59.999Z'],
    ['yesterday 18:00', '2027-01-03T17:00Z'],
    ['yesterday at 6pm', '2027-01-03T17:00Z'],
    ['100 days ago at 18:00', '2026-09-26T16:00Z'],
    ['17:00', '2027-01-04T16:00Z'],
    ['18:00', '2027-01-03T17:00Z'],
    ['midnight', '2027-01-03T23:00Z'],
    ['01:00 +09:00', '2027-01-04T16:00Z'],
    ['monday', '2027-01-04T22:59:59.999Z'],
    ['monday 18:00', '2026-12-28T17:00Z'],
    ['last monday', '2026-12-28T22:59:59.999Z'],
    ['Tuesday', '2026-12-29T22:59:59.999Z'],
    ['March 3', '2026-03-03T22:59:59.999Z'],
    ['31.12.2026', '2026-12-31T22:59:59.999Z'],
    ['2026/12/31', '2026-12-31T22:59:59.999Z'],
    ['2027/01/02', '2027-01-02T22:59:59.999Z'],
    ['12/31/2026 8:15 pm', '2026-12-31T19:15Z'],
    ['01/01/2027', '2027-01-01T22:59:59.999Z'],
    ['Mon Jan  4 16:58:00 CET 2027', '2027-01-04T15:58Z'],
    ['Jan 4, 2027, 4:58:10\u202fPM', '2027-01-04T15:58:10Z'],
    ['Mon Jan 4 09:58:00 2027 -0500', '2027-01-04T14:58Z'],
    ['Thu Dec 31 18:00:07 2026 +0100', '2026-12-31T17:00:07Z'],
    ['Thu Dec 31 18:00:07 2026', '2026-12-31T17:00:07Z'],
    ['Thu, 31 Dec 2026 18:00:07 +0530', '2026-12-31T12:30:07Z'],
    ['2026-12-31 18:00:07 +0100', '2026-12-31T17:00:07Z'],
    ['31 May 2026 23:30 -0500', '2026-06-01T04:30Z'],
    ['1 Feb 2026 08:30:31 GMT', '2026-02-01T08:30:31Z'],
    ['Dec 31 18:00', '2026-12-31T17:00Z'],
    ['1798736407', '2026-12-31T17:00:07Z'],
    ['last night at 11', '2027-01-03T22:00Z'],
    ['11:30pm last night', '2027-01-03T22:30Z'],
    ['Last night 2am', '2027-01-04T01:00Z'],
    ['last night at 2', '2027-01-04T01:00Z'],
    ['last night at 12', '2027-01-03T23:00Z'],
    ['last night at midnight', '2027-01-03T23:00Z'],
    ['this morning at 8', '2027-01-04T07:00Z'],
    ['yesterday evening at 7', '2027-01-03T18:00Z'],
    ['yesterday afternoon 15:30', '2027-01-03T14:30Z'],
    // The repeated hour means its first pass, and the missing one is read with the offset from before.
    ['2026-10-25 02:30', '2026-10-25T00:30Z'],
    ['25 Oct 2026 02:30', '2026-10-25T00:30Z'],
    ['2026-03-29 02:30', '2026-03-29T01:30Z'],
  ])('--at %j is %s', async (text, instant) => {
    vi.stubEnv('TZ', 'Europe/Berlin');
    expect(new Date(await read(text))).toEqual(new Date(instant));
  });

  it('a search starts at the beginning of a local day, however that is spelled', async () => {
    vi.stubEnv('TZ', 'Europe/Berlin');
    for (const text of ['yesterday', '2027-01-03', '3 Jan 2027'])
      expect(await read(text, 'start')).toBe(Date.parse('2027-01-02T23:00Z'));
  });
});

it.each([
  ...['2 hours ago please', 'yesterday 25:00', 'yesterday 6', 'friday to monday', '2 months'],
  ...[
    'last night',
    'this morning',
    'this morning at 8pm',
    'last night at 6',
    'tonight at 2',
    'friday night at 2',
    '30 Feb 2026',
    '4/31/2026',
    '3600',
    'December',
    'Dec 2026',
    '30.02.2026',
    'Tuesday 4 Jan 2027',
    '18:00 IST',
    '18:00 XYZ',
  ],
  ...['2026-13-01', '2026-02-29 08:00', '0', '18', `${'1 hour '.repeat(50)}ago`],
])('refuses %j', (text) => expect(read(text)).rejects.toThrow('expected an age'));

it.each(['01/02/2027', '1.2.2027', '01-02-2027 18:00'])('refuses %s with both readings', async (text) => {
  for (const edge of ['start', 'end'] as const)
    await expect(read(text, edge)).rejects.toThrow('it can mean 2027-01-02 or 2027-02-01');
});

it('any text gives an instant or invalid_input', async () => {
  const word = fc.constantFrom(...'1 29 2026 99999999999 w years ago feb last at mon 18:00 UTC / . - pm'.split(' '));
  const text = fc.array(fc.tuple(word, fc.constantFrom('', ' ')), { maxLength: 6 }).map((all) => all.flat().join(''));
  await fc.assert(
    fc.property(fc.oneof(text, fc.string()), (typed) =>
      read(typed).then(
        (at) => void formatTime(at),
        (error: unknown) => void expect(error).toMatchObject({ code: 'invalid_input' }),
      ),
    ),
    { seed: 1, numRuns: 1000 },
  );
});

describe('typed back', () => {
  const zone = fc.constantFrom(
    ...['UTC', 'Europe/Berlin', 'America/New_York', 'America/St_Johns'],
    ...['Asia/Kathmandu', 'Australia/Lord_Howe', 'Pacific/Kiritimati'],
  );
  /** Within two hours of a change of the clocks in one of the zones. */
  const start = fc
    .tuple(
      fc.constantFrom(
        ...['2026-03-29T01:00Z', '2026-10-25T01:00Z', '2026-03-08T07:00Z', '2026-11-01T06:00Z'],
        ...['2026-11-01T04:30Z', '2026-04-04T15:00Z', '2026-10-03T15:30Z'],
      ),
      fc.integer({ min: -7_200_000, max: 7_200_000 }),
    )
    .map(([change, ms]) => Date.parse(change) + ms);
  /** Several may fall into one second, or overlap. */
  const snapshots = fc.uniqueArray(
    fc.record({ at: fc.nat(3000), spanMs: fc.nat(2000), kind: fc.constantFrom('backup', 'branch', 'offsite') }),
    { minLength: 1, maxLength: 5, selector: completedAt },
  );

  it('a listed time chooses its snapshot, in whichever zones it is printed and read', () =>
    fc.assert(
      fc.property(start, snapshots, zone, zone, async (startMs, relative, printedIn, readIn) => {
        const all = relative.map((one) => ({ ...one, at: startMs + one.at }));
        for (const one of all) {
          const at = completedAt(one);
          vi.stubEnv('TZ', printedIn);
          const texts = [formatTime(at), time(at), formatTime(at, { offsetMinutes: localOffset(at) })];
          vi.stubEnv('TZ', readIn);
          for (const text of texts) {
            expect(await read(text, 'start')).toBe(at);
            expect(snapshotAt(all, await read(text), completedAt)).toBe(one);
            expect(snapshotAt(all, await read(text), (backup) => backup.at)).toBe(one);
          }
        }
      }),
      { seed: 2, numRuns: 200 },
    ));

  it('a listed age means the latest instant that has this age', () =>
    fc.assert(
      fc.property(start, fc.oneof(fc.nat(100_000), fc.nat(1e7), fc.nat(1e9)), zone, async (at, ageMs, readIn) => {
        vi.stubEnv('TZ', readIn);
        const understood = await read(`${formatAge(ageMs)} ago`, 'end', at + ageMs);
        expect(understood).toBeGreaterThanOrEqual(at);
        expect(formatAge(at + ageMs - understood)).toBe(formatAge(ageMs));
      }),
      { seed: 3, numRuns: 300 },
    ));
});

it('--at warns of the future, but not of the end of today', async () => {
  // It is already 5 January there.
  vi.stubEnv('TZ', 'Asia/Tokyo');
  vi.spyOn(Date, 'now').mockReturnValue(NOW);
  const stderr = vi.spyOn(process.stderr, 'write').mockReturnValue(true);
  const future = ['tomorrow', '2030-01-01', '2027-01-06', '2027-01-05 18:00'];
  for (const text of [...future, 'today', '2027-01-05', '2027-01-04', '5 Jan 2027', 'now', '1h'])
    await readPointInTime(text);
  expect(stderr.mock.calls.join('').match(/(?<=warning: --at ).*(?= is in the future)/g)).toEqual(future);
});
