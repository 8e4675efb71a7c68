import { isMarkedAsUntransferable } from 'node:worker_threads';

/** Node marks its pool, which is slightly larger than `Buffer.poolSize`. */
const isOwn = (buffer: ArrayBufferLike): buffer is ArrayBuffer =>
  buffer instanceof ArrayBuffer && !isMarkedAsUntransferable(buffer);

/**
 * Releases a buffer at once. The next allocation of that size reuses the memory while it is still in the CPU cache, and the
 * garbage collector, which scans the thread's whole heap for every 64 MiB of buffers, runs less often (1 MB decompressed 2,000
 * times: 0.25 s instead of 0.9 s). Pooled and shared buffers are left alone, because others use their memory.
 */
export function free(bytes: Uint8Array): void {
  const { buffer } = bytes;
  if (isOwn(buffer) && buffer.byteLength > Buffer.poolSize) buffer.transfer(0);
}

/** Like `free`, but also releases a small buffer that has its memory to itself, as one from `readFile` does. */
export function freeAnySize(bytes: Uint8Array): void {
  const { buffer, length } = bytes;
  if (isOwn(buffer) && length > 0 && length === buffer.byteLength) buffer.transfer(0);
  else free(bytes);
}
