import { pipe } from 'it-pipe';
import { decodeFrames, frame } from '../../adapters/libp2p/length-prefix.ts';
import { TaskOrgError } from '../../model/errors.ts';
import { CHAIN_LIMITS } from './model.ts';

// Streams of packets, between peers and to clients. A frame is a length prefix, then one line of JSON, then the body.

export const PACKETS_TYPE = 'application/vnd.task-org.packets';
const MAX_HEADER_BYTES = 64 * 1024;
const NEWLINE = 10;

export const encodeFrame = (header: object, body: Uint8Array): Uint8Array =>
  frame(Buffer.concat([Buffer.from(`${JSON.stringify(header)}\n`), body]));

export interface Frame {
  readonly header: unknown;
  readonly body: Uint8Array;
}

function splitFrame(bytes: Uint8Array): Frame {
  const buffer = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);
  const end = buffer.subarray(0, MAX_HEADER_BYTES).indexOf(NEWLINE);
  try {
    return { header: JSON.parse(buffer.toString('utf8', 0, end)), body: buffer.subarray(end + 1) };
  } catch (cause) {
    throw new TaskOrgError('invalid_input', 'expected a line of JSON at the start of each frame', { cause });
  }
}

/** Throws for a malformed, oversized or truncated frame. */
export const readFrames = (source: AsyncIterable<Uint8Array>): AsyncIterable<Frame> =>
  pipe(source, decodeFrames(CHAIN_LIMITS.packetBytes + MAX_HEADER_BYTES), async function* (frames) {
    for await (const bytes of frames) yield splitFrame(bytes);
  });
