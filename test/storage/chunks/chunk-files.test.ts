import { createCipheriv, createHmac, hash, randomBytes } from 'node:crypto';
import {
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  truncateSync,
  utimesSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { zstdCompressSync } from 'node:zlib';
import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest';
import { type ChunkFilesOptions, type OpenChunkFiles, openChunkFiles } from '#storage/chunks/chunk-files.ts';
import { THIS_MACHINE } from '#storage/chunks/host.ts';
import { layoutOf, shardsOf } from '#storage/chunks/layout.ts';
import { framed } from '#storage/chunks/unencrypted-format.ts';
import type { ChunkId } from '#model/backups.ts';
import { chunkDigest, chunkIdOf } from '#model/chunk-id.ts';
import { LIMITS } from '#model/limits.ts';

let dir: string;
let opened: OpenChunkFiles[];
const options = (over: Partial<ChunkFilesOptions> = {}): ChunkFilesOptions => ({
  dir: join(dir, 'chunks'),
  dataKeys: [new Uint8Array(32).fill(1)],
  quotaBytes: null,
  ballastBytes: 0,
  ...over,
});
const open = (over: Partial<ChunkFilesOptions> = {}): OpenChunkFiles => {
  const files = openChunkFiles(options(over));
  opened.push(files);
  return files;
};
const fileOf = (id: ChunkId): string => join(dir, 'chunks', id.slice(-3, -1), id);
const onDisk = (): string[] =>
  shardsOf(layoutOf(join(dir, 'chunks'))).flatMap((shard) => readdirSync(join(dir, 'chunks', shard)));

/** What a machine that has the data key could send: compressed bytes under a header of its choice. */
function forge(body: Buffer, length: number): Buffer {
  const key = new Uint8Array(32).fill(1);
  const derive = (text: string): Buffer => createHmac('sha256', key).update(text).digest();
  const header = Buffer.alloc(46);
  header.writeUInt8(1, 0);
  header.writeUInt8(1, 1);
  header.writeUInt32BE(length, 2);
  derive('task-org chunk key id v1').copy(header, 6, 0, 8);
  const sealKey = createHmac('sha256', derive('task-org chunk seal v1')).update(header.subarray(14)).digest();
  const cipher = createCipheriv('aes-256-gcm', sealKey, new Uint8Array(12)).setAAD(header);
  return Buffer.concat([header, cipher.update(body), cipher.final(), cipher.getAuthTag()]);
}

beforeEach(() => {
  dir = mkdtempSync(join(tmpdir(), 'chunks-'));
  opened = [];
});
afterEach(() => {
  for (const files of opened) files.close();
  rmSync(dir, { recursive: true, force: true });
});

describe('chunk files', () => {
  it('give back what they were given, of any size and kind', () => {
    const files = open();
    const plains = [
      new Uint8Array(0),
      new Uint8Array(1),
      Buffer.from('text '.repeat(20_000)),
      randomBytes(300_000),
      randomBytes(LIMITS.chunkBytes),
      new Uint8Array(LIMITS.chunkBytes),
    ];
    const ids = plains.map((plain) => files.store(plain).id);
    ids.forEach((id, i) => expect(Buffer.from(files.load(id)).equals(plains[i] as Uint8Array)).toBe(true));
    files.flush();
    const other = open();
    ids.forEach((id, i) => expect(Buffer.from(other.load(id)).equals(plains[i] as Uint8Array)).toBe(true));
    for (const id of ids) expect(other.raw(id)?.length).toBeLessThan(LIMITS.rpcFrameBytes);
    expect(() => files.store(new Uint8Array(LIMITS.chunkBytes + 1))).toThrow(/at most/);
  });

  it('store equal bytes once, before and after a flush, and across threads and machines of one data key', () => {
    const files = open();
    const plain = Buffer.from('the same '.repeat(1000));
    const first = files.store(plain);
    expect(first.isNew).toBe(true);
    expect(files.store(plain)).toEqual({ ...first, isNew: false });
    files.flush();
    expect(files.store(plain)).toEqual({ ...first, isNew: false });
    expect(open().store(plain)).toEqual({ ...first, isNew: false });
    expect(open({ dir: join(dir, 'elsewhere') }).store(plain)).toEqual(first);
    expect(onDisk()).toEqual([first.id]);
  });

  it('can be unencrypted, made by another thread, and have the same id each time', async () => {
    const program = readFileSync(process.execPath).subarray(0, LIMITS.chunkBytes);
    for (const plain of [program, randomBytes(LIMITS.chunkBytes), Buffer.from('short')]) {
      const [one, other] = ['one', 'other'].map((name) =>
        open({ dir: join(dir, name), isCache: true, isUnencrypted: true }),
      );
      const stored = one?.add(await framed(plain));
      expect(stored?.storedBytes).toBeLessThan(plain.length + 100);
      expect(other?.add(await framed(plain))).toEqual(stored);
      const id = stored?.id as ChunkId;
      other?.accept(id, one?.raw(id) as Uint8Array);
      expect(Buffer.compare(other?.load(id) as Uint8Array, plain)).toBe(0);
    }
  });

  it('know bytes again without sealing them, and are not misled by what they remember', () => {
    const files = open();
    const plain = Buffer.from('the same '.repeat(10_000));
    const first = files.store(plain);
    files.flush();
    expect(files.store(plain)).toEqual({ ...first, isNew: false });
    // Remembered, but no longer here.
    rmSync(fileOf(first.id));
    expect(files.store(plain)).toEqual(first);
    files.flush();
    // The table is no more than a hint: whatever stands in it, the id is right.
    const other = files.store(Buffer.from('something else '.repeat(10_000)));
    const table = join(dir, 'chunks', 'known');
    const bytes = readFileSync(table);
    for (let at = 0; at < bytes.length; at += 48)
      if (bytes[at + 36] !== 0) chunkDigest(other.id).forEach((b, i) => (bytes[at + i] = b));
    writeFileSync(table, bytes);
    expect(files.store(plain)).toEqual({ ...first, isNew: false });
    // Another key, another id.
    expect(open({ dataKeys: [new Uint8Array(32).fill(2), new Uint8Array(32).fill(1)] }).store(plain).isNew).toBe(true);
  });

  it('show no chunk to others before it is whole on disk', () => {
    const files = open();
    const { id } = files.store(randomBytes(1000));
    expect(files.has(id)).toBe(true);
    expect(open().has(id)).toBe(false);
    files.flush();
    expect(open().has(id)).toBe(true);
  });

  it('take a chunk from a peer only when the bytes are those of its id', () => {
    const files = open();
    const there = open({ dir: join(dir, 'elsewhere') });
    const plain = randomBytes(5000);
    const { id } = there.store(plain);
    const stored = there.raw(id) as Uint8Array;
    const flipped = Buffer.from(stored);
    flipped[100] = (flipped[100] as number) ^ 1;
    expect(() => files.accept(id, flipped)).toThrow(expect.objectContaining({ code: 'invalid_input' }));
    expect(() => files.accept('../../identity.key' as ChunkId, stored)).toThrow(/no chunk id/);
    expect(() => files.has('../../identity.key' as ChunkId)).toThrow(/no chunk id/);
    expect(files.has(id)).toBe(false);
    files.accept(id, stored);
    expect(Buffer.from(files.load(id)).equals(plain)).toBe(true);
  });

  it('give out no other chunk under its name, though that is whole', () => {
    const files = open();
    const [one, other] = ['one', 'other'].map((text) => files.store(Buffer.from(text)).id) as [ChunkId, ChunkId];
    files.flush();
    writeFileSync(fileOf(one), readFileSync(fileOf(other)));
    expect(() => files.load(one)).toThrow(/damaged on this machine's disk/);
    expect(files.has(one)).toBe(false);
    expect(Buffer.from(files.load(other)).toString()).toBe('other');
  });

  it('open what an older data key sealed, and say so when the key is not there', () => {
    const [old, young] = [new Uint8Array(32).fill(1), new Uint8Array(32).fill(2)];
    const before = open({ dataKeys: [old] });
    const plain = Buffer.from('sealed long ago');
    const { id } = before.store(plain);
    before.flush();
    const after = open({ dataKeys: [young, old] });
    expect(Buffer.from(after.load(id)).equals(plain)).toBe(true);
    expect(after.store(plain).id).not.toBe(id);
    expect(() => open({ dataKeys: [young] }).load(id)).toThrow(expect.objectContaining({ code: 'refused' }));
    // Nothing is wrong with it.
    expect(before.has(id)).toBe(true);
  });

  it.each([{}, { isCache: true }, { isCache: true, isUnencrypted: true }])(
    'notice a flipped bit and a cut file, set them aside, and take the chunk anew (%o)',
    async (more) => {
      const files = open(more);
      const plain = randomBytes(50_000);
      const { id } = more.isUnencrypted ? files.add(await framed(plain)) : files.store(plain);
      files.flush();
      const good = files.raw(id) as Uint8Array;
      const damages: ((path: string) => void)[] = [
        (path) => {
          const bytes = readFileSync(path);
          bytes[30_000] = (bytes[30_000] as number) ^ 0x10;
          writeFileSync(path, bytes);
        },
        (path) => truncateSync(path, 20_000),
        (path) => truncateSync(path, 0),
        (path) => truncateSync(path, 5 * LIMITS.chunkBytes),
      ];
      for (const damage of damages) {
        damage(fileOf(id));
        expect(() => files.load(id)).toThrow(/damaged/);
        expect(files.has(id)).toBe(false);
        expect(files.raw(id)).toBeUndefined();
        expect(() => files.load(id)).toThrow(expect.objectContaining({ code: 'not_found' }));
        files.accept(id, good);
        files.flush();
        expect(Buffer.from(files.load(id)).equals(plain)).toBe(true);
      }
    },
  );

  it('unpack no more than a chunk may hold, whoever sealed it', () => {
    const files = open();
    const load = (stored: Buffer): Uint8Array => {
      const id = chunkIdOf(hash('sha256', stored, 'buffer'));
      files.accept(id, stored);
      return files.load(id);
    };
    const bomb = zstdCompressSync(new Uint8Array(50_000_000));
    const honest = zstdCompressSync(new Uint8Array(1000));
    expect(load(forge(honest, 1000)).length).toBe(1000);
    expect(() => load(forge(bomb, 1000))).toThrow(/cannot be opened/);
    expect(() => load(forge(bomb, 50_000_000))).toThrow(/cannot be opened/);
    expect(() => load(forge(honest, 1001))).toThrow(/cannot be opened/);
  });

  it('stop at the quota and at the ballast, with a hint, and harm nothing', () => {
    const files = open({ quotaBytes: 1_000_000 });
    const kept: ChunkId[] = [];
    const fill = (): void => {
      for (let i = 0; i < 50; i++) kept.push(files.store(randomBytes(50_000)).id);
    };
    expect(fill).toThrow(expect.objectContaining({ code: 'disk_full', hint: expect.stringContaining('quota') }));
    expect(fill).toThrow('of its quota of 976.56 KiB');
    expect(kept.length).toBeGreaterThan(17);
    expect(kept.length).toBeLessThan(21);
    files.flush();
    for (const id of kept) expect(files.load(id).length).toBe(50_000);
    // What is here already needs no space.
    expect(files.store(files.load(kept[0] as ChunkId)).isNew).toBe(false);
    const never = open({ ballastBytes: Number.MAX_SAFE_INTEGER });
    expect(() => never.store(randomBytes(10))).toThrow(expect.objectContaining({ code: 'disk_full' }));
    expect(never.load(kept[0] as ChunkId).length).toBe(50_000);
  });

  it('stop at the ballast as soon as another program has filled the disk', () => {
    let bavail = 10e9;
    const host = { ...THIS_MACHINE, statfsSync: () => ({ blocks: 20e9, bsize: 1, bavail }) };
    const files = openChunkFiles(options({ ballastBytes: 1e9 }), host);
    opened.push(files);
    files.store(randomBytes(10));
    bavail = 1e9;
    expect(() => files.store(randomBytes(10))).toThrow(expect.objectContaining({ code: 'disk_full' }));
  });

  it('are not called damaged after one failed read', () => {
    const [files, plain] = [open(), randomBytes(100)];
    const { id } = files.store(plain);
    files.flush();
    const readSync = vi.fn(THIS_MACHINE.readSync);
    const flaky = openChunkFiles(options(), { ...THIS_MACHINE, readSync: readSync as typeof THIS_MACHINE.readSync });
    opened.push(flaky);
    readSync.mockImplementationOnce(() => {
      throw Object.assign(new Error('i/o error'), { code: 'EIO' });
    });
    expect([flaky.load(id), onDisk()]).toEqual([plain, [id]]);
    expect(readSync).toHaveBeenCalledTimes(2);
  });

  it('clear away what a crashed process left, and nothing of running ones', () => {
    const living = open();
    const { id } = living.store(randomBytes(1000));
    const write = join(dir, 'chunks', 'write');
    mkdirSync(join(write, '999999-12345-0-0'));
    writeFileSync(join(write, '999999-12345-0-0', '7'), 'half a chunk');
    // This very pid, in an earlier life.
    mkdirSync(join(write, `${process.pid}-1-0-0`));
    const other = open();
    expect(readdirSync(write).length).toBe(1);
    living.flush();
    expect(other.has(id)).toBe(true);
  });

  it('restart their grace period when they are used again', () => {
    const files = open();
    const { id } = files.store(randomBytes(1000));
    files.flush();
    const plain = files.load(id);
    for (const want of [
      () => files.has(id),
      () => files.store(plain),
      () => files.accept(id, files.raw(id) as Uint8Array),
    ]) {
      utimesSync(fileOf(id), 1, 1);
      want();
      expect(Date.now() - statSync(fileOf(id)).mtimeMs).toBeLessThan(60_000);
    }
  });
});

it('a writer that never yields leaves less than 100 MiB unsynced', () => {
  const files = open();
  const bytes = randomBytes(1_000_000);
  const ids = Array.from({ length: 110 }, (_, i) => {
    bytes.writeUInt32BE(i);
    return files.store(bytes).id;
  });
  expect(ids.filter((id) => files.isPending(id)).length).toBeLessThan(100);
});
