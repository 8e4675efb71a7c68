import { Readable } from 'node:stream';
import type { FastifyReply, FastifyRequest } from 'fastify';
import { TaskOrgError } from '../../model/errors.ts';

// Answers and bodies that are streams.

export const TAR_TYPE = 'application/x-tar';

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
