import { mkdirSync, rmSync, statSync, truncateSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { READ } from '#features/monitoring/logs/messages.ts';
import { expiredRuns, LOG_LIMITS } from '#features/monitoring/logs/model.ts';
import type { RunFile } from '#features/monitoring/logs/run-file.ts';
import { LogBed, NEVER, runInfo } from './bed.ts';

const SILENT = '<a does not answer; its last output may be missing>';
const MIB = 2 ** 20;
const numbered = (from: number, count: number): string =>
  Array.from({ length: count }, (_, i) => `${String(from + i).padStart(1023, '.')}\n`).join('');

test.each(['dead', 'cutOff'] as const)('a new holder gets the whole tail when the first is %s', async (state) => {
  const bed = new LogBed(['a', 'b', 'c']);
  const { second } = bed.capture(runInfo('a', 1));
  await second('one\n');
  bed[state].add('b');
  await second('two\n');
  await second();
  bed.dead.add('a');
  expect(await bed.logs('c')).toBe(`one\ntwo\n${SILENT}`);
});

test("a dead machine's tail gets a new second copy, also after a restart of its holder", async () => {
  const bed = new LogBed(['a', 'b', 'c']);
  const binary = Uint8Array.from({ length: 256 }, (_, i) => i);
  await bed.capture(runInfo('a', 1)).second(binary);
  bed.dead.add('a');
  await bed.restart('b').store.ready;
  await bed.repair('b');
  bed.dead.add('b');
  expect(await bed.logs('c')).toBe(`${Buffer.from(binary).toString('latin1')}\n${SILENT}`);
});

test('an end waits for a second machine, unless there is none; that copy is made later', async () => {
  const bed = new LogBed(['a', 'b']);
  const { run, write, finish } = bed.capture(runInfo('a', 1));
  write('42');
  await finish();
  bed.cutOff.add('b');
  await expect(bed.machine('a').copier.copyNow(run, NEVER)).rejects.toThrow(
    'not on a second machine yet (b: no answer)',
  );
  bed.dead.add('b');
  await bed.machine('a').copier.copyNow(run, NEVER);
  for (const set of [bed.dead, bed.cutOff]) set.clear();
  await bed.repair('a');
  bed.dead.add('a');
  expect(await bed.logs('b')).toBe('42');
});

test('only a run without output, of which no copy was begun, goes without one', async () => {
  const bed = new LogBed(['a', 'b']);
  const { copier } = bed.machine('a');
  const begun = bed.capture(runInfo('a', 1));
  bed.beforeRequest = async () => expect(copier.skipEmpty(begun.run)).toBe(false);
  copier.onChanged(begun.run);
  await copier.round();
  const [empty, written] = [bed.capture(runInfo('a', 2)), bed.capture(runInfo('a', 3))];
  written.write('42');
  for (const { finish } of [begun, empty, written]) await finish();
  expect([begun, empty, written].map(({ run }) => copier.skipEmpty(run))).toEqual([false, true, false]);
  await bed.repair('a');
  const copied = bed.machine('b').store.all();
  expect(copied.map(({ info }) => info.ending && info.id)).toEqual([begun.run.info.id, written.run.info.id]);
});

test('a tail has no more lines than asked for, although the replica writes between the requests', async () => {
  const bed = new LogBed(['a', 'b']);
  const { second } = bed.capture(runInfo('a', 1));
  await second('one\ntwo\nthree\n');
  bed.beforeRequest = async (method) => (method === READ.name ? second('later\n') : undefined);
  expect(await bed.logs('b', { tail: 2 })).toBe('two\nthree\n');
  expect(await bed.logs('b', { tail: 0 })).toBe('');
});

test('a restarted agent loses and repeats nothing', async () => {
  const bed = new LogBed(['a', 'b']);
  const before = bed.capture(runInfo('a', 1));
  await before.second('one\ntw');
  before.write('o\n');
  const { store } = bed.restart('a');
  await store.ready;
  const after = bed.capture(store.all()[0] as RunFile);
  await after.second('three\n');
  bed.dead.add('a');
  expect(await bed.logs('b')).toBe(`one\ntwo\nthree\n${SILENT}`);
});

test('a file that a power cut shortened is read as far as it is whole, and is not continued', async () => {
  const bed = new LogBed(['a']);
  const { run, second } = bed.capture(runInfo('a', 1));
  await second('one\n');
  await second('two\n');
  const path = join(bed.dir, 'a', 'logs', run.info.id);
  truncateSync(path, statSync(path).size - 1);
  const { store } = bed.restart('a');
  expect(await bed.logs('a')).toBe('one\n');
  expect(store.all()[0]?.header.source).toBeUndefined();
});

test('output that the disk refuses is still shown and copied, and a holder whose disk refuses it does not count', async () => {
  const bed = new LogBed(['a', 'b', 'c']);
  for (const name of ['a', 'b']) writeFileSync(join(bed.dir, name), 'not a directory');
  const { run, second, finish } = bed.capture(runInfo('a', 1));
  await second('one\n');
  await finish();
  await bed.machine('a').copier.copyNow(run, NEVER);
  expect(run.header.partner).toBe('c');
  expect(await bed.logs('a', { isLocal: true })).toBe('one\n');
  rmSync(join(bed.dir, 'a'));
  mkdirSync(join(bed.dir, 'a'));
  await bed.machine('a').store.retry();
  bed.restart('a');
  expect(await bed.logs('a', { isLocal: true })).toBe('one\n');
});

test('a flood is cut to the rate with a mark, and a run is bounded on both machines', async () => {
  const bed = new LogBed(['a', 'b']);
  const { run, second } = bed.capture(runInfo('a', 1));
  await second(numbered(0, 4096));
  for (let i = 0; i < 10; i++) await second(numbered(4096 + i * 1024, 1024));
  expect(run.header.end).toBeLessThan(LOG_LIMITS.burstBytes + 10.1 * LOG_LIMITS.bytesPerSecond);
  for (const name of ['a', 'b'])
    expect(statSync(join(bed.dir, name, 'logs', run.info.id)).size).toBeLessThan(1.5 * LOG_LIMITS.runBytes);
  bed.dead.add('a');
  const text = await bed.logs('b');
  expect(text.startsWith('<earlier output was dropped>')).toBe(true);
  const cut = '\n<output was cut here: it exceeded 512 KiB a second>';
  expect(text.endsWith(cut + numbered(13_824, 512) + SILENT)).toBe(true);
});

test("a job's last MiB is complete although its flood was cut before", async () => {
  const bed = new LogBed(['a']);
  const { second, finish } = bed.capture(runInfo('a', 1), LOG_LIMITS.jobBacklogBytes.process);
  await second(numbered(0, 4096));
  await second(numbered(4096, 3072));
  await second(numbered(7168, 600));
  await finish();
  const text = await bed.logs('a');
  expect(text).toContain('output was cut');
  expect(text.endsWith(numbered(7768 - 1024, 1024))).toBe(true);
});

test('runs are joined by generation, whatever the clocks say', async () => {
  const bed = new LogBed(['a', 'b']);
  for (const [node, generation, text] of [
    ['a', 1, '1\n2\n'],
    ['a', 2, '3\n4'],
    ['b', 3, '5\n'],
  ] as const) {
    const { write, finish } = bed.capture(runInfo(node, generation, { startedAt: 10 - generation }));
    write(text);
    await finish(`end ${generation}`);
  }
  expect(await bed.logs('b')).toBe('<started on a>1\n2\n<end 1; restarted on a>3\n4\n<end 2; moved to b>5\n');
  expect(await bed.logs('b', { tail: 2 })).toBe('<started on a>4\n<end 2; moved to b>5\n');
  expect(await bed.logs('b', { tail: 0 })).toBe('');
  expect(await bed.logs('b', { runsBack: 1 })).toBe('<started on a, and end 2>3\n4');
  expect(await bed.logs('b', { except: 'b' })).toMatch(/^<started on a>1.*4\n<end 2; moved to b>$/s);
  expect(await bed.logs('b', { tail: 1, timestamps: true })).toMatch(/^\d{4}-\S+Z 5\n$/);
});

test('a follower changes to the copy and then to the next run, and shows each line once', async () => {
  const bed = new LogBed(['a', 'b']);
  const first = bed.capture(runInfo('a', 1));
  await first.second('one\n');
  let isOver = false;
  const text = await bed.logs('b', { follow: { isStarting: () => false, isOver: () => isOver } }, async (seen) => {
    if (seen === 'one\n') {
      await first.second('two\n');
      bed.dead.add('a');
    } else if (seen.endsWith(SILENT)) {
      const next = bed.capture(runInfo('b', 2));
      next.write('three\n');
      await next.finish();
      isOver = true;
    }
  });
  expect(text).toBe(`one\ntwo\n${SILENT}<moved to b>three\n`);
});

test('what expires: output of removed jobs at once, of removed tasks after a day, old runs of a slot, and the oldest beyond the size', () => {
  const usage = (generation: number, more: object = {}, sizeBytes = 0, isOpen = false) => ({
    info: runInfo('a', generation, more),
    sizeBytes,
    isOpen,
  });
  const expired = (runs: ReturnType<typeof usage>[], isWanted: boolean, now = 0) =>
    expiredRuns(runs, () => isWanted, now).map(({ info }) => info.order[2]);
  const job = { job: { name: 'j', index: 1, attempt: 1, position: 0 } };
  expect(expired([usage(1), usage(2, job)], false)).toEqual([2]);
  expect(expired([usage(1), usage(2, {}, 0, true)], false, LOG_LIMITS.removedTaskMs + 1)).toEqual([1]);
  expect(
    expired(
      Array.from({ length: 12 }, (_, i) => usage(12 - i)),
      true,
    ),
  ).toEqual([1, 2]);
  expect(
    expired(
      Array.from({ length: 12 }, (_, i) => usage(i, job)),
      true,
      1e12,
    ),
  ).toEqual([]);
  const large = [3, 1, 2].map((at) => usage(at, { updatedAt: at }, 400 * MIB, at === 1));
  expect(expired(large, true)).toEqual([2]);
});

test('an excluded machine gets no output, and gives up what it has only once two others have it', async () => {
  const bed = new LogBed(['a', 'b', 'c']);
  const { second, finish } = bed.capture(runInfo('a', 1));
  await second('one\n');
  bed.excluded.add('b');
  await second('two\n');
  await finish();
  await bed.repair('a');
  const { copier, store } = bed.machine('b');
  const [held] = store.all() as [RunFile];
  expect(held.header.end).toBeLessThan(bed.machine('c').store.all()[0]?.header.end ?? 0);
  bed.dead.add('c');
  expect(await copier.handOver(held)).toBe(false);
  bed.dead.clear();
  expect(await copier.handOver(held)).toBe(true);
  bed.dead.add('a').add('b');
  expect(await bed.logs('c')).toContain('one\ntwo\n');
});
