import { execFileSync } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { existsSync, mkdirSync, readFileSync, rmSync, truncateSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterEach, expect, it, vi } from 'vitest';
import { replicatedVolumes } from '#core/state/replicated-volumes.ts';
import { backUp } from '#features/data/backup/service/back-up.ts';
import type { BackupContext } from '#features/data/backup/service/context.ts';
import { checkLive } from '#features/data/backup/service/live-check.ts';
import { repairBackups } from '#features/data/backup/service/repair.ts';
import { createSurplusRelease } from '#features/data/backup/service/surplus-holders.ts';
import { tryRestore } from '#features/data/backup/service/trial-restore.ts';
import type { BackupRecord, DataSetRecord } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import { type MonoMs, nodeId } from '#model/ids.ts';
import { RECORDS_VERSION } from '#model/wire.ts';
import type { ChunkFilesOptions } from '#storage/chunks/chunk-files.ts';
import { THIS_MACHINE } from '#storage/chunks/host.ts';
import { DataCluster, REAL_CLOCK, SET } from '#test/fixtures/data-cluster.ts';
import { chunkFilesOf, type DataMachine } from '#test/fixtures/data-machines.ts';
import { never } from '#test/fixtures/trees.ts';

// A large replicated volume on real chunk stores. A hole makes it large, and the records say that it is replicated.

const HOUR_MS = 3_600_000;
const PHOTOS = 8;
const PHOTO_BYTES = 300_000;
const LIBRARY_BYTES = PHOTOS * PHOTO_BYTES;
const TOO_SMALL = { quotaBytes: 1_000_000 };

let cluster: DataCluster;
let laterMs: number;
let machines: Map<string, { machine: DataMachine; ctx: BackupContext }>;
const clock = { ...REAL_CLOCK, mono: () => (performance.now() + laterMs) as MonoMs };
const ctxOf = (name: string) => machines.get(name)?.ctx as BackupContext;
const machineOf = (name: string) => machines.get(name)?.machine as DataMachine;
const photo = (n: number) => join(cluster.volume('a'), `photo${n}`);

/** Starts or restarts an agent. */
async function start(name: string, options: Partial<ChunkFilesOptions> = {}): Promise<void> {
  await cluster.machines.close(name);
  const machine = cluster.machines.add(name, { steadyMs: Date.now() + laterMs - THIS_MACHINE.mono(), ...options });
  machines.set(name, { machine, ctx: await cluster.ctx(machine, clock) });
}

async function setUp(options: Record<string, Partial<ChunkFilesOptions>> = {}, names = ['a', 'b', 'c']) {
  cluster = new DataCluster(names, 2);
  [laterMs, machines] = [0, new Map()];
  cluster.records.commit({ type: 'setting.set', key: 'cluster.version', value: String(RECORDS_VERSION) });
  cluster.records.assign(cluster.slot, nodeId('a'));
  vi.spyOn(replicatedVolumes, 'get').mockReturnValue({ active: true, inSync: [], stale: [] } as never);
  for (const name of names) await start(name, options[name]);
  mkdirSync(cluster.volume('a'), { recursive: true });
  for (let n = 0; n < PHOTOS; n++) writeFileSync(photo(n), randomBytes(PHOTO_BYTES));
  writeFileSync(join(cluster.volume('a'), 'sparse'), '');
  truncateSync(join(cluster.volume('a'), 'sparse'), 2 ** 27);
}

afterEach(async () => {
  vi.restoreAllMocks();
  await cluster.machines.end();
});

async function backUpVolume(more: Partial<BackupContext> = {}, signal = never): Promise<BackupRecord> {
  const statfs = async () => ({ bsize: 1, blocks: 2 ** 28, bavail: 0, files: 0, ffree: 0 });
  const ctx = { ...ctxOf('a'), dataRoot: cluster.volume('a'), disk: { keepFreeBytes: 0, statfs }, ...more };
  const { generation } = cluster.slot;
  const first = { set: SET, taskId: cluster.records.task.id, parts: cluster.parts('a'), generation, epochId: 'e1' };
  const stamp = (await ctx.local.stamp(SET)) ?? { ...first, root: null, parent: null, settled: false };
  return await backUp(ctx, stamp, undefined, signal);
}

const storedOn = (name: string): number =>
  chunkFilesOf(machineOf(name)).reduce((sum, { path }) => sum + readFileSync(path).length, 0);

/** Restores the newest backup from that machine's own store, and compares it with the volume. */
async function expectWholeOn(name: string): Promise<void> {
  const path = join(cluster.machines.dir, 'restored');
  await machineOf(name).trees.restore(cluster.newest?.root as never, [{ name: 'volume/data', path }], never);
  execFileSync('diff', ['-r', '-x', 'sparse', cluster.volume('a'), path]);
  rmSync(path, { recursive: true });
}

/** Restarts the agents after the pins and the grace period have ended, and collects their garbage. */
async function collectLater(names: readonly string[]): Promise<void> {
  laterMs += HOUR_MS;
  for (const name of names) {
    await start(name);
    await ctxOf(name).blobs.collect(never);
  }
}

/** The task of these records has no replication, so an update would be refused. */
function chooseHistory(history: 'one-machine'): void {
  Object.assign(cluster.records.task.spec.backup as object, { history });
}

it('stores the content only on the other machines, and asks them only about what changed', async () => {
  await setUp();
  expect((await backUpVolume()).holders.toSorted()).toEqual(['b', 'c']);
  writeFileSync(photo(99), randomBytes(PHOTO_BYTES));
  const has = vi.spyOn(machineOf('b').store, 'has');
  const askedAbout = () => new Set(has.mock.calls.flatMap(([ids]) => ids)).size;
  const { newBytes } = await backUpVolume();
  expect(newBytes).toBeGreaterThan(PHOTO_BYTES);
  expect(newBytes).toBeLessThan(1.1 * PHOTO_BYTES);
  expect(askedAbout()).toBeLessThan(PHOTOS);
  await collectLater(['a', 'b', 'c']);
  expect(storedOn('a')).toBeLessThan(LIBRARY_BYTES / 100);
  for (const name of ['b', 'c']) await expectWholeOn(name);
});

it('brings a holder that missed a backup up to date from the other', async () => {
  await setUp();
  await backUpVolume();
  cluster.machines.down.add(nodeId('c'));
  writeFileSync(photo(50), randomBytes(PHOTO_BYTES));
  expect((await backUpVolume()).holders).toEqual(['b']);
  await repairBackups(ctxOf('b'), never);
  expect(storedOn('a'), 'a holder that is only away').toBeLessThan(LIBRARY_BYTES / 100);
  cluster.machines.down.clear();
  writeFileSync(photo(51), randomBytes(PHOTO_BYTES));
  expect((await backUpVolume()).holders.toSorted()).toEqual(['b', 'c']);
  await expectWholeOn('c');
});

it('reads the files again when the periodic check finds that every holder has lost a chunk', async () => {
  await setUp();
  await backUpVolume();
  const lost = chunkFilesOf(machineOf('b')).find(({ path }) => readFileSync(path).length > 50_000)?.id;
  for (const name of ['b', 'c']) rmSync(chunkFilesOf(machineOf(name)).find(({ id }) => id === lost)?.path as string);
  laterMs += HOUR_MS;
  writeFileSync(photo(99), 'new');
  const ctx = { ...ctxOf('a'), dataRoot: cluster.volume('a') };
  const stamp = (await ctx.local.stamp(SET)) as never;
  const { generation } = cluster.slot;
  const writer = {
    generation,
    policy: cluster.records.task.spec.backup,
    runtime: ctx.runtime('process'),
    replicaId: 'r',
  };
  await backUp(ctx, stamp, writer as never, never);
  for (const name of ['b', 'c']) await expectWholeOn(name);
});

it('continues a first backup after all machines were down for long, and shows its progress', async () => {
  await setUp();
  await new Promise((resolve) => setTimeout(resolve, 50)); // Files that were written just now are read twice.
  const interrupted = new AbortController();
  const shown: number[] = [];
  const progress = new Map();
  vi.spyOn(progress, 'set').mockImplementation((_, { doneBytes }) => {
    if (shown.push(doneBytes) === PHOTOS - 2) interrupted.abort();
    return progress;
  });
  await expect(backUpVolume({ stepMs: 0, progress }, interrupted.signal)).rejects.toThrow();
  expect(shown).toEqual([1, 2, 3, 4, 5, 6].map((n) => n * PHOTO_BYTES));
  expect(cluster.newest).toBeUndefined();

  laterMs += 100 * HOUR_MS;
  await collectLater(['a', 'b', 'c']);
  const offered = vi.spyOn(machineOf('a').store, 'serveFromMemory');
  await backUpVolume();
  expect(offered.mock.calls.flatMap(([chunks]) => chunks).length).toBeLessThan(PHOTOS);
  expect(cluster.newest?.newBytes).toBeLessThan(2.1 * PHOTO_BYTES);
  await collectLater(['b', 'c']);
  for (const name of ['b', 'c']) await expectWholeOn(name);
});

it('shows the progress of a first backup within one large file', async () => {
  await setUp();
  writeFileSync(photo(0), randomBytes(24e6));
  const progress = new Map();
  const set = vi.spyOn(progress, 'set');
  await backUpVolume({ progress });
  expect(set.mock.calls.filter(([, { doneBytes }]) => doneBytes < 24e6)).not.toEqual([]);
  expect(set.mock.calls[0]?.[1].totalBytes).toBe(2 ** 28);
});

it('gives a machine without room nothing, and keeps a backup itself instead if it has room', async () => {
  await setUp({ c: TOO_SMALL });
  expect((await backUpVolume()).holders).toEqual(['a', 'b']);
  await repairBackups(ctxOf('a'), never);
  expect(storedOn('c')).toBe(0);
  for (const name of ['a', 'b']) await expectWholeOn(name);
});

it('records no backup when its only other holder fails, whatever a machine without room answers', async () => {
  await setUp({ c: TOO_SMALL });
  const { root } = await backUpVolume();
  writeFileSync(photo(99), 'new');
  await cluster.machines.close('b');
  await expect(backUpVolume()).rejects.toMatchObject({ code: 'unreachable' });
  expect(cluster.newest?.root).toBe(root);
});

it('copies nothing, and gives the sizes, if no machine has room', async () => {
  await setUp({ a: TOO_SMALL, b: TOO_SMALL, c: TOO_SMALL });
  await expect(backUpVolume()).rejects.toMatchObject({
    message: expect.stringMatching(/no machine can hold a backup of 256 MiB .*b: it has room for/),
    hint: expect.stringContaining('--history offsite'),
  });
  expect(['a', 'b', 'c'].map(storedOn)).toEqual([0, 0, 0]);
});

it('gives up its own backups only after two other machines are seen to have every chunk', async () => {
  await setUp();
  await backUpVolume({ dataRoot: undefined as never }); // as in earlier releases
  expect(cluster.newest?.holders.toSorted()).toEqual(['a', 'b', 'c']);
  const lost = chunkFilesOf(machineOf('b')).find(({ path }) => readFileSync(path).length > 50_000)?.id;
  for (const name of ['b', 'c']) rmSync(chunkFilesOf(machineOf(name)).find(({ id }) => id === lost)?.path as string);
  const release = createSurplusRelease(ctxOf('a'), never);
  await release();
  expect(cluster.newest?.holders, 'the task may move on').toContain('a');
  laterMs += HOUR_MS;
  cluster.machines.down.add(nodeId('c'));
  await release();
  expect(cluster.newest?.holders, 'a holder is down').toContain('a');
  cluster.machines.down.clear();
  await release();
  laterMs += HOUR_MS;
  await release();
  expect(cluster.newest?.holders.toSorted()).toEqual(['b', 'c']);
  await ctxOf('a').local.forget(SET); // A real volume has its stamp inside.
  await collectLater(['a', 'b', 'c']);
  expect(storedOn('a')).toBeLessThan(LIBRARY_BYTES / 100);
  for (const name of ['b', 'c']) await expectWholeOn(name);
});

const haveLiveCopies = (inSync: string, stale = '') =>
  vi.spyOn(replicatedVolumes, 'get').mockReturnValue({ active: true, inSync: [...inSync], stale: [...stale] } as never);
const hasStore = (name: string): boolean => existsSync(join(machineOf(name).dir, 'chunks'));
const allHolders = () =>
  cluster.records.latest.dataSets.get(SET)?.backups.map(({ holders }) => holders.toSorted().join(''));

async function changeAndBackUp(): Promise<void> {
  writeFileSync(photo(99), randomBytes(1000));
  await backUpVolume();
}

it('sends no backup to a machine that returns with the other live copy, unless that copy stays out of sync', async () => {
  await setUp();
  cluster.machines.down.add(nodeId('b'));
  await backUpVolume();
  cluster.machines.down.clear();
  for (const [inSync, stale, ms] of [
    ['a', 'b', 0],
    ['ab', '', HOUR_MS],
    ['ac', 'b', HOUR_MS],
  ] as const) {
    haveLiveCopies(inSync, stale);
    laterMs += ms;
    await changeAndBackUp();
    await repairBackups(ctxOf('a'), never);
    expect([cluster.newest?.holders, hasStore('b')]).toEqual([['a', 'c'], false]);
  }
  laterMs += HOUR_MS;
  await repairBackups(ctxOf('a'), never);
  await expectWholeOn('b');
});

/** On four machines, with a size that is worth waiting for. One holder is then away, and misses a backup. */
async function loseHolder(): Promise<Record<'stays' | 'away' | 'spare', string>> {
  await setUp({}, ['a', 'b', 'c', 'd']);
  truncateSync(join(cluster.volume('a'), 'sparse'), 2 ** 30);
  const [stays = '', away = ''] = (await backUpVolume()).holders;
  cluster.machines.down.add(nodeId(away));
  await changeAndBackUp();
  await repairBackups(ctxOf(stays), never);
  const spare = [...'bcd'].find((name) => name !== stays && name !== away) as string;
  expect(hasStore(spare)).toBe(false);
  return { stays, away, spare };
}

it('gives up the transfer to a new holder when the former one returns, and sends that one the changes', async () => {
  const { stays, away, spare } = await loseHolder();
  laterMs += HOUR_MS;
  const at = vi.fn(clock.at);
  const ctx = { ...ctxOf(stays), clock: { ...clock, at } };
  vi.spyOn(machineOf(stays).exchange, 'push').mockImplementationOnce(async (_root, to, signal) => {
    expect(to).toBe(spare);
    cluster.machines.down.clear();
    at.mock.lastCall?.[1](0);
    signal.throwIfAborted();
    return 0;
  });
  const lease = vi.spyOn(machineOf(stays).exchange, 'lease');
  await repairBackups(ctx, never);
  expect(lease).toHaveBeenLastCalledWith(spare, expect.objectContaining({ forMs: 0 }), expect.anything());
  await repairBackups(ctx, never);
  expect(allHolders()).toEqual(Array(2).fill([stays, away].toSorted().join('')));
  await expectWholeOn(away);
});

it('releases the old backups of a holder that has been replaced, once its replacement has them', async () => {
  const { stays, away, spare } = await loseHolder();
  laterMs += HOUR_MS;
  const interrupted = new AbortController();
  const propose: BackupContext['propose'] = (command) =>
    ctxOf(stays)
      .propose(command)
      .finally(() => interrupted.abort());
  await expect(repairBackups({ ...ctxOf(stays), propose }, interrupted.signal)).rejects.toThrow();
  cluster.machines.down.clear();
  const [before, after] = [away, spare].map((name) => [stays, name].toSorted().join(''));
  expect(allHolders()).toEqual([before, after]);
  const release = createSurplusRelease(ctxOf('a'), never);
  await release();
  laterMs += HOUR_MS;
  await release();
  expect(allHolders()).toEqual([after, after]);
  await collectLater([away, spare]);
  expect(storedOn(away)).toBeLessThan(LIBRARY_BYTES / 100);
  await expectWholeOn(spare);
});

it('keeps the history on one machine if the owner chooses that', async () => {
  await setUp();
  await backUpVolume();
  chooseHistory('one-machine');
  writeFileSync(photo(99), 'new');
  const [holder, ...more] = (await backUpVolume()).holders;
  expect(more).toEqual([]);
  for (const name of ['b', 'c']) await repairBackups(ctxOf(name), never);
  await createSurplusRelease(ctxOf('a'), never)();
  expect(cluster.records.latest.dataSets.get(SET)?.backups.map(({ holders }) => holders)).toEqual([[holder], [holder]]);
  await collectLater(['b', 'c']);
  expect(storedOn(holder === 'b' ? 'c' : 'b')).toBeLessThan(LIBRARY_BYTES / 100);
  await expectWholeOn(holder as string);
});

it('compares the volume with a backup that is elsewhere, and fetches only what differs', async () => {
  await setUp();
  writeFileSync(photo(20), 'a small file');
  const backup = await backUpVolume();
  const ctx = ctxOf('a');
  const read = vi.spyOn(ctx.blobs, 'read');
  // In the future, so that no file counts as changed since.
  const since = { wall: Date.now() + HOUR_MS, mono: HOUR_MS + Number(process.hrtime.bigint()) / 1e6 };
  const scheduler = { lastCapture: () => ({ backup, since, stopped: never }), rescan: () => {} };
  vi.spyOn(replicatedVolumes, 'get').mockReturnValue(undefined);
  const compare = () => checkLive(ctx, scheduler as never, SET, never);
  expect(await compare()).toMatchObject({ different: 0, missing: 0, changed: 0 });
  expect(read).not.toHaveBeenCalled();

  for (const n of [3, 20]) {
    const bytes = readFileSync(photo(n));
    bytes[5] = (bytes[5] as number) ^ 1;
    writeFileSync(photo(100), '');
    execFileSync('touch', ['-r', photo(n), photo(100)]);
    writeFileSync(photo(n), bytes);
    execFileSync('touch', ['-r', photo(100), photo(n)]);
  }
  const { examples } = await compare();
  expect(examples.filter((one) => one.endsWith('has different content'))).toHaveLength(2);
  expect(read).toHaveBeenCalledTimes(2);
  expect(storedOn('a')).toBeLessThan(LIBRARY_BYTES / 100);
});

it('tests a backup without a scratch copy, and finds a chunk that is damaged on every holder', async () => {
  await setUp();
  await backUpVolume();
  const set = cluster.records.latest.dataSets.get(SET) as DataSetRecord;
  const inScratch = vi.spyOn(ctxOf('b').blobs, 'inScratch');
  const automatic = () => tryRestore(ctxOf('b'), set, 'automatic', never);
  expect(await automatic()).toMatchObject({ root: cluster.newest?.root, ms: 0, error: '' });
  expect(inScratch).not.toHaveBeenCalled();

  for (const name of ['b', 'c'])
    for (const { path } of chunkFilesOf(machineOf(name))) {
      const bytes = readFileSync(path);
      if (bytes.length > 100_000) writeFileSync(path, bytes.fill(0, 50_000, 50_100));
    }
  expect((await automatic()).error).toMatch(/damaged|lacks|no .*machine/);
});

it('restores a backup on request, even while an automatic test reads it, and only reads it where the disk has no room', async () => {
  await setUp();
  await backUpVolume();
  const set = cluster.records.latest.dataSets.get(SET) as DataSetRecord;
  const test = (occasion: 'requested' | 'automatic') => tryRestore(ctxOf('b'), set, occasion, never);
  const [, requested] = await Promise.all([test('automatic'), test('requested')]);
  expect(requested.error).toBe('');
  expect(requested.ms).toBeGreaterThan(0);

  const [restore, readAll] = [vi.spyOn(ctxOf('b').trees, 'restore'), vi.spyOn(ctxOf('b').trees, 'readAll')];
  restore.mockRejectedValueOnce(new TaskOrgError('internal', 'an entry cannot be created'));
  expect(await test('requested')).toMatchObject({ error: 'an entry cannot be created' });
  expect(readAll).not.toHaveBeenCalled();
  restore.mockRejectedValueOnce(new TaskOrgError('disk_full', 'no room'));
  expect(await test('requested')).toMatchObject({ ms: 0, error: '' });
  expect(readAll).toHaveBeenCalledOnce();
});
