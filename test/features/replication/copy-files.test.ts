import { randomBytes } from 'node:crypto';
import { closeSync, mkdtempSync, openSync, readFileSync, rmSync, writeSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, describe, expect, test } from 'vitest';
import { EMPTY_HEADER } from '../../../src/features/replication/core/copy.ts';
import { GEOMETRY } from '../../../src/features/replication/core/messages.ts';
import {
  createCopyDir,
  decodeHeader,
  encodeHeader,
  readHeader,
} from '../../../src/features/replication/server/copy-layout.ts';
import { dataSetOf } from '../../../src/model/backups.ts';
import { lacks } from '../../fixtures/prerequisites.ts';

test('a torn header leaves the one before', () => {
  const [older, newer] = [
    { term: 2, period: 7, checkpoint: 5 },
    { term: 3, period: 7, checkpoint: 5 },
  ];
  const file = Buffer.concat([encodeHeader(newer), encodeHeader(older)]);
  expect(decodeHeader(file)).toEqual({ header: newer, slot: 0 });
  file[3] = 9;
  expect(decodeHeader(file)).toEqual({ header: older, slot: 1 });
  expect(decodeHeader(file.subarray(0, 4100)).header).toEqual(EMPTY_HEADER);
});

describe.skipIf(lacks('linux'))('the files of a copy', () => {
  const root = mkdtempSync(join(tmpdir(), 'task-org-copy-'));
  afterAll(() => rmSync(root, { recursive: true }));
  const open = async (name: string) =>
    (await import('../../../src/features/replication/server/copy-files.ts')).CopyFiles.open(join(root, name));
  const data = randomBytes(8192);
  async function written(name: string) {
    await createCopyDir(join(root, name), dataSetOf('db', 0), EMPTY_HEADER);
    const files = await open(name);
    await files.saveStamps([[0, 4]]);
    files.write({ offset: 4096, length: data.length, data });
    return files;
  }
  function damage(name: string, offset: number): void {
    const fd = openSync(join(root, name, 'image'), 'r+');
    writeSync(fd, 'damage', offset);
    closeSync(fd);
  }

  test('keep their data, stamps, header and checksums', async () => {
    const before = await written('kept');
    await before.sync({ term: 1, period: 5, checkpoint: 5 });
    before.close();
    damage('kept', 0);
    const files = await open('kept');
    const found = Buffer.alloc(3 * 4096, 1);
    await files.read(found, 4096);
    expect(found).toEqual(Buffer.concat([data, Buffer.alloc(4096)]));
    expect([files.header, [...files.stamps]]).toEqual([{ term: 1, period: 5, checkpoint: 5 }, [[0, 4]]]);
    expect([files.digest(0).isDamaged, files.digest(1)]).toEqual([true, { hash: '', isDamaged: false }]);
    files.close();
  });

  test('do not take a write that a power cut tore for damage', async () => {
    (await written('torn')).close();
    damage('torn', 4096);
    const files = await open('torn');
    expect(files.digest(0).isDamaged).toBe(false);
    files.close();
  });

  test('heal a block only with the bytes that were written, and pass damage on as damage', async () => {
    const [files, other] = [await written('a'), await written('b')];
    const good = Buffer.from(files.readPiece(0) ?? []);
    damage('a', 4096);
    other.write(files.pieceAsWrite(0));
    expect(other.digest(0)).toEqual({ hash: files.digest(0).hash, isDamaged: true });
    expect(files.heal(0, randomBytes(GEOMETRY.pieceBytes))).toBe(false);
    expect(files.heal(0, good)).toBe(true);
    expect(readFileSync(join(root, 'a/image')).subarray(4096)).toEqual(data);
    for (const one of [files, other]) one.close();
  });

  test('read as zeros after a discard', async () => {
    const files = await written('discarded');
    files.write({ offset: 0, length: GEOMETRY.extentBytes, data: undefined });
    expect(files.digest(0)).toEqual({ hash: '', isDamaged: false });
    files.close();
  });

  test('refuse to sync once the image is deleted, and then count as missing', async () => {
    const files = await written('deleted');
    rmSync(join(root, 'deleted/image'));
    await expect(files.sync(undefined)).rejects.toThrow('has been deleted');
    expect(await readHeader(join(root, 'deleted'))).toBeUndefined();
    files.close();
  });
});
