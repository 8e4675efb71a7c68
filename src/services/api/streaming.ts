import { Readable } from 'node:stream';
import { finished } from 'node:stream/promises';
import { setTimeout as delay } from 'node:timers/promises';
import type { FastifyReply, FastifyRequest } from 'fastify';
import { TaskOrgError } from '#model/errors.ts';
import { encodeError } from '../remote/stream-frames.ts';

// Answers and bodies that are streams.

export const TAR_TYPE = 'application/x-tar';
export const NDJSON_TYPE = 'application/x-ndjson';
/** The frames of services/remote/stream-frames.ts. */
export const FRAMES_TYPE = 'application/x-task-org-frames';
/** A user's file must never run as a page of this origin. */
export const AS_DOWNLOAD = {
  'content-type': 'application/octet-stream',
  'content-disposition': 'attachment',
  'content-security-policy': "sandbox; default-src 'none'",
};
/** How long a response stays open after its last frame, for a client that has not ended its input. */
const INPUT_WAIT_MS = 5000;

export const jsonLine = (value: unknown): string => `${JSON.stringify(value)}\n`;

/** Takes the response over from Fastify, and returns what writes a JSON line to it. The caller ends `reply.raw`. */
export function openLines<Line>(reply: FastifyReply): (line: Line) => void {
  reply.hijack().raw.writeHead(200, { 'content-type': NDJSON_TYPE });
  return (line) => void reply.raw.write(jsonLine(line));
}

/** Aborted when nobody waits for the answer any more. */
export function whileWaited(reply: FastifyReply): AbortSignal {
  const gone = new AbortController();
  reply.raw.on('close', () => gone.abort());
  return gone.signal;
}

/** The first item is awaited, so that what fails at once is an ordinary error. */
export async function streamOf<T>(
  items: AsyncIterable<T>,
  bytesOf: (item: T) => string | Uint8Array,
): Promise<Readable> {
  const iterator = items[Symbol.asyncIterator]();
  const first = await iterator.next();
  async function* all() {
    for await (const item of continued(first, iterator)) yield bytesOf(item);
  }
  return Readable.from(all(), { objectMode: false });
}

/** All items of an iterator whose first has been taken. A reader that leaves early closes the iterator. */
export async function* continued<T>(first: IteratorResult<T>, iterator: AsyncIterator<T>): AsyncGenerator<T> {
  try {
    for (let item = first; item.done !== true; item = await iterator.next()) yield item.value;
  } finally {
    await iterator.return?.();
  }
}

/** Works with a body as it comes. `type`: what it has to be; its parser hands it over unread. */
export async function withBody<T>(
  request: FastifyRequest,
  type: string,
  work: (source: AsyncIterable<Uint8Array>) => Promise<T>,
): Promise<T> {
  if (request.headers['content-type'] !== type) throw new TaskOrgError('invalid_input', `expected a body of ${type}`);
  const body = request.body as Readable;
  try {
    return await work(body.iterator({ destroyOnReturn: false }) as AsyncIterable<Uint8Array>);
  } catch (error) {
    // Whoever still sends would find the connection closed, and never read why.
    await readAway(body);
    throw error;
  }
}

/** Unlike `resume()`, it goes on where another reader has been given up and still waits for its next piece. */
async function readAway(body: Readable): Promise<void> {
  try {
    for await (const _ of body);
  } catch {
    // The sender is gone.
  }
}

/** Sends the headers at once, so a failure becomes the last frame. A caller that has waited for something passes its own `gone`. */
export async function sendFrames(
  reply: FastifyReply,
  frames: (gone: AbortSignal) => AsyncIterable<Uint8Array>,
  gone = whileWaited(reply),
) {
  reply.hijack().raw.writeHead(200, { 'content-type': FRAMES_TYPE }).flushHeaders();
  try {
    for await (const bytes of frames(gone)) if (!reply.raw.write(bytes)) await drained(reply.raw, gone);
  } catch (error) {
    if (!gone.aborted) reply.raw.write(encodeError(error));
  }
  // Ending the response closes the connection. A client that is still sending would fail with EPIPE before it reads the last frame.
  const input = reply.request.raw;
  if (!input.complete)
    await Promise.race([finished(input), delay(INPUT_WAIT_MS, undefined, { signal: gone })]).catch(() => {});
  reply.raw.end();
  return reply;
}

function drained(raw: NodeJS.WritableStream, signal: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    const done = (): void => {
      raw.off('drain', done);
      signal.removeEventListener('abort', done);
      resolve();
    };
    raw.on('drain', done);
    signal.addEventListener('abort', done, { once: true });
  });
}
