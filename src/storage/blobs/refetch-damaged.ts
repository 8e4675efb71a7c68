import { readdir, rm } from 'node:fs/promises';
import { join } from 'node:path';
import { retry } from '#driver/retry.ts';
import type { ChunkId, DataPart } from '#model/backups.ts';
import { unreadableChunk } from '#model/chunk-id.ts';
import { hasCode, TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { LIMITS } from '#model/limits.ts';
import type { OnProgress } from '#model/progress.ts';
import type { ChunkStore } from '#ports/chunk-store.ts';
import type { DataTrees } from '#ports/data-trees.ts';
import type { Log } from '#ports/log.ts';
import { readStored } from '../transfer/chunk-streams.ts';

// Reading a chunk that is damaged on this disk sets it aside. The reader then fetches it from another machine and continues.

const TRIES = 6;

interface Deps {
  readonly store: Pick<ChunkStore, 'raw'>;
  readonly trees: DataTrees;
  /** Fetches the missing chunks of a snapshot from its holders. */
  readonly fetch: (root: ChunkId, signal: AbortSignal) => Promise<unknown>;
  readonly fetchIndex: Deps['fetch'];
  readonly log: Log;
}

/** A chunk that is not on this machine is unreadable too, but no evidence of damage. */
const isDamage = (error: unknown): boolean => unreadableChunk(error) !== undefined && !hasCode(error, 'not_found');

export async function withRefetch<T>(
  deps: Deps,
  root: ChunkId | undefined,
  signal: AbortSignal,
  work: () => Promise<T>,
  onProgress: OnProgress = () => {},
): Promise<T> {
  if (root === undefined) return await work();
  return await retry(work, {
    attempts: TRIES,
    retryIf: (error) => {
      const { code, retryable } = toTaskOrgError(error);
      return !signal.aborted && ((code === 'internal' && retryable) || unreadableChunk(error) !== undefined);
    },
    beforeRetry: (error) => {
      const { message } = toTaskOrgError(error);
      deps.log.warn({ root, error: message }, 'a backup cannot be read here; its chunks are checked');
      // Verifying a large snapshot takes minutes.
      onProgress(`checking its data, of which a part ${isDamage(error) ? 'is damaged' : 'could not be read'} here`);
      return verifySnapshot(deps, root, signal);
    },
  });
}

/**
 * Wraps `deps.trees` so that a read fetches a damaged or missing chunk and continues, or throws not_found if no machine has it.
 * `parts`, the lists of chunks and `measureUpdate` do not fetch, because their callers want to know what is stored locally.
 */
export function refetchingTrees(deps: Deps): DataTrees {
  const { trees } = deps;
  const indexOnly = { ...deps, fetch: deps.fetchIndex };

  const retrying = <T>(root: ChunkId, signal: AbortSignal, work: () => Promise<T>, via = deps): Promise<T> =>
    retry(work, { beforeRetry: (error, tries) => refetch(via, [root], error, tries, signal) });

  /** A snapshot yields the same items each time, so those that were delivered are skipped. */
  async function* resuming<T>(
    roots: readonly ChunkId[],
    signal: AbortSignal,
    open: () => AsyncIterable<T>,
    via = deps,
  ) {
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
        await refetch(via, roots, error, tries, signal);
      }
  }

  const refetching: Partial<DataTrees> = {
    list: (root, signal) => resuming([root], signal, () => trees.list(root, signal), indexOnly),
    read: (root, path, signal) => resuming([root], signal, () => trees.read(root, path, signal)),
    walk: (root, path, signal) => resuming([root], signal, () => trees.walk(root, path, signal)),
    changes: (older, newer, signal) => resuming([older, newer], signal, () => trees.changes(older, newer, signal)),
    measureLoss: (request, signal) => {
      const roots = [request.from, request.reference ?? [], request.root].flat();
      return retry(() => trees.measureLoss(request, signal), {
        beforeRetry: (error, tries) => refetch(indexOnly, roots, error, tries, signal),
      });
    },
    hasFilesOf: (request, signal) =>
      retry(() => trees.hasFilesOf(request, signal), {
        beforeRetry: (error, tries) =>
          refetch(indexOnly, [request.from, ...request.between, request.root], error, tries, signal),
      }),
    difference: (root, parts, signal) => retrying(root, signal, () => trees.difference(root, parts, signal)),
    readAll: (root, signal) => retrying(root, signal, () => trees.readAll(root, signal)),
    compareLive: (request, signal) =>
      retrying(request.root, signal, () => trees.compareLive(request, signal), request.fetch ? indexOnly : deps),
    // If chunks are lost, the files may be the last copy of their content and stay in use. Without the index none can be checked.
    repair: (root, parts, options, signal) =>
      retrying(root, signal, () => trees.repair(root, parts, options, signal))
        .catch(ifLost(() => trees.repair(root, parts, { ...options, skipLostChunks: true }, signal)))
        .catch(ifLost(async () => ({ repaired: [], mismatch: '', uncheckedFiles: parts.length, bytes: 0, readMs: 0 }))),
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

/** Rethrows `error` unless it is about an unreadable chunk. */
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
    // A second damaged chunk suggests that there are more.
    if (tries > 1) await verifySnapshot(deps, root, signal);
    await deps.fetch(root, signal).catch((cause: unknown) => {
      const { code, message, hint, retryable } = toTaskOrgError(cause);
      const state = isDamage(error) ? 'damaged' : 'incomplete';
      const what = `backup ${root.slice(-12)} is ${state} on this machine and cannot be repaired: ${message}`;
      throw new TaskOrgError(code, what, { cause, retryable, ...(hint === undefined ? {} : { hint }) });
    });
  }
}

async function verifySnapshot({ store, trees }: Deps, root: ChunkId, signal: AbortSignal): Promise<void> {
  try {
    for await (const level of trees.chunksOf(root, signal)) await setDamagedAside(store, level, signal);
  } catch {
    // An index chunk is damaged. The chunks below it are verified after the next fetch.
  }
}

/** Reads the chunks, so that the damaged ones count as missing and the next fetch replaces them. */
export async function setDamagedAside(
  store: Pick<ChunkStore, 'raw'>,
  chunks: readonly ChunkId[],
  signal: AbortSignal,
): Promise<void> {
  for await (const _ of readStored(store, chunks, signal, LIMITS.chunkIdsPerCall));
}
