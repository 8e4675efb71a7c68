import type { BigIntStats } from 'node:fs';
import { splitFrames } from '#model/framing.ts';
import { MAX_DATA_BYTES, MAX_MESSAGE_BYTES, OP, struct } from '#adapters/host/fuse-messages.ts';
import type { Access } from '../model.ts';

// The messages of FUSE 7.31, little endian. The names in backticks are those of the kernel's `fuse.h`.

export { MAX_DATA_BYTES, MAX_MESSAGE_BYTES, OP, struct };
export { needsReply, parseRequest, type Request, ROOT_ID, reply } from '#adapters/host/fuse-messages.ts';

/** The opcodes of unlink and rmdir fit into one byte, so only that byte is compared. */
export const isDeletion = (message: Uint8Array): boolean => message[4] === OP.unlink || message[4] === OP.rmdir;

/** FUSE_ATOMIC_O_TRUNC, FUSE_BIG_WRITES and FUSE_MAX_PAGES. */
const INIT_FLAGS = (1 << 3) | (1 << 5) | (1 << 22);

/** Encodes a `fuse_init_out` for up to 16 background requests. The limit of a read is in pages, whose size depends on the machine. */
export const initReply = (pageBytes: number): Buffer =>
  struct(64, 7, 31, 0, INIT_FLAGS, 16 | (12 << 16), MAX_DATA_BYTES, 1, MAX_DATA_BYTES / pageBytes);

/** Encodes a `fuse_attr`. */
export function attributes(stats: BigIntStats, { uid, gid, mode }: Access): Buffer {
  const times = [stats.atimeNs, stats.mtimeNs, stats.ctimeNs];
  const [seconds, nanoseconds] = [times.map((ns) => ns / 10n ** 9n), times.map((ns) => Number(ns % 10n ** 9n))];
  const { ino, size, blocks, nlink } = stats;
  return struct(88, ino, size, blocks, ...seconds, ...nanoseconds, mode, Number(nlink), uid, gid, 0, MAX_DATA_BYTES);
}

/** Between processes and machines, each message is a frame. An empty frame says that its sender is ready. */
export async function* messagesOf(source: AsyncIterable<Uint8Array>): AsyncGenerator<Buffer> {
  for await (const { body } of splitFrames(source, { prefixBytes: 0, maxBodyBytes: MAX_MESSAGE_BYTES }))
    if (body.length > 0) yield Buffer.from(body.buffer, body.byteOffset, body.length);
}
