import { StartSlots } from '#adapters/docker/start-slots.ts';
import { holdersFor, storeCandidates } from '#core/backup/holders.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import type { StoredBytes } from '#ports/chunk-store.ts';
import { ChunkSender } from './chunk-sender.ts';
import type { BlobDeps, BlobService } from './types.ts';

/** Each has a thread, and about 32 MiB of chunks in memory. */
const MAX_CONCURRENT = 2;

export function createPutRemotely(deps: BlobDeps): BlobService['putRemotely'] {
  const { peer, streamCapture } = deps;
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
    const candidates = storeCandidates(peer.state(), peer.facts(), isAlive, key).filter(
      ({ freeBytes }) => freeBytes >= minFreeBytes,
    );
    const tried = new Set<NodeId>([peer.self]);
    let failure: unknown = new TaskOrgError('disk_full', 'neither this machine nor any other can store the backup', {
      retryable: true,
      hint: 'task-org node ls shows their condition',
    });

    /** Every chunk passes once, so a machine that fails midway cannot be replaced without starting again. */
    const sendTo = async (holders: Set<NodeId>) => {
      const sender = new ChunkSender(deps, key, holders, signal);
      async function send(batch: readonly StoredBytes[]): Promise<void> {
        const byId = new Map(batch.map(({ id, stored }) => [id, stored as Uint8Array<ArrayBuffer>]));
        await sender.send([...byId.keys()], { raw: async (wanted) => wanted.map((id) => byId.get(id)) });
        onProgress?.();
        for (const listener of queued) listener();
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
        failure = error;
      }
    }
  };

  return async (parts, placement, signal, onProgress = () => {}) => {
    queued.add(onProgress);
    const leave = await slots.acquire(signal).finally(() => queued.delete(onProgress));
    return await put(parts, placement, signal, onProgress).finally(leave);
  };
}
