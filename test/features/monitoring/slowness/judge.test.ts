import { describe, expect, test } from 'vitest';
import { judge } from '#features/monitoring/slowness/core.ts';
import type { Machine, Situation } from '#features/monitoring/slowness/core/situation.ts';
import { describeSlowness } from '#features/monitoring/slowness/text.ts';
import { type NodeId, wallMs } from '#model/ids.ts';
import type { Finding, Readings, Starvation, VolumeReadings } from '#model/slowness.ts';

const MIB = 1024 ** 2;
const NOW = 1_000_000;
const machine = (name: string, more: Partial<Machine> = {}): Machine => ({
  id: name as NodeId,
  name,
  cpuPercent: 10,
  memoryPercent: 30,
  mayHoldCopy: true,
  ...more,
});
const QUIET: Starvation = { cpuWait: { percent: 1, windowMs: 10_000 }, memoryWaitPercent: 0, everThrottledPercent: 0 };
const SAMPLE = { ms: 500, throttledPercent: 0, usedCores: 0.1, machineCpuPercent: 30, refaults: 0 };

/** 100 flushes. Its own copy is on a, the other on b, and c is spare. */
function flushes(waitMs: number, ownMs: number, otherMs: number, pings = { b: 0.3, c: 0.3 } as object, bytes = 8192) {
  const sums = (ms: number) => ({ count: 100, ms: 100 * ms, bytes: 100 * bytes });
  const volume: VolumeReadings = {
    windowMs: 45_000,
    waits: sums(waitMs),
    stalledMs: 0,
    copies: [
      { node: 'a' as NodeId, roundTrips: sums(ownMs) },
      { node: 'b' as NodeId, roundTrips: sums(otherMs) },
    ],
    pings: Object.entries(pings).map(([node, ms]) => ({ node: node as NodeId, ms })),
  };
  return { volume };
}

const READINGS: Readings = {
  starvation: QUIET,
  ...flushes(2, 1, 2),
  pauses: { windowMs: 300_000, count: 5, totalMs: 100, longestMs: 30 },
};

const situation = (readings: Partial<Readings> = {}, more: Partial<Situation> = {}): Situation => ({
  spec: { name: 'app', cpus: 0.5, memoryBytes: 64 * MIB },
  owner: { name: 'db', backupEveryMs: 10_000, isReplicated: true },
  slot: 0,
  machine: machine('a'),
  others: [machine('b', { cpuPercent: 50 }), machine('c', { memoryPercent: 60 })],
  readings: { ...READINGS, ...readings },
  history: [],
  now: NOW,
  mayMoveTo: () => true,
  maySet: () => true,
  ...more,
});

const starved = (more: Partial<Starvation>, sample: object = {}) => ({
  starvation: { ...QUIET, ...more, sample: { ...SAMPLE, ...sample } },
});
const WAITS = { cpuWait: { percent: 60, windowMs: 10_000 } };
const paused = (count: number, totalMs: number, longestMs: number) => ({
  pauses: { windowMs: 300_000, count, totalMs, longestMs },
});
/** Seconds ago: frozen, thawed, frozen and so on. */
const frozen = (...agos: number[]): Partial<Situation> => ({
  history: agos.map((ago, i) => ({ what: i % 2 === 0 ? 'frozen' : 'thawed', at: wallMs(NOW - 1000 * ago) })),
});
const says = (text: string): string => expect.stringContaining(text);
const CONVERT = 'task-org volume convert db --to none';

type Row = [string, Situation, { [Field in keyof Finding]?: Finding[Field] | undefined }];

// biome-ignore format: a table
const CAUSES: Row[] = [
  ["a copy's disk", situation(flushes(41, 1, 40)), { kind: 'flush', node: 'b', ms: 41, windowMs: 45_000, explanation: says('b takes 40 ms and a ping 0.3 ms, so the cause is its disk;'), next: 'task-org node drain b' }],
  ['the network', situation(flushes(41, 1, 40, { b: 38, c: 1 })), { node: 'b', explanation: says('the cause is the network;'), next: 'task-org node drain b' }],
  ['the network, beside two slow disks', situation(flushes(104, 48, 122, { b: 42, c: 1 })), { node: 'b', explanation: says('the cause is the network;') }],
  ['a slow ping from a busy machine', situation(flushes(41, 1, 40, { b: 38, c: 1 }), { machine: machine('a', { cpuPercent: 99 }) }), { explanation: says('the network or busy CPUs') }],
  ['a copy that was slow only after its resync', situation(flushes(12, 17, 397, { b: 4 })), { next: 'task-org volume ls' }],
  ['the network to every machine', situation(flushes(41, 1, 40, { b: 38, c: 38 })), { next: CONVERT, remedy: says('lose the writes') }],
  ['large flushes', situation(flushes(41, 1, 40, undefined, 4 * MIB)), { explanation: says("its disk, or the network's bandwidth") }],
  ['a copy without a ping', situation(flushes(41, 1, 40, {})), { explanation: says('answers no ping') }],
  ['a copy on a busy machine', situation(flushes(41, 1, 40), { others: [machine('b', { cpuPercent: 99 })] }), { explanation: says('or its busy CPUs'), next: CONVERT }],
  ['a spare that is excluded', situation(flushes(41, 1, 40), { others: [machine('b'), machine('c', { mayHoldCopy: false })] }), { next: CONVERT }],
  ['its own disk', situation(flushes(41, 40, 2)), { node: 'a', next: 'task-org node drain a' }],
  ['its own disk, of two', situation(flushes(41, 40, 2, { b: 1 })), { next: `${CONVERT} && task-org migrate app --to b` }],
  ['all disks', situation(flushes(41, 35, 40)), { node: 'a', next: undefined }],
  ['the slower of two slow disks', situation(flushes(72, 38, 72)), { node: 'b', next: 'task-org node drain b' }],
  ['no copy', situation(flushes(41, 1, 2)), { explanation: says('no copy'), next: 'task-org volume ls' }],
  ['a write that waits now', situation({ volume: { ...flushes(2, 1, 2).volume, stalledMs: 3000 } }), { kind: 'flush', ms: 3000 }],
  ['one long pause', situation(paused(1, 1500, 1500)), { kind: 'backup-pause', explanation: 'backups paused it once in the last 5 min, for 1.5 s', next: 'task-org backup policy db --every 1m' }],
  ['many short pauses', situation(paused(60, 9000, 200)), { kind: 'backup-pause', ms: 9000, count: 60 }],
  ['a freeze', situation({}, frozen(60, 55)), { kind: 'freeze', ms: 5000, count: 1, next: 'task-org node ls --wide' }],
  ['freezes, one partly in the window', situation({}, { ...frozen(310, 298, 60, 55), slot: 2 }), { ms: 7000, count: 2, next: 'task-org migrate app --slot 2 --to b' }],
  ['a freeze whose end is unknown', situation({}, frozen(60)), { ms: 0, explanation: says('last 5 min, because') }],
  ['throttling', situation(starved({}, { throttledPercent: 80 })), { kind: 'cpu-limit', percent: 80, windowMs: 500, next: 'task-org update app --cpus 1' }],
  ['throttling with little room', situation(starved({}, { throttledPercent: 80 }), { maySet: (_, cpus) => cpus < 1 }), { next: 'task-org update app --cpus 0.63' }],
  ['throttling with no room', situation(starved({}, { throttledPercent: 80 }), { maySet: () => false }), { next: undefined }],
  ['throttled bursts', situation(starved({ ...WAITS, everThrottledPercent: 40 })), { kind: 'cpu-limit', windowMs: 10_000 }],
  ['pinned cores', situation(starved(WAITS, { usedCores: 0.99 }), { spec: { name: 'app', cpus: 1, memoryBytes: 0 } }), { kind: 'cpu-limit', next: 'task-org update app --cpus 2' }],
  ['busy CPUs', situation(starved({ ...WAITS, everThrottledPercent: 40 }, { machineCpuPercent: 100 })), { kind: 'machine-cpu', percent: 60, next: 'task-org migrate app --to c' }],
  ['busy CPUs, and it cannot move', situation(starved(WAITS), { mayMoveTo: () => false }), { next: 'task-org stats --filter node=a' }],
  ['its memory limit', situation(starved({ memoryWaitPercent: 30, memoryUsedPercent: 99 })), { kind: 'memory-limit', percent: 30, next: 'task-org update app --memory 128m' }],
  ['evictions at its memory limit', situation(starved({ memoryUsedPercent: 99 }, { refaults: 9000 })), { kind: 'memory-limit', count: 9000, windowMs: 500 }],
  ["its machine's memory", situation(starved({ memoryWaitPercent: 30, memoryUsedPercent: 40 })), { kind: 'machine-memory', next: 'task-org migrate app --to b' }],
];

test.each(CAUSES)('finds %s', (_, given, expected) => {
  const { findings, unmeasured } = judge(given);
  expect(findings.map((one) => ({ next: undefined, ...one }))).toMatchObject([expected]);
  expect(unmeasured).toEqual([]);
});

test('no finding moves the task to the machine that another has it leave', () => {
  const { findings } = judge(situation(flushes(41, 1, 40), frozen(90, 85, 60, 55)));
  expect(findings.map(({ next }) => next)).toEqual(['task-org node drain b', 'task-org migrate app --to c']);
});

test('during a resync, no machine is advised to be drained', () => {
  const { volume } = flushes(41, 1, 40);
  const resync = { doneBytes: 256 * MIB, totalBytes: 1024 * MIB, sentBytes: 200 * MIB };
  volume.copies.push({ node: 'c' as NodeId, roundTrips: { count: 0, ms: 0, bytes: 0 }, resync });
  const explanation = 'a resync to c has sent 200 MiB in the last 45 s; it has compared 25 % of 1 GiB';
  expect(judge(situation({ volume })).findings).toMatchObject([
    { kind: 'flush', next: 'task-org volume ls' },
    { kind: 'resync', node: 'c', percent: 25, explanation },
  ]);
});

test.each<[string, Situation]>([
  ['a quiet task', situation()],
  ['a few slow flushes', situation(flushes(9, 1, 9))],
  ['an old freeze', situation({}, frozen(400, 390))],
  ['a full page cache', situation(starved({ memoryUsedPercent: 100 }))],
  ['reading what was evicted long ago', situation(starved({}, { refaults: 9000 }))],
  ['a busy machine that it does not wait for', situation(starved({}, { machineCpuPercent: 100 }))],
])('%s gets one line', (_, given) => {
  expect(describeSlowness(judge(given), false)).toEqual(['no cause of slowness was found']);
});

describe('what was not measured is not reported as fine', () => {
  const { pauses, volume } = { ...READINGS, ...flushes(2, 1, 2) };
  test.each<[Readings | undefined, string]>([
    [undefined, 'anything on a, which does not answer'],
    [{ pauses, volume }, 'CPU and memory, because a cannot read its cgroup'],
    [{ pauses, starvation: QUIET }, 'its volume, for which a has no figures now'],
    [{ pauses, volume, starvation: { everThrottledPercent: 0 } }, 'waits for a CPU or memory, because'],
  ])('%#', (readings, text) => {
    expect(describeSlowness(judge(situation({}, { readings })), false)).toEqual([says(`not measured: ${text}`)]);
  });

  test('but freezes are known without an answer', () => {
    expect(describeSlowness(judge(situation({}, { ...frozen(60, 55), readings: undefined })), true)).toEqual([
      'slow (slot 0): it was frozen once in the last 5 min, for at least 5 s, because a could not renew its lease in time',
      says(': task-org node ls --wide'),
      says('not measured'),
    ]);
  });
});
