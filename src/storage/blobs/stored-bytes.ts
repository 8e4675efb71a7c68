import type { ChunkId } from '#model/backups.ts';
import { LIMITS } from '#model/limits.ts';
import type { ChunkStore } from '#ports/chunk-store.ts';

/** The chunks that are read for one estimate. */
const SAMPLE = 16;

/** The size of these chunks in the store, estimated from an evenly spaced sample. A missing chunk has none. */
export async function storedBytes(
  store: Pick<ChunkStore, 'raw'>,
  ids: readonly ChunkId[],
  signal: AbortSignal,
): Promise<number> {
  const stride = Math.ceil(ids.length / SAMPLE);
  const sample = ids.filter((_, i) => i % stride === 0);
  if (sample.length === 0) return 0;
  const forms = await store.raw(sample, SAMPLE * LIMITS.chunkBytes, signal);
  return Math.round((forms.reduce((sum, form) => sum + (form?.length ?? 0), 0) * ids.length) / forms.length);
}
