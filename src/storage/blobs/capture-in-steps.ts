import type { ChunkId } from '#model/backups.ts';
import type { NodeId } from '#model/ids.ts';
import type { Capture, CaptureRequest } from '#ports/data-trees.ts';
import { MAX_LEASE_MS } from '../transfer/chunk-messages.ts';
import { ChunkSender } from './chunk-sender.ts';
import { CHECKPOINT } from './large-snapshots.ts';
import type { LargeSnapshots } from './large-types.ts';
import type { SnapshotLeases } from './snapshot-leases.ts';
import type { BlobDeps, BlobService } from './types.ts';

/** Other data sets wait for their captures for this long. */
const STEP_MS = 15_000;
/** A step lasts as long as its largest file takes, so it shows its own progress once it has sent this much. */
const LONG_STEP_BYTES = 8 * 1024 * 1024;

export function createCaptureInSteps(
  deps: BlobDeps,
  leases: SnapshotLeases,
  large: LargeSnapshots,
): BlobService['captureInSteps'] {
  const { peer, store, trees, exchange } = deps;

  /** Has the receivers keep what they have got so far. */
  const keepAt = (sender: ChunkSender, key: string, root: ChunkId, signal: AbortSignal): Promise<void> =>
    sender.toEach(async (to) => {
      await large.lease(to, key, root, 0, signal);
      for await (const ids of trees.indexChunksOf(root, signal))
        await exchange.push(ids, to, signal, { isLeased: true });
    });

  return async (request, { key, receivers, onProgress, expectedBytes = 0, stepMs = STEP_MS }, signal) => {
    const checkpoint = leases.find(key, CHECKPOINT);
    const holders = (): NodeId[] => [...(receivers ?? [peer.self])];
    // A checkpoint that began with nothing serves any request, and the others only the one that they began with.
    const isResumed =
      (checkpoint?.of === null || checkpoint?.of === request.previous) &&
      checkpoint.holders?.some((id) => holders().includes(id));
    const of = isResumed ? (checkpoint.of ?? null) : request.previous;
    let previous = (isResumed ? checkpoint.roots[0] : undefined) ?? request.previous;
    let [newBytes, newChunks, unreadBytes] = [0, 0, Number.POSITIVE_INFINITY];
    let [doneBytes, totalBytes] = [0, expectedBytes];
    let flushError: string | undefined;
    for (let isGaining = true; ;) {
      const sender = receivers && new ChunkSender(deps, key, receivers, signal);
      const send: CaptureRequest['send'] =
        sender &&
        (async (batch) => {
          await store.serveFromMemory(batch, signal, () => sender.send(batch.map(({ id }) => id)));
          if (totalBytes > 0 && sender.sentBytes >= LONG_STEP_BYTES)
            onProgress?.(Math.min(totalBytes, doneBytes + sender.sentBytes), totalBytes);
        });
      const step = { ...request, previous, ...(send && { send }), stepMs: isGaining ? stepMs : undefined };
      const taken: Capture = await trees.capture(step, signal);
      newBytes += sender?.sentBytes ?? taken.newBytes;
      newChunks += taken.newChunks;
      flushError ??= taken.flushError;
      const lease = { key, owner: CHECKPOINT, roots: [taken.root], of };
      if (taken.unreadBytes === undefined) {
        // A lease that cannot be ended now expires later.
        if (leases.find(key, CHECKPOINT)) await leases.put({ ...lease, forMs: 0 }).catch(() => {});
        return { ...taken, newBytes, newChunks, flushError };
      }
      // The scan cache is for this root now, so the lease comes before anything else that can fail.
      await leases.put({ ...lease, holders: holders(), forMs: MAX_LEASE_MS });
      if (sender) await keepAt(sender, key, taken.root, signal);
      [doneBytes, totalBytes] = [Math.max(0, taken.sizeBytes - taken.unreadBytes), taken.sizeBytes];
      onProgress?.(doneBytes, totalBytes);
      // Steps would never end for a task that changes more than a step reads.
      isGaining = taken.unreadBytes < unreadBytes;
      [previous, unreadBytes] = [taken.root, taken.unreadBytes];
    }
  };
}
