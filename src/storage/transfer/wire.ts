import type { ConnectionOptions, TlsOptions } from 'node:tls';
import { type ChunkId, chunkId } from '../../model/backups.ts';
import { TaskOrgError } from '../../model/errors.ts';
import { frame } from '../../model/framing.ts';
import { LIMITS } from '../../model/limits.ts';

// A request is a frame with the ids of chunks, by line. The answer has a frame for each that is there (`driver/chunk-frames.ts`), then
// an empty one.

/** With a pre-shared key there are no certificates. Of the ciphers of TLS 1.3 it is the one that processors do fastest. */
export const TLS = {
  minVersion: 'TLSv1.3',
  ciphers: 'TLS_AES_128_GCM_SHA256',
} as const satisfies ConnectionOptions & TlsOptions;

/**
 * A connection on which nothing comes for so long, though something should, is given up; so long it is also kept for the next request.
 * Longer than a slow disk takes to flush what has come, during which nothing is read.
 */
export const IDLE_MS = 30_000;

export const writeIds = (ids: readonly ChunkId[]): Uint8Array => frame(Buffer.from(ids.join('\n'), 'latin1'));

/** Throws invalid_input. */
export function readIds(body: Uint8Array): readonly ChunkId[] {
  const lines = Buffer.from(body.buffer, body.byteOffset, body.length).toString('latin1').split('\n');
  if (lines.length > LIMITS.chunkIdsPerCall || !lines.every((line) => /^[a-z0-9]{1,128}$/.test(line)))
    throw new TaskOrgError('invalid_input', 'a list of chunk ids');
  return lines.map(chunkId);
}
