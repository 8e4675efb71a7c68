import { mkdirSync, mkdtempSync, readdirSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { Readable } from 'node:stream';
import * as fc from 'fast-check';
import { describe, expect, it, onTestFinished } from 'vitest';
import { createCatalog } from '#core/state/catalog.ts';
import { FEATURE_CORES } from '#features/cores.ts';
import { formerTargets } from '#features/data/offsite/model.ts';
import { exportToDirectory } from '#features/data/export/export-to-directory.ts';
import { readLiveSnapshot } from '#features/data/export/live-stream.ts';
import { newRecoveryKey } from '#features/data/export/recovery-key.ts';
import { directoryStore } from '#features/data/export/repository/directory-store.ts';
import { openRepository } from '#features/data/export/repository/repository.ts';
import type { Snapshot } from '#features/data/export/repository/types.ts';
import { type ExportOptions, writeExport } from '#features/data/export/write-export.ts';
import type { ChunkId } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import { frame } from '#model/framing.ts';
import { layoutOf, pathOf } from '#storage/chunks/layout.ts';
import { memoryStore } from '#test/fixtures/memory-store.ts';
import { DATA_KEY, fakeCluster, MONDAY } from './fake-cluster.ts';
import { select } from '#features/data/export/restore-selection.ts';

const DAY = 86_400_000;
const progress = { step: () => {}, moved: () => {} };

function temporary(): string {
  const dir = mkdtempSync(join(tmpdir(), 'task-org-export-'));
  onTestFinished(() => rmSync(dir, { recursive: true, force: true }));
  return dir;
}

async function begin() {
  const cluster = fakeCluster();
  const store = memoryStore();
  const repository = openRepository(store, new AbortController().signal);
  const { key, initialise } = await repository.keyFor({ clusterId: 'c1', dataKeys: [DATA_KEY], given: undefined });
  await initialise?.();
  const run = (options: Partial<ExportOptions> = {}) => {
    cluster.asked.length = 0;
    return writeExport(cluster.client, repository, { key, images: true, progress, ...options });
  };
  const newest = async () => (await repository.snapshots(1)).sound[0] as Snapshot;
  const manifest = async () => (await newest()).open(key);
  const chunksOf = async (root: ChunkId) => {
    const all = new Map<ChunkId, Uint8Array>();
    for await (const { id, stored } of (await repository.reader(await newest(), key)).list(root))
      all.set(id, Buffer.from(stored));
    return all;
  };
  return { ...cluster, store, repository, run, manifest, chunksOf };
}

describe('chunks', () => {
  it('count as moved only once the store has them', async () => {
    const { addTask, backup, content, run, store } = await begin();
    addTask('db', {}, backup([content(), content()]));
    let [writtenBytes, movedBytes] = [0, 0];
    const write = store.write.bind(store);
    store.write = async (name, parts, signal) => {
      await write(name, parts, signal);
      writtenBytes += Buffer.concat(parts).length;
    };
    const moved = (bytes: number) => expect((movedBytes = bytes)).toBeLessThanOrEqual(writtenBytes);
    const { copiedBytes, problems } = await run({ progress: { ...progress, moved } });
    expect(problems).toEqual([]);
    expect(movedBytes).toBeGreaterThanOrEqual(copiedBytes);
  });

  it('are copied once, and an unchanged snapshot is not read at all', async () => {
    const { addTask, backup, content, chunks, asked, run, chunksOf } = await begin();
    const contents = Array.from({ length: 70 }, () => content());
    const first = backup(contents);
    const slot = addTask('db', {}, first);
    expect(await run()).toMatchObject({ problems: [], gaps: [], dataAt: MONDAY });
    expect(await chunksOf(first.root)).toEqual(chunks);
    expect([(await run()).copiedBytes, asked]).toEqual([0, []]);

    const added = content();
    slot.backup = backup([...contents, added]);
    await run();
    expect([...contents, added].filter((id) => asked.includes(id))).toEqual([added]);
  });

  it("come from the peer's files, except those that are missing or damaged there", async () => {
    const { addTask, backup, content, chunks, asked, run, chunksOf } = await begin();
    const [missing, damaged] = [content(), content()];
    const taken = backup([content(), missing, damaged]);
    addTask('db', {}, taken);
    const dataDir = temporary();
    for (const [id, stored] of chunks) {
      const path = pathOf(layoutOf(join(dataDir, 'chunks')), id);
      mkdirSync(dirname(path), { recursive: true });
      if (id !== missing) writeFileSync(path, id === damaged ? stored.toReversed() : stored);
    }
    await run({ dataDir });
    expect(asked).toEqual([missing, damaged]);
    expect(await chunksOf(taken.root)).toEqual(chunks);
  });

  it('are announced before any is read, and again when a backup has expired', async () => {
    const { addTask, backup, chunks, asked, run, manifest } = await begin();
    const [expired, newer, other] = [backup(), backup(), backup()];
    const slot = addTask('db', {}, expired);
    addTask('web', {}, other);
    const announced: unknown[] = [];
    const onRoots: ExportOptions['onRoots'] = async (roots) => {
      announced.push([roots.map(({ root }) => root), asked.length]);
      chunks.delete(expired.root);
      slot.backup = newer;
    };
    expect(await run({ onRoots })).toMatchObject({ problems: [] });
    expect(announced).toEqual([
      [[expired.root, other.root], 0],
      [[newer.root, other.root], 0],
    ]);
    expect((await manifest()).tasks[0]?.data[0]?.root).toBe(newer.root);
  });
});

describe('a task whose history is off-site', () => {
  async function library() {
    const all = await begin();
    const slot = Object.assign(all.addTask('lib'), { backup: null, isOffsiteOnly: true, liveOn: 'up' });
    /** A chunk that no machine stores. */
    const photo = () => {
      const id = all.content(1000);
      const stored = all.chunks.get(id) as Uint8Array;
      all.chunks.delete(id);
      return { id, stored };
    };
    const snapshotOf = (...photos: { id: ChunkId }[]) => ({
      ...all.backup(photos.map(({ id }) => id)),
      ...{ newBytes: 0, newChunks: 0, pauseMs: 0 },
    });
    const [a, b] = [photo(), photo()];
    const first = snapshotOf(a);
    all.live.take = (_request, send) => send([a]).then(() => first);
    return { ...all, slot, a, b, first, photo, snapshotOf };
  }

  it('is read again in full if its machine has wrongly assumed that the repository has a chunk', async () => {
    const { run, live, a, b, first, snapshotOf, chunksOf } = await library();
    expect(await run()).toMatchObject({ problems: [], isUnfinished: false });
    const [second, asked] = [snapshotOf(a, b), [] as (ChunkId | null)[]];
    live.take = async ({ previous }, send) => {
      asked.push(previous);
      await send(previous === null ? [a, b] : []);
      return second;
    };
    expect((await run()).problems).toEqual([]);
    expect(asked).toEqual([first.root, null]);
    expect((await chunksOf(second.root)).get(b.id)).toEqual(Buffer.from(b.stored));
  });

  it('has no data if a chunk is missing or damaged in the stream', async () => {
    const { run, live, a, b, snapshotOf, manifest } = await library();
    live.take = (_request, send) => send([a, { id: b.id, stored: a.stored }]).then(() => snapshotOf(a, b));
    expect(await run()).toMatchObject({ gaps: [{ task: 'lib', dataAt: null }], isUnfinished: true });
    expect((await manifest()).tasks[0]?.data).toEqual([]);
  });

  it('keeps its last copy, not an older backup, while it is stopped', async () => {
    const { run, slot, first, backup, manifest } = await library();
    await run();
    const old = { ...backup(), at: MONDAY - DAY };
    Object.assign(slot, { runs: false, isBehind: true, liveOn: undefined, backup: old });
    expect(await run()).toMatchObject({ gaps: [{ task: 'lib', dataAt: MONDAY }], isUnfinished: false });
    expect((await manifest()).tasks[0]?.data[0]?.root).toBe(first.root);
  });

  it('does not send again what an interrupted export has stored', async () => {
    const { client, live, a, b, snapshotOf } = await library();
    const options = {
      dir: temporary(),
      keep: 1,
      key: newRecoveryKey(),
      images: false,
      progress,
      onKey: async () => {},
    };
    const whole = snapshotOf(a, b);
    live.take = (_request, send) => send([a]).then(() => Promise.reject(new TaskOrgError('busy', 'it moved')));
    expect(await exportToDirectory(client, options)).toMatchObject({
      problems: ['lib.0: without its data: it moved'],
      copiedBytes: a.stored.length,
    });
    live.take = (_request, send) => send([a, b]).then(() => whole);
    const resumed = await exportToDirectory(client, options);
    const fresh = await exportToDirectory(client, { ...options, dir: temporary() });
    expect(resumed).toMatchObject({ problems: [], copiedBytes: fresh.copiedBytes - a.stored.length });
  });

  it('takes no other bytes for the end of a snapshot', async () => {
    const frames = fc.array(
      fc.uint8Array({ maxLength: 80 }).chain((body) => fc.constantFrom(body, Uint8Array.of(0, ...body))),
    );
    const isRefused = fc.property(frames, async (bodies) => {
      const source = Readable.from(bodies.map((body) => frame(body)));
      await expect(readLiveSnapshot({ source }, async () => {})).rejects.toBeInstanceOf(TaskOrgError);
    });
    await fc.assert(isRefused, { seed: 1 });
  });
});

it('needs no more requests to the target for many unchanged tasks than for one', async () => {
  const counts: number[] = [];
  for (const tasks of [1, 40]) {
    const { addTask, store, run } = await begin();
    for (let i = 0; i < tasks; i++) addTask(`db-${i}`);
    await run();
    store.requests.length = 0;
    await run();
    counts.push(store.requests.length);
  }
  expect(counts[1]).toBe(counts[0]);
});

it('holds no credentials that would let a restored cluster act as the old one', () => {
  const exported = [...createCatalog(FEATURE_CORES).records.values()]
    .filter((one) => one.exportedSince)
    .map(({ prefix }) => prefix);
  expect(exported.filter((prefix) => /offsite|token|webhook|invitation/.test(prefix))).toEqual([formerTargets.prefix]);
  expect(formerTargets.schema).toMatchObject({ additionalProperties: false, required: ['url'] });
  expect(Object.keys(Reflect.get(formerTargets.schema, 'properties'))).toEqual(['url']);
  expect(exported).toContain('secret');
});

describe('the age of the data', () => {
  it('is that of the export for an idle volume, and that of the backup if no new one can be taken', async () => {
    const { addTask, view, failingBackups, run } = await begin();
    for (const name of ['idle', 'lost']) addTask(name);
    Object.assign(addTask('replicated'), { runs: false, isBehind: true });
    failingBackups.add('lost');
    view.at += DAY;
    expect(await run()).toMatchObject({
      dataAt: MONDAY + DAY,
      gaps: [
        { task: 'lost', dataAt: MONDAY, reason: 'its machine is down' },
        { task: 'replicated', dataAt: MONDAY },
      ],
      problems: { length: 2 },
    });
  });

  it("is that of the last export's copy if the chunks are unavailable, and null if that is damaged", async () => {
    const { addTask, backup, view, store, run, manifest } = await begin();
    const slot = addTask('db');
    await run();
    const { tasks } = await manifest();
    view.at += DAY;
    slot.backup = { ...backup(), holders: ['down'] };
    expect(await run()).toMatchObject({
      problems: [expect.stringContaining('db.0: as of 2026-05-25T08:00:00.000Z: ')],
      gaps: [{ task: 'db', dataAt: MONDAY }],
    });
    for (const name of store.objects.keys()) if (name.startsWith('packs/')) store.objects.delete(name);
    expect(await run()).toMatchObject({
      problems: [expect.stringContaining('00.000Z, and damaged in this export: ')],
      gaps: [{ task: 'db', dataAt: null }],
    });
    expect((await manifest()).tasks).toEqual(tasks);
  });

  it('is null for volumes without backups and for host paths that are written', async () => {
    const { addTask, view, run, manifest } = await begin();
    addTask('off', { backup: 'off', volumes: [{ name: 'data', path: '/data' }] });
    view.tasks.at(-1)?.unprotectedPaths.push('/data');
    addTask('writer', { binds: [{ source: '/srv/files', readOnly: false }] });
    addTask('reader', { binds: [{ source: '/srv/files', readOnly: true }] });
    expect(await run()).toMatchObject({
      gaps: [
        { task: 'off', dataAt: null },
        { task: 'writer', dataAt: null },
      ],
      leftOut: ['off (backup: off)', 'writer (host path /srv/files)'],
      problems: [],
    });
    expect((await manifest()).lacks).toContain('without the data of off (backup: off)');
  });
});

it('reads an image only when it changes, whether or not a task uses it', async () => {
  const { images, view, asked, repository, run, manifest } = await begin();
  const row = { image: 'report:1', id: 'one', sizeBytes: 20, nodes: ['down', 'up'], tasks: [] };
  images.push(row);
  view.images = ['report:1', 'remote:1'];
  expect(await run()).toMatchObject({ images: 1, problems: [], leftOut: ['image remote:1 (no machine has it)'] });
  await run();
  expect(asked).toEqual([]);
  Object.assign(row, { id: 'two', nodes: ['down'] });
  expect((await run()).problems).toEqual(['image report:1: an earlier version is in the export: no connection']);
  expect((await repository.snapshots(1)).sound[0]?.about.isIncomplete).toBe(true);
  row.nodes.push('up');
  await run();
  expect((await repository.snapshots(1)).sound[0]?.about.isIncomplete).toBeUndefined();
  expect((await manifest()).images).toMatchObject([{ name: 'report:1', id: 'two' }]);
});

it('keeps the image of a stack that is down, for as long as the cluster keeps the stack', async () => {
  const { addTask, images, view, run, manifest } = await begin();
  images.push({ image: 'box:1', id: 'one', sizeBytes: 20, nodes: ['up'], tasks: [] });
  view.records = [{ key: 'stack/shop', value: '' }];
  addTask('shop-web', { stack: 'shop', image: 'box:1' });
  await run();
  view.tasks = [];
  await run();
  await run();
  expect(select(await manifest(), { only: [], stack: 'shop' }).images).toMatchObject([{ name: 'box:1' }]);
  view.records = [];
  expect(await run()).toMatchObject({ images: 0 });
});

it('carries the data of undeployed tasks over an export of one task, but not into another cluster', async () => {
  const { addTask, backup, view, run, manifest } = await begin();
  addTask('db');
  view.keptData = [{ name: 'main-db', data: [{ slot: 0, runs: false, isOwn: false, backup: backup() }] }];
  await run();
  view.keptData = [];
  expect(await run({ task: 'db' })).toMatchObject({ sizeBytes: 200 });
  view.clusterId = 'c2';
  await run({ task: 'db' });
  expect((await manifest()).keptData).toBeUndefined();
});

it('commits nothing if the repository fails, the hook refuses or the signal aborts', async () => {
  const { addTask, store, repository, run } = await begin();
  addTask('db');
  const stop = new AbortController();
  await expect(run({ signal: stop.signal, onRoots: async () => stop.abort(new Error('stop')) })).rejects.toThrow(
    'stop',
  );
  await expect(run({ beforeCommit: () => Promise.reject(new Error('not ours')) })).rejects.toThrow('not ours');
  addTask('web');
  store.write = () => Promise.reject(new TaskOrgError('not_found', 'no such bucket'));
  await expect(run()).rejects.toThrow('no such bucket');
  expect((await repository.snapshots()).sound).toEqual([]);
});

it('keeps the newest exports of a directory whatever the clock says, and only under its key', async () => {
  const { client, view } = fakeCluster();
  const [dir, key] = [temporary(), newRecoveryKey()];
  const run = (given: Uint8Array) =>
    exportToDirectory(client, { dir, keep: 2, key: given, images: true, progress, onKey: async () => {} });
  for (const at of [MONDAY, MONDAY + DAY]) {
    view.at = at;
    await run(key);
  }
  view.at -= 1000;
  expect(await run(key)).toMatchObject({ at: MONDAY + DAY + 1 });
  const { sound } = await openRepository(directoryStore(dir), new AbortController().signal).snapshots();
  expect(sound.map(({ about }) => about.at)).toEqual([MONDAY + DAY + 1, MONDAY + DAY]);
  rmSync(join(dir, 'export.json'));
  await expect(run(newRecoveryKey())).rejects.toThrow(/recovery key/);
  expect(readdirSync(dir)).not.toContain('export.json');
  await run(key);
  expect(readdirSync(dir)).toContain('export.json');
});

it.each([
  ['stopped', true, []],
  ['stopped', false, ['db.0: as of its last backup: not saved']],
  ['running', true, ['db.0: as of its last backup: it does not run']],
])('a task that ends just before its backup and should be %s (saved: %s)', async (desired, isSaved, problems) => {
  const { addTask, client, view, run } = await begin();
  const slot = addTask('db');
  const { json } = client;
  client.json = async (method, path) => {
    if (path.includes('/save/') && !isSaved) throw new TaskOrgError('refused', 'not saved');
    if (!path.includes('/backup?')) return await json(method, path);
    slot.runs = false;
    for (const task of view.tasks) task.desired = desired;
    throw new TaskOrgError('refused', 'it does not run');
  };
  expect((await run()).problems).toEqual(problems);
});

it.each([
  [2, []],
  [3, ['db.0: as of its last backup: cancelled']],
])('a task whose restart aborts its backup %i times', async (restarts, problems) => {
  const { addTask, client, run } = await begin();
  addTask('db');
  const { json } = client;
  let aborted = 0;
  client.json = async (method, path) => {
    if (path.includes('/backup?') && aborted++ < restarts) throw new TaskOrgError('aborted', 'cancelled');
    return await json(method, path);
  };
  expect((await run()).problems).toEqual(problems);
});
