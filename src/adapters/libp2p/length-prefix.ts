import { decode, encode } from 'it-length-prefixed';
import type { Uint8ArrayList } from 'uint8arraylist';
import { ChunkQueue } from './chunk-queue.ts';
import { checkFrameLength, chunksOf, FrameError, type StreamData } from './frame-reader.ts';

// it-length-prefixed with our prefix: a big-endian u32 instead of a varint.

const PREFIX_BYTES = 4;

function writeLength(length: number): Uint8Array<ArrayBuffer> {
  const prefix = Buffer.allocUnsafe(PREFIX_BYTES);
  prefix.writeUInt32BE(length);
  return prefix;
}
writeLength.bytes = PREFIX_BYTES;

/** One frame with its prefix. The reader enforces the size limit. */
export const frame = (payload: Uint8Array): Uint8Array =>
  encode.single(payload, { lengthEncoder: writeLength, maxDataLength: payload.length }).subarray();

/** An it-pipe transform from bytes to frames. Throws FrameError for an empty, oversized or truncated frame. */
export const decodeFrames = (maxBytes: number) =>
  async function* (source: AsyncIterable<StreamData>): AsyncGenerator<Uint8Array> {
    let bodyBytes: number | undefined;
    const lengthDecoder = (prefix: Uint8ArrayList): number => {
      bodyBytes = checkFrameLength(prefix.getUint32(0), maxBytes);
      return bodyBytes;
    };
    lengthDecoder.bytes = PREFIX_BYTES;
    // The decoder keeps a view per chunk, so a frame sent byte by byte would take a hundred times its size.
    async function* coalesced(): AsyncGenerator<Uint8Array> {
      const queue = new ChunkQueue();
      for await (const data of source) {
        for (const chunk of chunksOf(data)) if (chunk.length > 0) queue.push(chunk);
        while (queue.bytes >= (bodyBytes ?? PREFIX_BYTES)) yield queue.take(bodyBytes ?? PREFIX_BYTES);
      }
      if (queue.bytes > 0 || bodyBytes !== undefined)
        throw new FrameError('truncated', 'the stream ended within a frame');
    }
    for await (const body of decode(coalesced(), { lengthDecoder, maxDataLength: maxBytes })) {
      bodyBytes = undefined;
      yield body.subarray();
    }
  };
