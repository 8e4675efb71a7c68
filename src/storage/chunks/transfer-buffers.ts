import type { ChunkId } from '../../model/backups.ts';
import type { StoredBytes } from '../../ports/chunk-store.ts';
import type { ChunkFiles } from '../../ports/chunks.ts';
import { Moved } from '../../adapters/worker/serve.ts';

// Stored chunks between the agent's thread and those that keep them: their buffers change hands, nothing is copied.

/** What a chunk's buffer holds beside it when it comes in a frame: its id. */
const FRAME_BYTES = 256;

/** The same chunks, and the buffers to move with them. */
export function toTransferable(chunks: readonly StoredBytes[]): {
  readonly own: readonly StoredBytes[];
  readonly buffers: readonly ArrayBuffer[];
} {
  const moved = new Set<ArrayBufferLike>();
  const own = chunks.map(({ id, stored }) => {
    const isAlone = stored.buffer.byteLength - stored.length <= FRAME_BYTES && !moved.has(stored.buffer);
    // What is a part of something larger is copied: it would be sent whole.
    const bytes = isAlone ? stored : new Uint8Array(stored);
    moved.add(bytes.buffer);
    return { id, stored: bytes };
  });
  return { own, buffers: [...moved] as ArrayBuffer[] };
}

/** Stored forms in the order of `ids`, undefined what is not here, up to about `maxBytes` together. */
export function storedForms(
  files: Pick<ChunkFiles, 'raw'>,
  ids: readonly ChunkId[],
  maxBytes: number,
): Moved<(Uint8Array<ArrayBuffer> | undefined)[]> {
  const found: (Uint8Array<ArrayBuffer> | undefined)[] = [];
  for (let bytes = 0, i = 0; i < ids.length && bytes < maxBytes; i++) {
    const stored = files.raw(ids[i] as ChunkId);
    found.push(stored);
    bytes += stored?.length ?? 0;
  }
  return new Moved(
    found,
    found.filter((stored) => stored !== undefined),
  );
}
