import { once } from 'node:events';
import { Duplex, PassThrough } from 'node:stream';
import * as fc from 'fast-check';
import { expect, onTestFinished, test, vi } from 'vitest';
import { FrameStream } from '#features/data/replication/server/frame-stream.ts';
import { frame } from '#model/framing.ts';

const sizes = fc.oneof(fc.nat(40), fc.nat(400_000));

test('frames arrive whole and in order however they are split, and stay valid while the reader pauses', async () => {
  const frames = fc.array(fc.tuple(sizes, fc.boolean(), fc.boolean()), { minLength: 1, maxLength: 12 });
  await fc.assert(
    fc.property(frames, fc.integer({ min: 700, max: 70_000 }), async (script, pieceBytes) => {
      const bodies = script.map(([size], i) => Buffer.alloc(size, `frame ${i}`));
      const [out, into] = [new PassThrough(), new PassThrough()];
      const sender = new FrameStream(Object.assign(new PassThrough(), { write: out.write.bind(out) }), () => true);
      out.on('data', (chunk) => {
        for (let at = 0; at < chunk.length; at += pieceBytes)
          into.write(Buffer.from(chunk.subarray(at, at + pieceBytes)));
      });
      const received: boolean[] = [];
      const done = Promise.withResolvers<void>();
      const take = (body: Buffer) =>
        received.push(body.equals(bodies[received.length] as Buffer)) === bodies.length && done.resolve();
      const reader: FrameStream = new FrameStream(into, (body) => {
        const pauses = script[received.length]?.[1];
        if (!pauses) take(body);
        else
          setImmediate(() => {
            take(body);
            reader.resume();
          });
        return !pauses;
      });
      for (const [i, body] of bodies.entries()) sender.send(Buffer.from(frame(body)), script[i]?.[2]);
      await done.promise;
      expect(received).not.toContain(false);
    }),
    { seed: 1, numRuns: 60 },
  );
});

test('the writes of a group commit and their flush reach the socket together', () => {
  const writes: Buffer[] = [];
  const socket = new Duplex({ read: () => {}, write: (chunk) => void writes.push(Buffer.from(chunk)) });
  const sender = new FrameStream(socket, () => true);
  const [write, flush] = [Buffer.alloc(200_000, 'write'), Buffer.from('flush')];
  const both = Buffer.concat([write, flush]);
  sender.send(write, true);
  sender.send(flush);
  expect(writes.map((bytes) => bytes.equals(both))).toEqual([true]);
});

test('a frame over the limit ends the connection before it is buffered', async () => {
  const socket = new PassThrough();
  new FrameStream(socket, () => true);
  socket.write(Buffer.from([0xff, 0, 0, 0]));
  expect(String(await once(socket, 'error'))).toContain('exceeds its limit');
});

test('a buffer that has grown is given up, and keeps a paused frame and a partial one intact', () => {
  vi.useFakeTimers();
  onTestFinished(() => void vi.useRealTimers());
  const socket = new PassThrough();
  const received: Buffer[] = [];
  const reader = new FrameStream(socket, (body) => received.push(body) > 1);
  const large = Buffer.alloc(500_000, 'large');
  const small = frame(Buffer.from('small'));
  socket.emit('data', Buffer.concat([frame(large), small.subarray(0, 6)]));
  vi.runAllTimers();
  expect(received[0]?.equals(large)).toBe(true);
  reader.resume();
  socket.emit('data', small.subarray(6));
  expect(String(received[1])).toBe('small');
  expect(received[1]?.buffer.byteLength).toBeLessThan(100_000);
});

test('a resync reaches the socket in slices, and the socket needs a drain until all is sent', async () => {
  const writes: Buffer[] = [];
  const socket = new Duplex({
    read: () => {},
    writev: (chunks, done) => {
      writes.push(Buffer.concat(chunks.map(({ chunk }) => chunk)));
      setImmediate(done);
    },
  });
  const sender = new FrameStream(socket, () => true);
  const frames = Array.from({ length: 8 }, (_, i) => Buffer.alloc(1024 ** 2, `piece ${i}`));
  const all = Buffer.concat(frames);
  for (const one of frames) sender.send(one);
  await new Promise<void>((resolve) => socket.on('drain', () => socket.writableNeedDrain || resolve()));
  expect(Buffer.concat(writes).equals(all)).toBe(true);
  expect(Math.max(...writes.map(({ length }) => length))).toBe(256 * 1024);
  expect(frames.map(({ length }) => length)).toEqual(frames.map(() => 0));
});
