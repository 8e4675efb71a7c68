import { readdir, rm } from 'node:fs/promises';
import { join } from 'node:path';
import { backupOf, type ChunkId, type DataPart } from '../../model/backups.ts';
import { unreadableChunk } from '../../model/chunk-id.ts';
import { TaskOrgError, toTaskOrgError } from '../../model/errors.ts';
import { LIMITS } from '../../model/limits.ts';
import type { ChunkStore } from '../../ports/chunk-store.ts';
import type { DataTrees } from '../../ports/data-trees.ts';
import { slices } from '../transfer/chunk-exchange.ts';
import type { BackupContext } from '../../features/backup/service/context.ts';
import { fetchSnapshot } from './scratch.ts';

// A chunk that rotted on this disk is found when it is read, and set aside. The reader fetches it from another machine and continues.

const TRIES = 6;
const READ_BYTES = 4 * 1024 * 1024;

type Deps = Pick<BackupContext, 'peer' | 'exchange' | 'store' | 'trees' | 'log'>;

/**
 * Repeats work that fetches a snapshot itself and then reads it: the start of a replica, which must also redo its stamps. All chunks
 * are verified before the next attempt.
 */
export async function withRefetch<T>(
  ctx: Pick<BackupContext, 'store' | 'trees' | 'log'>,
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
      const mayHelp = (code === 'internal' && retryable) || unreadableChunk(error) !== undefined;
      if (root === undefined || !mayHelp || tries === TRIES || signal.aborted) throw error;
      ctx.log.warn({ root, error: message }, 'a backup cannot be read here: what is damaged is fetched again');
      // With much data that takes minutes.
      tell('checking its data, of which a part is damaged here');
      await verifySnapshot(ctx, root, signal);
    }
}

/**
 * `deps.trees` for everybody else: a read that meets a damaged or missing chunk fetches it and continues, or throws not_found when no
 * machine has it. `chunksOf` and `parts` do not fetch, because their callers ask what is here.
 */
export function refetchingTrees(deps: Deps): DataTrees {
  const { trees } = deps;

  async function retrying<T>(root: ChunkId, signal: AbortSignal, work: () => Promise<T>): Promise<T> {
    for (let tries = 1; ; tries++)
      try {
        return await work();
      } catch (error) {
        await refetch(deps, [root], error, tries, signal);
      }
  }

  /** A snapshot yields the same items each time, so those that were delivered are skipped. */
  async function* resuming<T>(roots: readonly ChunkId[], signal: AbortSignal, open: () => AsyncIterable<T>) {
    for (let tries = 1, delivered = 0; ; tries++)
      try {
        let seen = 0;
        for await (const item of open()) {
          if (++seen <= delivered) continue;
          delivered++;
          yield item;
        }
        return;
      } catch (error) {
        await refetch(deps, roots, error, tries, signal);
      }
  }

  const refetching: Partial<DataTrees> = {
    list: (root, signal) => resuming([root], signal, () => trees.list(root, signal)),
    read: (root, path, signal) => resuming([root], signal, () => trees.read(root, path, signal)),
    walk: (root, path, signal) => resuming([root], signal, () => trees.walk(root, path, signal)),
    changes: (older, newer, signal) => resuming([older, newer], signal, () => trees.changes(older, newer, signal)),
    difference: (root, parts, signal) => retrying(root, signal, () => trees.difference(root, parts, signal)),
    compareLive: (request, signal) => retrying(request.root, signal, () => trees.compareLive(request, signal)),
    // The files may be the last copy of what lost chunks held, so they stay in use: partly checked, or not at all without the index.
    repair: (root, parts, options, signal) =>
      retrying(root, signal, () => trees.repair(root, parts, options, signal))
        .catch(ifLost(() => trees.repair(root, parts, { ...options, skipLostChunks: true }, signal)))
        .catch(ifLost(async () => ({ repaired: [], mismatch: '', uncheckedFiles: parts.length, bytes: 0 }))),
    restore: async (root, parts, signal, options) => {
      // The restore of a replica's data is repeated by `withRefetch`.
      if (options !== undefined) return await trees.restore(root, parts, signal, options);
      const empty: DataPart[] = [];
      for (const part of parts) if ((await namesIn(part)).length === 0) empty.push(part);
      return await retrying(root, signal, () =>
        trees.restore(root, parts, signal).catch(async (error: unknown) => {
          if (unreadableChunk(error) !== undefined) await clear(empty);
          throw error;
        }),
      );
    },
  };
  return new Proxy(trees, {
    get: (target, method: keyof DataTrees) => refetching[method] ?? target[method]?.bind(target),
  });
}

const ifLost =
  <T>(instead: () => Promise<T>) =>
  (error: unknown): Promise<T> =>
    toTaskOrgError(error).code === 'not_found' ? instead() : Promise.reject(error);

const namesIn = ({ path }: DataPart): Promise<string[]> =>
  readdir(path).catch((error: NodeJS.ErrnoException) => (error.code === 'ENOENT' ? [] : Promise.reject(error)));

async function clear(parts: readonly DataPart[]): Promise<void> {
  for (const part of parts)
    for (const name of await namesIn(part)) await rm(join(part.path, name), { recursive: true, force: true });
}

/** Throws `error` again unless it is about a chunk. */
async function refetch(
  deps: Deps,
  roots: readonly ChunkId[],
  error: unknown,
  tries: number,
  signal: AbortSignal,
): Promise<void> {
  const chunk = unreadableChunk(error);
  if (chunk === undefined || tries === TRIES || signal.aborted) throw error;
  deps.log.warn({ roots, chunk }, 'a chunk is damaged or missing here; it is fetched from another machine');
  for (const root of roots) {
    // A second fault suggests more.
    if (tries > 1) await verifySnapshot(deps, root, signal);
    const holders = [...deps.peer.state().dataSets.values()].flatMap((set) => backupOf(set, root)?.holders ?? []);
    await fetchSnapshot(deps, { root, holders }, signal).catch((cause: unknown) => {
      const { code, message, hint, retryable } = toTaskOrgError(cause);
      const what = `backup ${root.slice(-12)} is damaged on this machine and cannot be repaired: ${message}`;
      throw new TaskOrgError(code, what, { cause, retryable, ...(hint === undefined ? {} : { hint }) });
    });
  }
}

async function verifySnapshot(
  { store, trees }: Pick<BackupContext, 'store' | 'trees'>,
  root: ChunkId,
  signal: AbortSignal,
): Promise<void> {
  try {
    for await (const level of trees.chunksOf(root, signal)) await setDamagedAside(store, level, signal);
  } catch {
    // The index is damaged itself: what is below it is found after the next fetch.
  }
}

/** Reads the chunks, so that the damaged ones count as missing and the next fetch brings them. */
export async function setDamagedAside(
  store: Pick<ChunkStore, 'raw'>,
  chunks: readonly ChunkId[],
  signal: AbortSignal,
): Promise<void> {
  for (const ids of slices(chunks, LIMITS.chunkIdsPerCall))
    for (let at = 0; at < ids.length; ) {
      const read = await store.raw(ids.slice(at), READ_BYTES, signal);
      if (read.length === 0) return;
      at += read.length;
    }
}
