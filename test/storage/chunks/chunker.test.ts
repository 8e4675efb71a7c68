import { createHash } from 'node:crypto';
import * as fc from 'fast-check';
import { describe, expect, it } from 'vitest';
import { Chunker, type ChunkSizes } from '#storage/chunks/chunker.ts';

const KEY = new Uint8Array(32).fill(1);
const SMALL: ChunkSizes = { minBytes: 64, averageBytes: 256, maxBytes: 1024 };

/** Bytes without repetition, the same for the same seed. */
function noise(seed: number, length: number): Buffer {
  const parts: Buffer[] = [];
  for (let i = 0; i * 64 < length; i++) parts.push(createHash('sha512').update(`${seed}/${i}`).digest());
  return Buffer.concat(parts).subarray(0, length);
}

/** A stream's chunks are views that are used again: each is read before the next is asked for. */
function texts(chunks: Iterable<Uint8Array>): string[] {
  const all: string[] = [];
  for (const chunk of chunks) all.push(Buffer.from(chunk).toString('base64'));
  return all;
}
const joined = (parts: readonly string[]): string =>
  createHash('sha256')
    .update(Buffer.concat(parts.map((part) => Buffer.from(part, 'base64'))))
    .digest('hex');
const digest = (bytes: Uint8Array): string => createHash('sha256').update(bytes).digest('hex');

/** The chunks of bytes in memory, as the reference for `stream`. */
function* split(chunker: Chunker, bytes: Uint8Array): Generator<Uint8Array> {
  for (let start = 0; start < bytes.length;) {
    const end = chunker.cut(bytes, start, bytes.length);
    yield bytes.subarray(start, end);
    start = end;
  }
}

describe('chunker', () => {
  it('loses nothing and keeps to its sizes, whatever the data', async () => {
    const chunker = new Chunker(KEY, SMALL);
    const data = fc.oneof(
      fc.uint8Array({ maxLength: 5000, size: 'max' }),
      fc.tuple(fc.nat(255), fc.nat(5000)).map(([value, length]) => new Uint8Array(length).fill(value)),
      fc.tuple(fc.nat(), fc.nat(20_000)).map(([seed, length]) => noise(seed, length)),
    );
    await fc.assert(
      fc.property(data, (bytes) => {
        const chunks = [...split(chunker, bytes)];
        expect(Buffer.concat(chunks).equals(bytes)).toBe(true);
        chunks.forEach((chunk, i) => {
          expect(chunk.length).toBeLessThanOrEqual(SMALL.maxBytes);
          expect(chunk.length).toBeGreaterThan(i === chunks.length - 1 ? 0 : SMALL.minBytes);
        });
      }),
    );
  });

  it('cuts a stream as it cuts the same bytes in memory, however the reads fall', async () => {
    const chunker = new Chunker(KEY, SMALL);
    await fc.assert(
      fc.property(
        fc.nat(),
        fc.nat(30_000),
        fc.array(fc.integer({ min: 1, max: 5000 }), { minLength: 1 }),
        (seed, length, reads) => {
          const bytes = noise(seed, length);
          let at = 0;
          let turn = 0;
          const read = (into: Uint8Array): number => {
            const part = bytes.subarray(at, at + Math.min(into.length, reads[turn++ % reads.length] as number));
            into.set(part);
            at += part.length;
            return part.length;
          };
          expect(texts(chunker.stream(read))).toEqual(texts(split(chunker, bytes)));
        },
      ),
    );
  });

  it('an edit anywhere changes the chunks around it only', async () => {
    const chunker = new Chunker(KEY, SMALL);
    const length = 60_000;
    await fc.assert(
      fc.property(
        fc.nat(),
        fc.nat(length),
        fc.uint8Array({ maxLength: 300, size: 'max' }),
        fc.nat(300),
        (seed, at, inserted, removed) => {
          const before = noise(seed, length);
          const after = Buffer.concat([before.subarray(0, at), inserted, before.subarray(at + removed)]);
          const known = new Set(texts(split(chunker, before)));
          const fresh = texts(split(chunker, after)).filter((chunk) => !known.has(chunk));
          // Chunks before the edit are equal; after it, the borders meet again within a few chunks.
          expect(fresh.reduce((sum, chunk) => sum + chunk.length, 0)).toBeLessThan(
            inserted.length + 16 * SMALL.maxBytes,
          );
        },
      ),
      { numRuns: 300 },
    );
  });

  it('has the average length that it is asked for, and borders that only the key tells', () => {
    const bytes = noise(5, 4_000_000);
    const lengths = [...split(new Chunker(KEY, SMALL), bytes)].map((c) => c.length);
    const mean = bytes.length / lengths.length;
    expect(mean).toBeGreaterThan(SMALL.averageBytes * 0.8);
    expect(mean).toBeLessThan(SMALL.averageBytes * 1.4);
    const other = [...split(new Chunker(new Uint8Array(32).fill(2), SMALL), bytes)].map((c) => c.length);
    expect(other.slice(0, 20)).not.toEqual(lengths.slice(0, 20));
  });

  it('gives two streams at once buffers of their own', () => {
    const chunker = new Chunker(KEY, SMALL);
    const source = (bytes: Buffer): ((into: Uint8Array) => number) => {
      let at = 0;
      return (into) => {
        const part = bytes.subarray(at, at + into.length);
        into.set(part);
        at += part.length;
        return part.length;
      };
    };
    const [a, b] = [noise(1, 9000), noise(2, 9000)];
    const first = chunker.stream(source(a));
    const start = Buffer.from(first.next().value as Uint8Array).toString('base64');
    expect(joined(texts(chunker.stream(source(b))))).toBe(digest(b));
    expect(joined([start, ...texts(first)])).toBe(digest(a));
  });
});
