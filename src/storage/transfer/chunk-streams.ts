import { decodeChunk, writeChunk } from '#driver/chunk-frames.ts';
import type { ChunkId } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import { type Frame, splitFrames } from '#model/framing.ts';
import { LIMITS } from '#model/limits.ts';
import type { ChunkStore, StoredBytes } from '#ports/chunk-store.ts';
import type { ByteStream } from '#ports/transport.ts';

// Moves chunks between the store and a stream, one chunk per frame.

/** A peer keeps the chunks that it reports or accepts for this long, so that the record that names them can be committed. */
export const PIN_MS = 10 * 60_000;
/** Requests are small so that a fetch is spread over all holders. */
export const IDS_PER_GET = 64;
/** Received chunks are passed to the store in batches of this size. */
const BATCH_BYTES = 8 * 1024 * 1024;
/** Bytes read from the store in one call. */
const READ_BYTES = 4 * 1024 * 1024;

export type RawChunks = Pick<ChunkStore, 'raw'>;

/** Yields the stored forms in order. `stored` is undefined for a chunk that is missing, or damaged and now set aside. */
export async function* readStored(
  store: RawChunks,
  ids: readonly ChunkId[],
  signal: AbortSignal,
  perRead = IDS_PER_GET,
) {
  for (let at = 0; at < ids.length;) {
    const some = ids.slice(at, at + perRead);
    const read = await store.raw(some, READ_BYTES, signal);
    if (read.length === 0) throw new TaskOrgError('internal', 'the chunk store answered with nothing');
    for (const [i, stored] of read.entries()) yield { id: some[i] as ChunkId, stored };
    at += read.length;
  }
}

/** Sends those of the chunks that the store has. */
export async function writeStored(store: RawChunks, ids: readonly ChunkId[], to: ByteStream, signal: AbortSignal) {
  for await (const { id, stored } of readStored(store, ids, signal))
    if (stored !== undefined) await writeChunk(to, { id, stored });
}

export const framesIn = ({ source }: Pick<ByteStream, 'source'>): AsyncIterable<Frame> =>
  splitFrames(source, { prefixBytes: 0, maxBodyBytes: LIMITS.rpcFrameBytes });

/** Stores one chunk per frame (`writeChunk`) durably. Returns their bytes. */
export async function takeChunks(
  store: Pick<ChunkStore, 'accept' | 'flush'>,
  frames: AsyncIterable<Frame>,
  signal: AbortSignal,
): Promise<number> {
  const bytes = await storeChunks(store, frames, () => {}, signal);
  await store.flush(signal);
  return bytes;
}

/** Like `takeChunks`, but the chunks are durable only after the next flush. */
export async function storeChunks(
  store: Pick<ChunkStore, 'accept'>,
  frames: AsyncIterable<Frame>,
  onStored: (id: ChunkId) => void,
  signal: AbortSignal,
): Promise<number> {
  let batch: StoredBytes[] = [];
  let size = 0;
  let bytes = 0;
  const storeBatch = async (): Promise<void> => {
    if (batch.length === 0) return;
    await store.accept(batch, PIN_MS, signal, true);
    for (const { id } of batch) onStored(id);
    batch = [];
    size = 0;
  };
  for await (const { body } of frames) {
    const chunk = decodeChunk(body);
    batch.push(chunk);
    size += chunk.stored.length;
    bytes += chunk.stored.length;
    if (size >= BATCH_BYTES) await storeBatch();
  }
  await storeBatch();
  return bytes;
}
