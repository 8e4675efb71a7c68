import { randomBytes } from 'node:crypto';
import { cpSync, mkdtempSync, readFileSync, rmSync, statSync, truncateSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, describe, expect, test, vi } from 'vitest';
import { FIRST_HEADER } from '#features/data/replication/core/copy.ts';
import { GEOMETRY } from '#features/data/replication/core/messages.ts';
import {
  createCopyDir,
  decodeHeader,
  encodeHeader,
  writeHeader,
} from '#features/data/replication/server/copy-layout.ts';
import { dataSetOf } from '#model/backups.ts';
import { overwrite } from '#test/fixtures/overwrite.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { untilTimesAreOld } from '#test/fixtures/trees.ts';

const HEADER = { term: 1, period: 5, checkpoint: 5, confirmed: 4 };

test('a torn header leaves the one before', () => {
  const seal = (sequence: number) => ({ sequence, summaryFile: 1, summaryCrc: 7, isClosed: false });
  const file = Buffer.concat([encodeHeader(HEADER, seal(2)), encodeHeader(HEADER, seal(1))]);
  expect(decodeHeader(file)).toEqual({ header: HEADER, seal: seal(2), slot: 0 });
  file[49] = 9;
  expect(decodeHeader(file)).toEqual({ header: HEADER, seal: seal(1), slot: 1 });
  expect(decodeHeader(file.subarray(0, 4100))).toBeUndefined();
});

describe.skipIf(lacks('linux'))('the files of a copy', () => {
  const root = mkdtempSync(join(tmpdir(), 'task-org-copy-'));
  afterAll(() => rmSync(root, { recursive: true }));
  const open = async (dir: string) =>
    (await import('#features/data/replication/server/copy-files.ts')).CopyFiles.open(dir);
  const data = randomBytes(8192);
  let copies = 0;

  /** Has `data` in blocks 1 and 2, and has taken a checkpoint since. */
  async function written() {
    const dir = join(root, String(copies++));
    await createCopyDir(dir, dataSetOf('db', 0), FIRST_HEADER);
    const files = await open(dir);
    const write = async (offset: number, period: number, bytes: Buffer = data) => {
      const extent = Math.floor(offset / GEOMETRY.extentBytes);
      await files.saveMarks([[extent, period]]);
      files.marks.set(extent, period);
      files.write({ offset, length: bytes.length, period, data: bytes });
    };
    await write(4096, 4);
    await files.sync(HEADER);
    return { dir, files, write, path: (name: string) => join(dir, name) };
  }
  async function damagedIn(dir: string) {
    const files = await open(dir);
    const found = Buffer.alloc(4 * 4096, 1);
    const damaged = await files.image.read(found, 0);
    files.close();
    return { damaged, found, files };
  }

  test('keep their data, marks and header', async () => {
    const copy = await written();
    copy.files.close();
    const { damaged, found, files } = await damagedIn(copy.dir);
    expect([damaged, found]).toEqual([[], Buffer.concat([Buffer.alloc(4096), data, Buffer.alloc(4096)])]);
    expect([files.header, [...files.marks]]).toEqual([HEADER, [[0, 4]]]);
  });

  test('take no room for the zeros around the data of a resynced piece, unless they replace other data', async () => {
    const { dir, files, path } = await written();
    const { pieceBytes } = GEOMETRY;
    const piece = Buffer.alloc(pieceBytes);
    piece.set(data, 10 * 4096);
    const resync = (offset: number) =>
      files.write({ offset, length: pieceBytes, period: 6, data: piece, isPiece: true });
    await files.saveMarks([[0, 6]]);
    files.marks.set(0, 6);
    const before = statSync(path('image')).blocks;
    resync(pieceBytes);
    expect((statSync(path('image')).blocks - before) * 512).toBeLessThan(pieceBytes / 2);
    resync(0);
    await files.sync({ ...HEADER, period: 7, checkpoint: 7 });
    files.close();
    const reopened = await open(dir);
    const found = Buffer.alloc(2 * pieceBytes, 1);
    expect(await reopened.image.read(found, 0)).toEqual([]);
    reopened.close();
    expect(found.equals(Buffer.concat([piece, piece]))).toBe(true);
  });

  test('name the damaged blocks of a read, also where zeros belong', async () => {
    const { dir, files, path } = await written();
    files.close();
    for (const block of [0, 2]) overwrite(path('image'), block * 4096 + 100, 'damage');
    expect((await damagedIn(dir)).damaged).toEqual([0, 2]);
  });

  const MISHAPS = {
    deleted: (path: string) => rmSync(path),
    emptied: (path: string) => truncateSync(path),
    'cut short': (path: string) => truncateSync(path, readFileSync(path).length - 1),
    zeroed: (path: string) => overwrite(path, 0, Buffer.alloc(readFileSync(path).length)),
    overwritten: (path: string) => overwrite(path, 0, Buffer.alloc(readFileSync(path).length, 0xf3)),
  };
  const cases = ['header', 'stamps', 'summary.0', 'checksums', 'image'].flatMap((name) =>
    Object.entries(MISHAPS)
      .slice(0, name === 'image' || name === 'checksums' ? 3 : undefined)
      .map(([mishap, apply]) => ({ name, mishap, apply })),
  );
  test.each(cases)('are refused, open or closed, once $name is $mishap', async ({ name, apply }) => {
    const { dir, files, path } = await written();
    files.verify();
    apply(path(name));
    expect(() => files.verify()).toThrow(/^its /);
    files.close();
    await expect(open(dir)).rejects.toThrow(/^its /);
  });

  test.each(cases)('are noticed by the next idle check once $name is $mishap', async ({ name, apply }) => {
    const { files, path } = await written();
    await untilTimesAreOld();
    for (let i = 0; i < 5; i++) files.verifyIfChanged();
    apply(path(name));
    expect(() => files.verifyIfChanged()).toThrow(/^its /);
    files.close();
  });

  test('are read for one turn through their tables after a change, and then only when their cache is dropped', async () => {
    const { files, write } = await written();
    const verify = vi.spyOn(files, 'verify');
    const readsIn = (checks: number): number => {
      verify.mockClear();
      for (let i = 0; i < checks; i++) files.verifyIfChanged();
      return verify.mock.calls.length;
    };
    expect(readsIn(100)).toBe(2);
    for (let extent = 1; extent < 40; extent++) await write(extent * GEOMETRY.extentBytes, 5);
    expect([readsIn(100), readsIn(90), readsIn(100)]).toEqual([4, 0, 4]);
    files.close();
  });

  test('give up their cached checksums when idle, and still check every read', async () => {
    const { files, path } = await written();
    const { ChecksumTables } = await import('#features/data/replication/server/checksum-tables.ts');
    const evictAll = vi.spyOn(ChecksumTables.prototype, 'evictAll');
    for (let i = 0; i < 5; i++) files.verifyIfChanged();
    expect(evictAll).toHaveBeenCalledOnce();
    overwrite(path('image'), 2 * 4096, 'damage');
    expect(await files.image.read(Buffer.alloc(4 * 4096), 0)).toEqual([2]);
    files.close();
  });

  test('rebuild damaged checksums from intact blocks, and never from damaged ones', async () => {
    const { dir, files, path } = await written();
    files.close();
    MISHAPS.zeroed(path('checksums'));
    expect((await damagedIn(dir)).damaged).toEqual([]);
    for (const name of ['checksums', 'image']) MISHAPS.zeroed(path(name));
    await expect(open(dir)).rejects.toThrow('its file of checksums is damaged');
  });

  test('are uncertain only of the extents written since the checkpoint, and only after a crash', async () => {
    const { dir, files, write, path } = await written();
    await write(GEOMETRY.extentBytes, 5);
    overwrite(path('image'), GEOMETRY.extentBytes, 'torn');
    cpSync(dir, `${dir}-crashed`, { recursive: true });
    await files.finishWriting(HEADER);
    files.close();
    const [closed, crashed] = [await open(dir), await open(`${dir}-crashed`)];
    expect([closed, crashed].map(({ image }) => [0, 64].map((piece) => image.isUncertain(piece)))).toEqual([
      [false, false],
      [false, true],
    ]);
    expect([closed, crashed].map(({ image }) => [image.resolve(64), image.digest(64).isDamaged])).toEqual([
      [0, true],
      [1, false],
    ]);
    for (const one of [closed, crashed]) one.close();
  });

  test('open as 0.3.0 leaves them, with unknown checksums and a summary that is out of date', async () => {
    const { dir, files, path } = await written();
    files.close();
    overwrite(path('image'), 4096, 'written by 0.3.0');
    overwrite(path('checksums'), 4, Buffer.alloc(4, 0xff));
    await writeHeader(dir, { ...HEADER, term: 2 });
    overwrite(path('image'), 8192, 'damage');
    const { damaged, found } = await damagedIn(dir);
    expect([damaged, found.toString('latin1', 4096, 4112)]).toEqual([[2], 'written by 0.3.0']);
    overwrite(path('image'), 4096, 'damage');
    expect((await damagedIn(dir)).damaged).toEqual([1, 2]);
  });

  test('repair a block only with the bytes that were written, and pass damage on as damage', async () => {
    const [{ files, path }, { files: other }] = [await written(), await written()];
    const good = Buffer.from(files.image.readPiece(0).data);
    overwrite(path('image'), 4096, 'damage');
    other.write({ ...files.image.pieceAsWrite(0), period: 0 });
    expect(other.image.digest(0)).toEqual({ hash: files.image.digest(0).hash, isDamaged: true });
    expect(files.image.repair(0, randomBytes(GEOMETRY.pieceBytes))).toBe(false);
    expect(files.image.repair(0, good)).toBe(true);
    expect(readFileSync(path('image')).subarray(4096)).toEqual(data);
    for (const one of [files, other]) one.close();
  });

  test('read as zeros after a discard', async () => {
    const { files } = await written();
    files.write({ offset: 0, length: GEOMETRY.extentBytes, period: 5, data: undefined });
    expect(files.image.digest(0)).toEqual({ hash: '', isDamaged: false });
    files.close();
  });

  test.each(['deleted', 'emptied'] as const)('refuse to sync once the image is %s', async (mishap) => {
    const { files, path } = await written();
    MISHAPS[mishap](path('image'));
    await expect(files.sync(undefined)).rejects.toThrow('its file "image" has been');
    files.close();
  });

  test('stay refused once they are marked', async () => {
    const { dir, files, path } = await written();
    files.close();
    writeFileSync(path('damaged'), 'it was rolled back');
    await expect(open(dir)).rejects.toThrow('it was rolled back');
  });
});
