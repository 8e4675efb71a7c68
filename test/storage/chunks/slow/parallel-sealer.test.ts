import { createCipheriv, hash } from 'node:crypto';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { describe, expect, it } from 'vitest';
import { openChunkFiles } from '#storage/chunks/chunk-files.ts';
import { Sealing } from '#storage/chunks/sealing.ts';
import { type Sealed, ParallelSealer } from '#storage/chunks/parallel-sealer.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

const DATA_KEYS = [new Uint8Array(32).fill(1)];
const CHUNK_BYTES = 256 * 1024;
/** 60 MB: a second thread is started after 24. */
const CHUNKS = 240;

/** Half of it text, half of it noise; each another. */
function chunkOf(number: number): Buffer {
  const noise = createCipheriv('aes-128-ctr', Buffer.alloc(16, `chunk ${number}`), Buffer.alloc(16));
  const half = Buffer.alloc(CHUNK_BYTES / 2);
  return Buffer.concat([noise.update(half), half.fill(`row ${number}; `)]);
}

function sealerHere(): { readonly here: (plain: Uint8Array) => Sealed; readonly count: () => number } {
  const sealing = new Sealing(DATA_KEYS);
  let sealed = 0;
  return {
    count: () => sealed,
    here: (plain) => {
      sealed++;
      const stored = sealing.seal(plain);
      return { digest: hash('sha256', stored, 'buffer'), stored };
    },
  };
}

/** What comes out for each chunk, and for nothing else. */
function sealAll(sealer: ParallelSealer): readonly string[] {
  const digests: string[] = [];
  for (let i = 0; i < CHUNKS; i++)
    sealer.seal(chunkOf(i), ({ digest, stored }) => {
      expect(digests[i]).toBeUndefined();
      expect(hash('sha256', stored, 'hex')).toBe(Buffer.from(digest).toString('hex'));
      digests[i] = hash('sha256', stored, 'hex');
    });
  sealer.finish();
  return digests;
}

describe('ParallelSealer', () => {
  const { here } = sealerHere();
  const expected = Array.from({ length: CHUNKS }, (_, i) => Buffer.from(here(chunkOf(i)).digest).toString('hex'));

  it('gives what one thread alone gives', () => {
    expect(sealAll(new ParallelSealer(DATA_KEYS, sealerHere().here))).toEqual(expected);
  });

  it.skipIf(lacks('two-cores'))('does a part of it elsewhere, once another thread has started', () => {
    const { here: first, count } = sealerHere();
    const sealer = new ParallelSealer(DATA_KEYS, first);
    let done = 0;
    for (let i = 0; done === count(); i = (i + 1) % CHUNKS)
      sealer.seal(chunkOf(i), ({ digest }) => {
        done++;
        expect(Buffer.from(digest).toString('hex')).toBe(expected[i]);
      });
    sealer.finish();
  });

  it('does all of it here when the other thread dies', () => {
    const { here: first, count } = sealerHere();
    // Without a key nobody can seal.
    expect(sealAll(new ParallelSealer([], first))).toEqual(expected);
    expect(count()).toBe(CHUNKS);
  });

  it('throws what the storing of a chunk throws, at the latest at the end', () => {
    const sealer = new ParallelSealer(DATA_KEYS, sealerHere().here);
    for (let i = 0; i < CHUNKS - 1; i++) sealer.seal(chunkOf(i), () => {});
    expect(() => {
      sealer.seal(chunkOf(CHUNKS), () => {
        throw new Error('the disk is full');
      });
      sealer.finish();
    }).toThrow('the disk is full');
  });
});

describe('storeLater', () => {
  it('stores as store does', () => {
    const dir = mkdtempSync(join(tmpdir(), 'parallel-sealer-'));
    const open = (name: string) =>
      openChunkFiles({ dir: join(dir, name), dataKeys: DATA_KEYS, quotaBytes: null, ballastBytes: 0 });
    const [one, two] = [open('one'), open('two')];
    try {
      const ids: string[] = [];
      // The last one is there already.
      const numbers = [...Array(CHUNKS).keys(), 0];
      for (const [i, number] of numbers.entries())
        one.storeLater(chunkOf(number), (stored) => {
          ids[i] = stored.id;
          expect(stored.isNew).toBe(i < CHUNKS);
        });
      one.settle();
      one.flush();
      expect(ids).toEqual(numbers.map((number) => two.store(chunkOf(number)).id));
      for (const [i, id] of ids.entries())
        expect(Buffer.compare(one.load(id as never), chunkOf(numbers[i] as number))).toBe(0);
    } finally {
      one.close();
      two.close();
      rmSync(dir, { recursive: true, force: true });
    }
  });
});
