import { base32 } from 'multiformats/bases/base32';
import type { ChunkId } from './backups.ts';
import { type FieldIssue, TaskOrgError } from './errors.ts';

// A ChunkId is text (`bafkrei...`, 59 characters) wherever people and records meet it. Inside indexes it is its 32-byte digest.

/** CIDv1, raw bytes, sha2-256, 32 bytes: what stands before every digest. */
const PREFIX = [0x01, 0x55, 0x12, 0x20] as const;
export const DIGEST_BYTES = 32;

export function chunkIdOf(digest: Uint8Array): ChunkId {
  const bytes = new Uint8Array(PREFIX.length + DIGEST_BYTES);
  bytes.set(PREFIX);
  bytes.set(digest, PREFIX.length);
  // The encoder appends one character at a time, and V8 keeps such a string as a tree of 1.5 KB. Joining makes it flat.
  return base32.encode(bytes).split('').join('') as ChunkId;
}

/** The sha2-256 that an id names. Throws invalid_input for a text that is no chunk's id. */
export function chunkDigest(id: string): Uint8Array {
  let bytes: Uint8Array | undefined;
  try {
    bytes = base32.decode(id as ChunkId & `b${string}`);
  } catch {
    // Reported below, with the other ways to be wrong.
  }
  if (bytes?.length !== PREFIX.length + DIGEST_BYTES || PREFIX.some((b, i) => bytes[i] !== b))
    throw new TaskOrgError('invalid_input', `"${id.slice(0, 80)}" is no chunk id`, {
      hint: 'a chunk id begins with bafkrei and has 59 characters',
    });
  return bytes.subarray(PREFIX.length);
}

/** For the `details` of an error that says that a chunk is damaged or missing on this machine. */
export const unreadableDetails = (id: ChunkId): readonly FieldIssue[] => [{ path: 'chunk', message: id }];

/** The chunk that such an error is about: fetching it from another machine cures the error. */
export const unreadableChunk = (error: unknown): string | undefined =>
  error instanceof TaskOrgError ? error.details.find(({ path }) => path === 'chunk')?.message : undefined;
