import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest';
import { newRecoveryKey } from '#features/data/export/recovery-key.ts';
import { DamagedData } from '#features/data/export/repository/reader.ts';
import { openRepository } from '#features/data/export/repository/repository.ts';
import type { Repository, Snapshot } from '#features/data/export/repository/types.ts';
import { encodeCbor } from '#model/cbor.ts';
import { chunkDigest } from '#model/chunk-id.ts';
import { TaskOrgError } from '#model/errors.ts';
import { wallMs } from '#model/ids.ts';
import type { ObjectStore } from '#ports/object-store.ts';
import { Sealing } from '#storage/chunks/sealing.ts';
import { type MemoryStore, memoryStore } from '#test/fixtures/memory-store.ts';
import {
  CLUSTER,
  chunkOf,
  initialised,
  KEY,
  keepNewest,
  manifestOf,
  open,
  restore,
  restoreAll,
  rootOf,
  upload,
} from './snapshots.ts';

const EVERYTHING = { sampleBytes: Number.POSITIVE_INFINITY };
const STRUCTURE = { sampleBytes: 0 };

let store: MemoryStore;
let repository: Repository;
beforeEach(async () => {
  store = memoryStore();
  repository = await initialised(store);
});
afterEach(() => void vi.useRealTimers());

const namesIn = (directory: string): string[] => [...store.objects.keys()].filter((name) => name.startsWith(directory));
const bytesOf = (name: string): Buffer => store.objects.get(name) as Buffer;
const packsWith = (word: string): string[] =>
  namesIn('packs/').filter((name) => bytesOf(name).includes(chunkOf(word).stored as Buffer));
const packWith = (word: string): string => packsWith(word)[0] as string;
const truncate = (name: string): void => void store.objects.set(name, bytesOf(name).subarray(0, 50));
const flip = (word: string): void => {
  const pack = bytesOf(packWith(word));
  pack.writeUInt8(0, pack.indexOf(chunkOf(word).stored) + 50);
};
const failing = (code: 'refused' | 'disk_full') => () => Promise.reject(new TaskOrgError(code, 'no'));
const appendOnly = (): Repository => open({ ...store, remove: failing('refused') });
const many = (count: number): string => Array.from({ length: count }, (_, i) => `w${i}`).join(' ');

describe('uploading', () => {
  it('sends only new chunks, and says which cluster wrote each snapshot', async () => {
    expect((await upload(repository, 'a b c D E f g')).sent).toBe(7);
    expect((await upload(repository, 'a D x', 'c2')).sent).toBe(1);
    expect(await restoreAll(store)).toEqual(['a D x', 'a b c D E f g']);
    expect((await repository.snapshots()).sound.map(({ about }) => about.clusterId)).toEqual(['c2', 'c1']);
  });

  it('shows no image block, no digest of one and no task name', async () => {
    await upload(repository, 'Layer');
    const all = Buffer.concat([...store.objects].flatMap(([name, bytes]) => [Buffer.from(name), bytes]));
    const ids = [chunkOf('Layer').id, rootOf('Layer')];
    for (const secret of ['Layer', 'ledger', ...ids, ...ids.map((id) => Buffer.from(chunkDigest(id).slice(0, 8)))])
      expect(all.includes(secret), String(secret)).toBe(false);
    // What is stored as it is must start like a sealed chunk.
    expect(new Sealing(CLUSTER.dataKeys).seal(Buffer.from('x'))[0]).toBe(chunkOf('a').stored[0]);
  });

  it('indexes its first packs within a second, so that another machine resumes', async () => {
    vi.useFakeTimers();
    const dead = await repository.writer(KEY);
    for (const word of 'abcd') await dead.add(chunkOf(word));
    await vi.advanceTimersByTimeAsync(1000);
    expect((await upload(repository, 'a b c d')).sent).toBe(1);
  });

  it('waits while three packs are being sent', async () => {
    const write = vi.fn(() => new Promise<void>(() => {}));
    const writer = await open({ ...store, write }).writer(KEY);
    for (const word of many(30).split(' ')) void writer.add(chunkOf(word));
    await new Promise(setImmediate);
    expect([write.mock.calls.length, writer.addedBytes]).toEqual([3, 1200]);
  });

  it('lists no snapshot when the store is full', async () => {
    const write: ObjectStore['write'] = (name, ...rest) =>
      name.startsWith('packs/') && namesIn('packs/').length > 0 ? failing('disk_full')() : store.write(name, ...rest);
    await expect(upload(open({ ...store, write }), 'a b c d e f g')).rejects.toMatchObject({ code: 'disk_full' });
    expect(await restoreAll(store)).toEqual([]);
    expect((await upload(repository, 'a b c d e f g')).sent).toBe(4);
  });

  it('commits no manifest that a restore would reject', async () => {
    const manifest = { ...empty(), settings: { long: 'x'.repeat(5000) } };
    await expect((await repository.writer(KEY)).commit(manifest, wallMs(1))).rejects.toThrow(/settings/);
    expect(namesIn('manifests/')).toEqual([]);
  });

  it('stores a long list again only where it changed, and reads neighbours in one request', async () => {
    const large = openRepository(store, new AbortController().signal);
    await upload(large, many(1500));
    const { snapshot } = await upload(large, `${many(1500)} x`);
    expect(bytesOf(packWith('x')).length).toBeLessThan((1500 * 32) / 2);
    store.requests.length = 0;
    await restore(large, snapshot);
    expect(store.requests.filter((request) => request.startsWith('read packs/'))).toHaveLength(5);
  });

  it('keeps the order of snapshots, and their true time after a clock was far ahead', async () => {
    for (const at of [5000, 1000, 1e12, 9000]) await (await repository.writer(KEY)).commit(empty(), wallMs(at));
    expect((await repository.snapshots()).sound.map(({ about }) => about.at)).toEqual([9000, 1e12, 5001, 5000]);
  });
  const empty = () => ({ ...manifestOf(''), tasks: [] });
});

describe('the header', () => {
  it('is needed for every write, because the disk may not be mounted', async () => {
    store.objects.clear();
    repository = open(store);
    await expect(repository.writer(KEY)).rejects.toMatchObject({ code: 'not_found' });
    await expect(repository.prune(keepNewest(1))).rejects.toMatchObject({ code: 'not_found' });
    await repository.keyFor({ ...CLUSTER, given: undefined });
    await repository.verify(EVERYTHING);
    expect(store.objects.size).toBe(0);
  });

  it('gives its cluster the key, and refuses that key after a rotation', async () => {
    const dataKeys = [newRecoveryKey(), ...CLUSTER.dataKeys];
    const request = { clusterId: 'c1', dataKeys: CLUSTER.dataKeys, given: undefined };
    await expect(repository.keyFor({ ...request, dataKeys })).rejects.toThrow(/before the rotation/);
    expect(await repository.keyFor(request)).toEqual({ key: Buffer.from(KEY), initialise: undefined });
    await expect(repository.keyFor({ ...request, dataKeys: dataKeys.slice(0, 1) })).rejects.toThrow(/be unsealed/);
    await expect(repository.keyFor({ ...request, given: newRecoveryKey() })).rejects.toThrow(/another recovery key/);
    await expect(repository.writer(newRecoveryKey())).rejects.toThrow(/another recovery key/);
    expect(bytesOf('export.json').toString()).not.toContain(Buffer.from(KEY).toString('base64url'));
  });

  it('admits another cluster only on request, and with the key', async () => {
    const other = { clusterId: 'c2', dataKeys: [newRecoveryKey()], given: KEY, anyCluster: true };
    await expect(repository.keyFor({ ...other, anyCluster: false })).rejects.toThrow(/of another cluster \(c1\)/);
    await expect(repository.keyFor({ ...other, given: undefined })).rejects.toThrow(/of another cluster/);
    await expect(repository.keyFor({ ...other, given: newRecoveryKey() })).rejects.toThrow(/another recovery key/);
    expect(await repository.keyFor(other)).toEqual({ key: KEY, initialise: undefined });
  });

  it('is written again only with the key of the snapshots, and not among other files', async () => {
    await upload(repository, 'a');
    truncate('export.json');
    repository = open(store);
    await expect(repository.keyFor({ ...CLUSTER, given: undefined })).rejects.toThrow(/export\.json is damaged/);
    await expect(repository.keyFor({ ...CLUSTER, given: newRecoveryKey() })).rejects.toThrow(/another recovery key/);
    await upload(await initialised(store), 'b');
    const home = open(memoryStore(new Map([['letter', Buffer.from('dear')]])));
    await expect(home.keyFor({ ...CLUSTER, given: undefined })).rejects.toThrow(/is not empty/);
  });
});

describe('pruning', () => {
  it('deletes unused packs, repacks those with much waste, and leaves the others', async () => {
    await upload(repository, 'a b c d e f g h i');
    await upload(repository, 'a b c d');
    const full = packWith('a');
    expect(await repository.prune(keepNewest(0))).toMatchObject({ removedSnapshots: 1, repackedBytes: 100 });
    expect([...'adeg'].map((word) => packsWith(word).length)).toEqual([1, 1, 0, 0]);
    expect([packWith('a'), namesIn('condemned/')]).toEqual([full, []]);
    expect(await restoreAll(store)).toEqual(['a b c d']);
  });

  it('merges indexes', async () => {
    for (const word of 'abcdef') await upload(repository, word);
    await repository.prune(keepNewest(9));
    expect(namesIn('index/')).toHaveLength(1);
    expect((await upload(repository, 'a b c d e f')).sent).toBe(0);
  });

  it('lets a reader follow a chunk into its new pack', async () => {
    await upload(repository, 'a b c');
    const reader = await repository.reader((await upload(repository, 'a')).snapshot, KEY);
    await repository.prune(keepNewest(1));
    const { value } = await reader.list(rootOf('a'))[Symbol.asyncIterator]().next();
    expect(value).toEqual(chunkOf('a'));
  });

  it.each([1, 2])('deletes no data when beforeDelete throws at call %i', async (fatal) => {
    for (const word of 'ab') await upload(repository, word);
    let calls = 0;
    const beforeDelete = async () => (++calls === fatal ? Promise.reject(new Error('not the owner')) : undefined);
    await expect(repository.prune({ ...keepNewest(1), beforeDelete })).rejects.toThrow('not the owner');
    expect([(await restoreAll(store)).length, packsWith('a').length, namesIn('condemned/')]).toEqual([
      3 - fatal,
      1,
      [],
    ]);
  });

  it('reports a store that refuses deletes, and does not fill it', async () => {
    await upload(repository, 'a b c');
    await upload(repository, 'a');
    const stopped = { reason: 'cannot_delete' };
    expect(await appendOnly().prune(keepNewest(1))).toMatchObject({ removedSnapshots: 0, stopped });
    for (const name of namesIn('manifests/').slice(0, 2)) store.objects.delete(name);
    const before = namesIn('');
    for (const _ of [1, 2]) expect(await appendOnly().prune(keepNewest(1))).toMatchObject({ stopped });
    expect(namesIn('')).toEqual([...before, 'condemned/probe']);
  });

  it('frees a store that is too full for repacking', async () => {
    await upload(repository, 'a b c d e f');
    await upload(repository, 'a');
    const write: ObjectStore['write'] = (name, ...rest) =>
      name.startsWith('packs/') ? failing('disk_full')() : store.write(name, ...rest);
    await open({ ...store, write }).prune(keepNewest(1));
    expect([await restoreAll(store), packsWith('d')]).toEqual([['a'], []]);
  });

  it.each([
    ['truncated', truncate],
    ['missing', (name: string) => store.objects.delete(name)],
    [
      'of a later version',
      (name: string) => store.objects.set(name, encodeCbor({ version: 3, about: 0, sealed: KEY })),
    ],
  ])('deletes no data while a committed manifest is %s', async (_, damage) => {
    await upload(repository, 'a');
    const { name } = (await upload(repository, 'b')).snapshot;
    damage(name);
    expect((await repository.snapshots()).broken).toMatchObject([{ name }]);
    expect((await repository.prune(keepNewest(1))).stopped).toMatchObject({ message: expect.stringContaining(name) });
    expect(packsWith('b')).toHaveLength(1);
    await upload(repository, 'c');
    await repository.prune(keepNewest(1));
    expect([await restoreAll(store), packsWith('b')]).toEqual([['c'], []]);
  });

  it('removes a broken snapshot on request', async () => {
    await upload(repository, 'a');
    const { name } = (await upload(repository, 'b')).snapshot;
    truncate(name);
    await repository.prune({ ...keepNewest(9), forget: [name] });
    expect([await restoreAll(store), packsWith('b')]).toEqual([['a'], []]);
  });
});

describe('damage', () => {
  let snapshot: Snapshot;
  beforeEach(async () => {
    ({ snapshot } = await upload(repository, 'a b c d e F'));
  });

  it('to an index loses nothing', async () => {
    for (const name of namesIn('index/')) truncate(name);
    expect(await (await repository.reader(snapshot, KEY)).isPresent(rootOf('a b c d e F'))).toBe(true);
    expect((await repository.verify(STRUCTURE)).damage).toHaveLength(0);
    await repository.prune(keepNewest(1));
    expect([await restoreAll(store), namesIn('index/').length]).toEqual([['a b c d e F'], 1]);
    expect((await upload(repository, 'a b c d e F')).sent).toBe(0);
  });

  it.each([
    ['truncated', truncate],
    ['missing', (name: string) => store.objects.delete(name)],
  ])('shows without reading data if a pack is %s, and the next upload repairs it', async (_, damage) => {
    const pack = packWith('a');
    damage(pack);
    expect(await repository.verify(STRUCTURE)).toMatchObject({
      damage: [{ object: pack }],
      lacking: new Map([[snapshot.name, 1]]),
    });
    expect(await (await repository.reader(snapshot, KEY)).isPresent(rootOf('a b c d e F'))).toBe(false);
    await expect(restoreAll(store)).rejects.toThrow(`${pack} in memory is damaged or missing`);
    expect((await upload(repository, 'a b c d e F')).sent).toBe(3);
    expect(await restoreAll(store)).toHaveLength(2);
  });

  it('to a chunk is remembered until it is sent again, also without deletes', async () => {
    flip('b');
    await expect(restoreAll(store)).rejects.toBeInstanceOf(DamagedData);
    expect((await appendOnly().verify(STRUCTURE)).damage).toHaveLength(0);
    expect((await appendOnly().verify(EVERYTHING)).damage).toHaveLength(1);
    expect((await appendOnly().verify(STRUCTURE)).damage).toHaveLength(1);
    expect((await upload(appendOnly(), 'a b c d e F')).sent).toBe(3);
    expect((await appendOnly().verify(EVERYTHING)).damage).toHaveLength(0);
    await repository.prune(keepNewest(2));
    expect([(await restoreAll(store)).length, packsWith('a').length, namesIn('condemned/')]).toEqual([2, 1, []]);
  });

  it.each([
    ['a pack', 'packs/', 0],
    ['the header', 'export.json', 0],
    ['the start of a manifest', 'manifests/', 0],
    ['the sealed part of a manifest', 'manifests/', 0.6],
  ])('is not reported if %s is intact when it is read again', async (_, prefix, from) => {
    let wrongReads = 0;
    const flaky = open({
      ...store,
      read: async (name, ...rest) => {
        const bytes = await store.read(name, ...rest);
        if (bytes === undefined || !name.startsWith(prefix) || wrongReads++ > 0) return bytes;
        const at = Math.floor(bytes.length * from);
        return Buffer.from(bytes).fill(0xff, at, at + 4);
      },
    });
    await flaky.header();
    expect(await flaky.verify({ ...EVERYTHING, key: KEY })).toMatchObject({ broken: [], damage: [] });
    expect([wrongReads > 1, namesIn('condemned/')]).toEqual([true, []]);
  });

  it('to a chunk list is repaired by the next upload, without a verification', async () => {
    bytesOf(namesIn('packs/').at(-1) as string).fill(0, 0, 4);
    await expect(restoreAll(store)).rejects.toThrow(/a chunk list/);
    await upload(repository, 'a b c d e F');
    expect((await repository.prune(keepNewest(2))).stopped).toBeUndefined();
    expect(await restoreAll(store)).toHaveLength(2);
  });

  it('to an image block is found without the key', async () => {
    bytesOf(namesIn('packs/')[2] as string).fill(0, 40, 44);
    expect((await repository.verify(EVERYTHING)).lacking.size).toBe(1);
  });

  it('is looked for in a sample of the given size', async () => {
    const { readBytes } = await repository.verify({ sampleBytes: 150 });
    expect(readBytes).toBeGreaterThanOrEqual(150);
    expect(readBytes).toBeLessThan(350);
  });

  it('is reported if a snapshot carries the data over, which keeps what can still be read', async () => {
    flip('b');
    await repository.verify(EVERYTHING);
    const { incomplete } = await (await repository.writer(KEY)).commit(manifestOf('a b c d e F'), wallMs(1));
    expect(incomplete).toEqual([rootOf('a b c d e F')]);
    await repository.prune(keepNewest(1));
    expect((await upload(repository, 'b')).sent).toBe(1);
    expect(await restoreAll(store)).toEqual(['b', 'a b c d e F']);
  });
});
