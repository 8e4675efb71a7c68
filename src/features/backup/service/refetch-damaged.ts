import type { ChunkId } from '../../../model/backups.ts';
import { toTaskOrgError } from '../../../model/errors.ts';
import { LIMITS } from '../../../model/limits.ts';
import { slices } from './chunk-exchange.ts';
import type { BackupContext } from './context.ts';

/** The index of a snapshot has fewer levels than that, and each may have to be fetched before the next can be looked at. */
const TRIES = 6;
const READ_BYTES = 4 * 1024 * 1024;

/**
 * Work that fetches what is missing of a snapshot, and then reads it here. A chunk that rotted on this disk is found when it is read, and set
 * aside; then all others are looked at as well, and the work is done again: it fetches good ones from other machines.
 */
export async function withRefetch<T>(
  room: Pick<BackupContext, 'store' | 'trees' | 'log'>,
  root: ChunkId | undefined,
  signal: AbortSignal,
  work: () => Promise<T>,
  tell: (words: string) => void = () => {},
): Promise<T> {
  for (let tries = 1; ; tries++)
    try {
      return await work();
    } catch (error) {
      const { code, retryable, message } = toTaskOrgError(error);
      if (root === undefined || code !== 'internal' || !retryable || tries === TRIES || signal.aborted) throw error;
      room.log.warn({ root, error: message }, 'a backup cannot be read here: what is damaged is fetched again');
      // With much data that takes minutes.
      tell('checking its data, of which a part is damaged here');
      await setDamagedAside(room, root, signal).catch(() => {}); // of an index that is damaged itself no more can be told yet
    }
}

async function setDamagedAside(
  { store, trees }: Pick<BackupContext, 'store' | 'trees'>,
  root: ChunkId,
  signal: AbortSignal,
): Promise<void> {
  for await (const level of trees.chunksOf(root, signal))
    for (const ids of slices(level, LIMITS.chunkIdsPerCall))
      for (let at = 0; at < ids.length; ) {
        const read = await store.raw(ids.slice(at), READ_BYTES, signal);
        if (read.length === 0) return;
        at += read.length;
      }
}
