import { StartSlots } from '../../adapters/docker/start-slots.ts';
import { holdersFor, storeCandidates } from '../../core/backup/holders.ts';
import { peerName } from '../../core/state/peer-name.ts';
import type { ChunkId } from '../../model/backups.ts';
import { TaskOrgError } from '../../model/errors.ts';
import type { NodeId } from '../../model/ids.ts';
import { LIMITS } from '../../model/limits.ts';
import type { StoredBytes } from '../../ports/chunk-store.ts';
import { PIN_MS, slices } from '../transfer/chunk-exchange.ts';
import { notStored } from './replicate.ts';
import type { BlobDeps, BlobService } from './types.ts';

/** A machine that takes longer for one batch is dropped, so that it does not hold up the others. */
const BATCH_TIMEOUT_MS = 60_000;
/** Each has a thread, and about 32 MiB of chunks in memory. */
const MAX_CONCURRENT = 2;

export function createPutRemotely(deps: BlobDeps): BlobService['putRemotely'] {
  const { peer, exchange, clock, log, streamCapture } = deps;
  if (streamCapture === undefined) return undefined;

  const slots = new StartSlots(MAX_CONCURRENT);
  /** A queue that advances is progress for those in it. */
  const queued = new Set<() => void>();

  const put: NonNullable<BlobService['putRemotely']> = async (
    parts,
    { key, copies, previous, minFreeBytes = 0 },
    signal,
    onProgress,
  ) => {
    const isAlive = (id: NodeId): boolean => peer.members().get(id)?.status === 'alive';
    const candidates = storeCandidates(peer.state(), peer.facts(), isAlive).filter(
      ({ freeBytes }) => freeBytes >= minFreeBytes,
    );
    const tried = new Set<NodeId>([peer.self]);
    let failure = new TaskOrgError('disk_full', 'neither this machine nor any other can store the backup', {
      retryable: true,
      hint: 'task-org node ls shows their condition',
    });

    /** Every chunk passes once, so a machine that fails midway cannot be replaced without starting again. */
    const sendTo = async (holders: Set<NodeId>) => {
      const sent: ChunkId[] = [];
      let pinnedAt = clock.mono();

      async function push(ids: readonly ChunkId[], batch: readonly StoredBytes[]): Promise<void> {
        const byId = new Map(batch.map(({ id, stored }) => [id, stored as Uint8Array<ArrayBuffer>]));
        const source = { raw: async (wanted: readonly ChunkId[]) => wanted.map((id) => byId.get(id)) };
        const bounded = AbortSignal.any([signal, AbortSignal.timeout(BATCH_TIMEOUT_MS)]);
        const pushTo = (to: NodeId): Promise<unknown> =>
          exchange.push(ids, to, bounded, source).catch((error: unknown) => {
            holders.delete(to);
            failure = notStored(peerName(peer.state(), to), error);
            if (!signal.aborted) log.warn({ key, to, error: String(error) }, 'a machine did not store its copy');
          });
        await Promise.all([...holders].map(pushTo));
        if (holders.size === 0) throw failure;
        onProgress?.();
        for (const listener of queued) listener();
      }

      async function send(batch: readonly StoredBytes[]): Promise<void> {
        const ids = [...new Set(batch.map(({ id }) => id))];
        await push(ids, batch);
        sent.push(...ids);
        if (clock.mono() - pinnedAt < PIN_MS / 3) return;
        // Asking for the chunks again renews their pins, and fails if one is gone.
        pinnedAt = clock.mono();
        for (const some of slices(sent, LIMITS.chunkIdsPerCall)) await push(some, []);
      }

      return { ...(await streamCapture(parts, send, signal)), holders: [...holders] };
    };

    for (;;) {
      // At least one, because this machine keeps no copy.
      const holders = new Set(holdersFor(key, candidates, Math.max(1, copies), tried, new Set(previous)));
      if (holders.size === 0) throw failure;
      for (const id of holders) tried.add(id);
      try {
        return await sendTo(holders);
      } catch (error) {
        if (signal.aborted || holders.size > 0) throw error;
      }
    }
  };

  return async (parts, placement, signal, onProgress = () => {}) => {
    queued.add(onProgress);
    const leave = await slots.acquire(signal).finally(() => queued.delete(onProgress));
    return await put(parts, placement, signal, onProgress).finally(leave);
  };
}
