import { hash, randomBytes } from 'node:crypto';
import { mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterEach, beforeEach, describe, expect, it, onTestFinished, vi } from 'vitest';
import type { ApiClient } from '#client/api-client.ts';
import { decodeChunk } from '#driver/chunk-frames.ts';
import { downloadCache } from '#features/data/export/download-cache.ts';
import type { ExportedTask, Manifest } from '#features/data/export/manifest.ts';
import { formatRecoveryKey, newRecoveryKey } from '#features/data/export/recovery-key.ts';
import { openRepository } from '#features/data/export/repository/repository.ts';
import { readOrExplain } from '#features/data/export/restore-check.ts';
import { type RestoreOptions, restoreExport } from '#features/data/export/restore-export.ts';
import { throughElections } from '#features/data/export/restore-retry.ts';
import { select } from '#features/data/export/restore-selection.ts';
import { openLocation, openSnapshot, openSource } from '#features/data/export/source.ts';
import { featureRestores } from '#features/restores.ts';
import type { ChunkId } from '#model/backups.ts';
import { encodeCbor } from '#model/cbor.ts';
import { chunkIdOf } from '#model/chunk-id.ts';
import { TaskOrgError } from '#model/errors.ts';
import { splitFrames } from '#model/framing.ts';
import { wallMs } from '#model/ids.ts';
import type { StoredBytes } from '#ports/chunk-store.ts';
import { Sealing } from '#storage/chunks/sealing.ts';
import { type MemoryStore, memoryStore } from '#test/fixtures/memory-store.ts';
import { all, never } from '#test/fixtures/trees.ts';
import { NO_ANSWER } from './directory.ts';

const MONDAY = Date.parse('2026-05-25T08:00:00Z');
const DAY = 86_400_000;
const IMAGE = 'shop:1';
const dataKey = randomBytes(32);
const key = newRecoveryKey();
const silent = { step: () => {}, moved: () => {} };

const chunkOf = (stored: Uint8Array): StoredBytes => ({ id: chunkIdOf(hash('sha256', stored, 'buffer')), stored });
const sealed = (): StoredBytes => chunkOf(new Sealing([dataKey]).seal(randomBytes(20_000)));
const block = chunkOf(Buffer.alloc(30_000, 'a layer in plain text'));
const [monday, tuesday, shared] = [sealed(), sealed(), sealed()];

const task = (name: string, document: object = {}, more: Partial<ExportedTask> = {}): ExportedTask => ({
  ...{ name, document: { name, ...document }, image: '', desired: 'running', data: [] },
  ...more,
});
const dataOf = (root: ChunkId, at = MONDAY) => [{ slot: 0, root, at: wallMs(at), files: 1, sizeBytes: 10 }];
const empty: Manifest = { clusterId: 'c1', dataKeys: [dataKey], settings: {}, tasks: [], images: [] };

let store: MemoryStore;
let stagingDir: string;

/** Each chunk gets a pack of its own. */
async function upload(at: number, db: StoredBytes, more: Partial<Manifest> = {}): Promise<void> {
  const repository = openRepository(store, never, 1);
  await (await repository.keyFor({ clusterId: 'c1', dataKeys: [dataKey], given: key })).initialise?.();
  const writer = await repository.writer(key);
  for (const chunks of [[block], [db, shared], [shared]]) {
    for (const chunk of chunks) await writer.add(chunk);
    await writer.addList(
      chunks[0]?.id as ChunkId,
      chunks.map(({ id }) => id),
    );
  }
  const tasks = [task('db', {}, { data: dataOf(db.id) }), task('web', {}, { image: IMAGE, data: dataOf(shared.id) })];
  const layers = [{ diffId: '', sizeBytes: 1, blocks: [block.id] }];
  const images = [{ name: IMAGE, id: '', whole: block.id, config: new Uint8Array(), layers }];
  await writer.commit({ ...empty, settings: { 'user.a': 'b' }, tasks, images, ...more }, wallMs(at));
  await writer.close();
}

beforeEach(async () => {
  stagingDir = mkdtempSync(join(tmpdir(), 'task-org-staging-'));
  store = memoryStore();
  await upload(MONDAY, monday);
  await upload(MONDAY + DAY, tuesday);
  store.requests.length = 0;
});
afterEach(() => {
  vi.unstubAllEnvs();
  rmSync(stagingDir, { recursive: true, force: true });
});

function packOf(chunk: StoredBytes): string {
  const isIn = (bytes: Uint8Array): boolean =>
    chunk === block ? bytes.length > block.stored.length : Buffer.from(bytes).includes(Buffer.from(chunk.stored));
  return [...store.objects].find(([name, bytes]) => name.startsWith('packs/') && isIn(bytes))?.[0] as string;
}
const readsOf = (pack: string): number => store.requests.filter((request) => request === `read ${pack}`).length;
function flipBit(pack: string): void {
  const bytes = store.objects.get(pack) as Uint8Array;
  bytes[10_000] = (bytes[10_000] as number) ^ 1;
}

/** An empty cluster. `changes` are the requests that would change a record or an engine. */
function fakeCluster(space = { availableBytes: 1e9, freeBytes: 1e9 }) {
  const changes: string[] = [];
  const received: ChunkId[] = [];
  const client = {
    get: async (path: string) => {
      if (path !== '/v1/import/space') return { items: [], tasks: [] };
      return space;
    },
    json: async (method: string, path: string, body?: { chunks?: ChunkId[] }) => {
      if (path === '/v1/import/probe') return NO_ANSWER;
      if (path === '/v1/import/missing') return { chunks: body?.chunks?.filter((id) => !received.includes(id)) };
      changes.push(`${method} ${path.replace(/restored-[\w-]+/, 'ID')}`);
      return {};
    },
    stream: async (method: string, path: string, _headers: object, body: AsyncIterable<Uint8Array>) => {
      if (path !== '/v1/import/snapshots') changes.push(`${method} ${path.replace(/restored-[\w-]+/, 'ID')}`);
      const frames = splitFrames(body, { prefixBytes: 0, maxBodyBytes: 1e6 });
      await frames.next();
      for await (const frame of frames) received.push(decodeChunk(frame.body).id);
      return ['{"root":"new"}'];
    },
  } as unknown as ApiClient;
  async function restore(options: Partial<RestoreOptions> = {}, at?: number) {
    const source = await openSnapshot({ kind: 'url', store, key }, at);
    return await restoreExport(client, source, { only: [], stagingDir, ...options }, silent, featureRestores);
  }
  return { changes, received, restore };
}

describe('a restore from a target', () => {
  it('downloads each chunk once, only reads the target, and leaves nothing on the client', async () => {
    const { restore, received } = fakeCluster();
    expect((await restore()).tasks.map(({ state }) => state)).toEqual(['running', 'running']);
    expect(received.toSorted()).toEqual([block.id, tuesday.id, shared.id].sort());
    expect([block, tuesday, shared].map(packOf).map(readsOf)).toEqual([1, 1, 1]);
    expect(store.requests.filter((request) => !/^(read|list) /.test(request))).toEqual([]);
    expect(readdirSync(stagingDir)).toEqual([]);
  });

  it('changes nothing if a chunk is damaged, names a snapshot without it, and resumes', async () => {
    const { restore, changes } = fakeCluster();
    const pack = packOf(tuesday);
    flipBit(pack);
    await expect(restore()).rejects.toMatchObject({
      message: `nothing was changed: ${pack} in memory is damaged or missing; needed for db.0`,
      hint: expect.stringContaining('--at 2026-05-25T08:00:00.000Z'),
    });
    expect(changes).toEqual([]);
    const kept = readdirSync(stagingDir, { recursive: true, withFileTypes: true }).filter((one) => one.isFile());
    expect(kept.map((one) => readFileSync(join(one.parentPath, one.name)).includes('plain text'))).toEqual([false]);
    flipBit(pack);
    await restore();
    expect(readsOf(packOf(block))).toBe(1);
  });

  it('names every task that needs a damaged chunk, and no snapshot that needs it too', async () => {
    flipBit(packOf(shared));
    await expect(fakeCluster().restore()).rejects.toMatchObject({
      message: expect.stringMatching(/needed for db\.0, web\.0$/),
      hint: expect.stringContaining('an earlier export (--at)'),
    });
  });

  it('changes nothing if an object is missing, and names it', async () => {
    const { restore, changes } = fakeCluster();
    const pack = packOf(tuesday);
    store.objects.delete(pack);
    await expect(restore()).rejects.toMatchObject({
      message: `nothing was changed: ${pack} in memory is damaged or missing; needed for db.0`,
      hint: expect.stringContaining('--at 2026-05-25T08:00:00.000Z'),
    });
    expect(changes).toEqual([]);
    expect((await restore({}, MONDAY)).at).toBe(MONDAY);
  });

  it.each([flipBit, (pack: string) => store.objects.delete(pack)])(
    'names all damaged objects at once',
    async (spoil) => {
      const [image, own, common] = [block, tuesday, shared].map(packOf) as [string, string, string];
      flipBit(image);
      spoil(own);
      flipBit(common);
      await expect(fakeCluster().restore()).rejects.toMatchObject({
        message: expect.stringContaining('3 objects in memory are damaged or missing'),
        details: [
          { path: image, message: `needed for image ${IMAGE} of web` },
          { path: own, message: 'needed for db.0' },
          { path: common, message: 'needed for db.0, web.0' },
        ],
      });
      const source = await openSnapshot({ kind: 'url', store, key }, undefined);
      await expect(all(readOrExplain(source, tuesday.id, [tuesday.id, shared.id]))).rejects.toMatchObject({
        details: [own, common].map((path) => ({ path, message: 'needed for db.0' })),
      });
    },
  );

  it.each([flipBit, (pack: string) => store.objects.delete(pack)])(
    'goes on without a bad image if told',
    async (spoil) => {
      const { restore, changes } = fakeCluster();
      spoil(packOf(block));
      await expect(restore()).rejects.toMatchObject({
        message: expect.stringContaining(`image ${IMAGE} of web`),
        hint: expect.stringContaining(`--skip-image ${IMAGE}`),
      });
      await expect(restore({ skipImages: ['shop:2'] })).rejects.toThrow('--skip-image shop:2: no such image');
      expect(changes).toEqual([]);
      expect(await restore({ skipImages: ['docker.io/library/shop:1'] })).toMatchObject({ problems: [] });
      expect(changes).not.toContain('PUT /v1/images');
    },
  );

  it.each([
    { availableBytes: 30_000, freeBytes: 1e9 },
    { availableBytes: 1e9, freeBytes: 25_000 },
  ])('downloads nothing if the peer has no room: %j', async (space) => {
    const { restore, changes, received } = fakeCluster(space);
    await expect(restore()).rejects.toMatchObject({ code: 'disk_full' });
    expect([...changes, ...received]).toEqual([]);
  });

  it('reads an image twice if the default staging directory is unusable, and refuses a chosen one', async () => {
    const { restore, changes } = fakeCluster();
    const file = join(stagingDir, 'file');
    writeFileSync(file, '');
    await expect(restore({ stagingDir: file })).rejects.toThrow(`--staging-dir ${file} cannot be used`);
    expect(changes).toEqual([]);
    vi.stubEnv('XDG_CACHE_HOME', file);
    await restore({ stagingDir: undefined });
    expect(readsOf(packOf(block))).toBe(2);
  });

  it('downloads a staged chunk again if its file was cut short', async () => {
    const { reader } = await openSnapshot({ kind: 'url', store, key }, undefined);
    const cache = downloadCache(reader, dataKey, stagingDir);
    expect([await cache.reserve(Number.MAX_SAFE_INTEGER), await cache.reserve(1)]).toEqual([false, true]);
    await all(cache.chunks([block.id]));
    const path = join(cache.dir, readdirSync(cache.dir)[0] as string);
    writeFileSync(path, readFileSync(path).subarray(0, 1000));
    expect((await all(cache.chunks([block.id]))).map(({ stored }) => chunkOf(stored).id)).toEqual([block.id]);
  });

  it('restores data without a task before any task, oldest first', async () => {
    const keptData = [
      { name: 'newer', data: dataOf(shared.id, 2) },
      { name: 'older', data: dataOf(tuesday.id, 1) },
    ];
    await upload(MONDAY + 2 * DAY, tuesday, { keptData, settings: {} });
    const { restore, changes } = fakeCluster();
    await restore();
    expect(changes.slice(0, 2)).toEqual(['POST /v1/import/data-sets/older.0', 'POST /v1/import/data-sets/newer.0']);
  });
});

describe('the source', () => {
  const noClient = {} as ApiClient;
  const openTarget = async (_client: ApiClient, name: string) => {
    if (name !== 'cloud' && name !== 'src') throw new TaskOrgError('not_found', 'no such target');
    return { store, key };
  };

  it('is a target with its key, unless a directory of that name holds an export', async () => {
    expect(await openLocation(noClient, 'src', {}, openTarget)).toMatchObject({ kind: 'target' });
    expect(await openLocation(noClient, 'docs', {}, openTarget)).toMatchObject({ kind: 'directory', key: undefined });
    const [before, dir] = [process.cwd(), mkdtempSync(join(tmpdir(), 'task-org-source-'))];
    onTestFinished(() => {
      process.chdir(before);
      rmSync(dir, { recursive: true });
    });
    mkdirSync(join(dir, 'src', 'manifests'), { recursive: true });
    process.chdir(dir);
    expect(await openLocation(noClient, 'src', {}, openTarget)).toMatchObject({ kind: 'directory' });
    expect(await openSource(noClient, 'cloud', {}, openTarget)).toMatchObject({ kind: 'target', at: MONDAY + DAY });
    await expect(openSource(noClient, 'clod', {}, openTarget)).rejects.toThrow('neither a directory nor an off-site');
    await expect(openSource(noClient, 'cloud', { region: 'x' }, openTarget)).rejects.toThrow('only to a URL');
    const wrong = { key: formatRecoveryKey(newRecoveryKey()) };
    await expect(openSource(noClient, 'cloud', wrong, openTarget)).rejects.toThrow('not the recovery key of memory');
  });

  it('is never an older snapshot than the one named, and says which it skips', async () => {
    const name = [...store.objects.keys()].find((one) => /^manifests\/2026-05-26.*-\w+$/.test(one)) as string;
    store.objects.set(name, new Uint8Array(3));
    const open = (at: string) => openSource(noClient, 'cloud', { at }, openTarget);
    await expect(open('2026-05-26T08:00:00.000Z')).rejects.toThrow(name);
    expect(await open('2026-05-26')).toMatchObject({ at: MONDAY, warnings: [expect.stringContaining(name)] });
    expect(await open('2026-05-25')).toMatchObject({ at: MONDAY, warnings: [] });
  });
});

it('selects a stack with its records and kept data, each task after those that it needs', () => {
  const record = (key: string, value = {}) => ({ key, value: Buffer.from(encodeCbor(value)).toString('base64url') });
  const manifest: Manifest = {
    ...empty,
    settings: { 'user.a': 'b' },
    records: [
      record('stack/shop', { dataOwners: ['old'] }),
      ...['stack/blog', 'network/back', 'network/x'].map((k) => record(k)),
    ],
    keptData: ['old', 'unrelated'].map((name) => ({ name, data: [] })),
    tasks: [
      task('web', { stack: 'shop', dependsOn: [{ task: 'db' }], networks: [{ name: 'back' }] }),
      task('db', { stack: 'shop', group: 'volumes' }),
      task('blog'),
      task('volumes', { stack: 'shop' }),
    ],
  };
  expect(select(manifest, { only: [], stack: 'shop' })).toMatchObject({
    tasks: [{ name: 'volumes' }, { name: 'db' }, { name: 'web' }],
    records: [{ key: 'stack/shop' }, { key: 'network/back' }],
    keptData: [{ name: 'old' }],
  });
  const blog = select(manifest, { only: ['blog'] });
  expect([blog.tasks.length, blog.settings, blog.records, blog.keptData]).toEqual([1, {}, [], []]);
  expect(() => select(manifest, { only: [], stack: 'shap' })).toThrow('the export has no stack shap');
});

it('repeats a restore through an election, but neither for ever nor after another error', async () => {
  const noMaster = new TaskOrgError('no_master', 'no master');
  const run = (restore: () => Promise<unknown>) => throughElections(restore, silent.step, 0);
  expect(await run(vi.fn().mockRejectedValueOnce(noMaster).mockResolvedValue('done'))).toBe('done');
  await expect(run(vi.fn().mockRejectedValue(noMaster))).rejects.toBe(noMaster);
  const refused = vi.fn().mockRejectedValueOnce(new TaskOrgError('refused', 'damaged')).mockResolvedValue('done');
  await expect(run(refused)).rejects.toThrow('damaged');
});
