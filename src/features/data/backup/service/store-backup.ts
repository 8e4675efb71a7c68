import { holdersFor, storeCandidates } from '#core/backup/holders.ts';
import { exemptMachine, keepsOwnBackup, knownHolders, othersNeeded, wholeHolders } from '#core/backup/whole-backups.ts';
import { runsOn } from '#core/backup/recovery-estimate.ts';
import { peerName } from '#core/state/peer-name.ts';
import type { ChunkId, DataSetId } from '#model/backups.ts';
import { hasCode, TaskOrgError } from '#model/errors.ts';
import { formatBytes } from '#model/human-units.ts';
import type { NodeId } from '#model/ids.ts';
import type { Capture, CaptureRequest, DataTrees } from '#ports/data-trees.ts';
import { isThere } from '#services/api/task-data.ts';
import { logRefusal, notStored } from '#storage/blobs/replicate.ts';
import type { Placement } from '#storage/blobs/types.ts';
import { MAX_LEASE_MS } from '#storage/transfer/chunk-messages.ts';
import { PIN_MS } from '#storage/transfer/chunk-streams.ts';
import { type BackupContext, newestOf } from './context.ts';
import type { StoredSnapshot } from './stopped-data.ts';
import { scanCacheOf } from './volume-context.ts';

// Takes a snapshot and brings it to its holders. That of a large replicated volume goes straight to them, because this machine has
// a live copy already. Any other goes through the local store.

type Taken = Pick<StoredSnapshot, 'taken'>;
type Stored<T> = T & Pick<StoredSnapshot, 'holders'>;

export interface BackupToStore<T extends Taken = Taken> {
  readonly set: DataSetId;
  readonly isOnOneMachine: boolean;
  /** Evaluated when it is needed, because a record may arrive at any time. */
  placement(): Placement;
  /** The snapshot that the scan cache describes. */
  readonly previous: ChunkId | null;
  /** Runs the capture with `trees`, and writes the stamp. */
  take(trees: Pick<DataTrees, 'capture'>): Promise<T>;
  /** Takes the place of `receiversOf`. */
  receivers?(): Promise<Set<NodeId> | undefined>;
}

export async function storeBackup<T extends Taken>(
  ctx: BackupContext,
  backup: BackupToStore<T>,
  signal: AbortSignal,
): Promise<Stored<T>> {
  const { set } = backup;
  try {
    const receivers = await (backup.receivers?.() ?? receiversOf(ctx, backup, signal));
    if (receivers === undefined) return await throughLocalStore(ctx, backup, signal);
    return await withoutLocalCopy(ctx, backup, receivers, false, signal).catch((error: unknown) => {
      if (!hasCode(error, 'not_found') || receivers.size === 0 || signal.aborted) throw error;
      ctx.log.warn({ set, error: String(error) }, 'the holders lack content of this backup; all files are read again');
      return withoutLocalCopy(ctx, backup, receivers, true, signal);
    });
  } finally {
    ctx.progress?.delete(set);
  }
}

/**
 * The time from `storeBackup` until its record must be proposed. Half of a pin may be over at first, and the commit needs a minute.
 * Stopped data may have been sent without a local copy, which takes no leases.
 */
export const heldForMs = ({ blobs }: BackupContext, sizeBytes: number, isStopped: boolean): number =>
  (!isStopped && blobs.large.isLarge(sizeBytes) ? MAX_LEASE_MS : PIN_MS) / 2 - 60_000;

/** Call it just before the proposal: a record must not name holders that may have collected the chunks since `confirmedAt`. */
export function checkStillHeld(ctx: BackupContext, sizeBytes: number, isStopped: boolean, confirmedAt: number): void {
  if (ctx.clock.mono() - confirmedAt > heldForMs(ctx, sizeBytes, isStopped))
    throw new TaskOrgError('busy', 'the backup was not recorded, because its holders may no longer have it', {
      retryable: true,
    });
}

/** Of the replicated volume's file system. */
async function usedBytesOf({ disk, dataRoot }: BackupContext): Promise<number> {
  const space = dataRoot === undefined ? undefined : await disk?.statfs(dataRoot);
  return space ? (space.blocks - (space.bfree ?? space.bavail)) * space.bsize : 0;
}

/** With `receivers`, see `Steps`. `changes` replaces fields of the request. */
function inSteps(
  ctx: BackupContext,
  set: DataSetId,
  receivers: Set<NodeId> | undefined,
  changes: { readonly previous?: null; readonly tracking?: undefined },
): Pick<DataTrees, 'capture'> {
  const onProgress = (doneBytes: number, totalBytes: number) => ctx.progress?.set(set, { doneBytes, totalBytes });
  const steps = { key: set, receivers, onProgress, stepMs: ctx.stepMs };
  const expectedBytes = async () => (receivers && newestOf(ctx, set) === undefined ? await usedBytesOf(ctx) : 0);
  // A stopped replica's backup counts as downtime, so in a replicated volume it relies on the tracking that is running.
  const ofVolume = ({ tracking = 'continue' }: CaptureRequest) =>
    ctx.dataRoot !== undefined && { tracking, ownsFileSystem: true };
  return {
    capture: async (request, signal) =>
      await ctx.blobs.captureInSteps(
        { ...request, ...ofVolume(request), ...changes, set: scanCacheOf(ctx, request.set) },
        { ...steps, expectedBytes: await expectedBytes() },
        signal,
      ),
  };
}

/**
 * The machines that a new backup of a large replicated volume is limited to, since a further holder is left to the repair. Undefined if
 * no other machine would then have the data, or if this is other data.
 */
function presentHolders({ peer, dataRoot }: BackupContext, set: DataSetId): NodeId[] | undefined {
  const state = peer.state();
  const record = state.dataSets.get(set);
  if (dataRoot === undefined || record === undefined) return undefined;
  const whole = wholeHolders(state, set);
  const others = storeCandidates(state, peer.facts(), isThere(peer), set)
    .map(({ id }) => id)
    .filter((id) => id !== peer.self && whole.includes(id));
  const hasLiveCopy = exemptMachine(state, record, isThere(peer)) !== runsOn(state, record);
  return others.length > 0 || hasLiveCopy ? others : undefined;
}

async function throughLocalStore<T extends Taken>(
  ctx: BackupContext,
  backup: BackupToStore<T>,
  signal: AbortSignal,
): Promise<Stored<T>> {
  const { set, previous } = backup;
  const base = newestOf(ctx, set);
  // A tracked capture takes for granted that the chunks of the last one are here.
  const wasSent = ctx.dataRoot !== undefined && base?.root === previous && !base.holders.includes(ctx.peer.self);
  const snapshot = await backup.take(inSteps(ctx, set, undefined, wasSent ? { tracking: undefined } : {}));
  const { root, sizeBytes } = snapshot.taken;
  const before = newestOf(ctx, set);
  if (before?.root === root) return { ...snapshot, holders: before.holders };
  const sent = new Map<NodeId, number>();
  const onBytes = (to: NodeId, bytes: number): void => {
    const doneBytes = bytes + (sent.get(to) ?? 0);
    sent.set(to, doneBytes);
    if (before === undefined) ctx.progress?.set(set, { doneBytes, totalBytes: sizeBytes, isSending: true });
  };
  const only = presentHolders(ctx, set);
  const placement = { ...backup.placement(), sizeBytes, onBytes, only, ...(backup.isOnOneMachine && { copies: 0 }) };
  const holders = await ctx.blobs.keepCopies(root, placement, signal).catch((error: unknown) => {
    // The records then say that no other machine holds it, and `status` warns.
    if (hasCode(error, 'too_large')) return [ctx.peer.self];
    throw error;
  });
  return { ...snapshot, holders };
}

/** By machine context and data set: the last snapshot whose index is known to be complete here. */
const indexed = new WeakMap<BackupContext['locks'], Map<DataSetId, ChunkId>>();

async function withoutLocalCopy<T extends Taken>(
  ctx: BackupContext,
  backup: BackupToStore<T>,
  receivers: Set<NodeId>,
  readsAll: boolean,
  signal: AbortSignal,
): Promise<Stored<T>> {
  const { blobs } = ctx;
  const { set, previous } = backup;
  const complete = indexed.get(ctx.locks) ?? new Map<DataSetId, ChunkId>();
  indexed.set(ctx.locks, complete);
  const base = newestOf(ctx, set);
  // The capture reuses the index of the snapshot before, and the holders are asked only about the difference from theirs.
  if (!readsAll && complete.get(set) !== previous)
    for (const root of new Set([previous, base?.root]))
      if (root) await blobs.getIndex({ root, holders: [...receivers] }, signal);
  complete.delete(set);
  const snapshot = await backup.take(inSteps(ctx, set, receivers, readsAll ? { previous: null } : {}));
  const before = newestOf(ctx, set);
  const { root } = snapshot.taken;
  const holders =
    before?.root === root && !readsAll ? before.holders : await confirm(ctx, backup, snapshot.taken, receivers, signal);
  complete.set(set, root);
  return { ...snapshot, holders };
}

/** Returns the receivers that have every chunk. Throws not_found if one is on no machine in reach. */
async function confirm(
  { peer, blobs, log }: BackupContext,
  { set: key, placement }: BackupToStore,
  { root, sizeBytes }: Capture,
  receivers: ReadonlySet<NodeId>,
  signal: AbortSignal,
): Promise<NodeId[]> {
  const others = [...new Set([...receivers, ...knownHolders(peer.state(), key).filter(isThere(peer))])].filter(
    (id) => id !== peer.self,
  );
  const snapshot = { key, root, sizeBytes, others, isUrgent: placement().isUrgent };
  const failures: TaskOrgError[] = [];
  const confirmed = await Promise.all(
    [...receivers].map((to) =>
      blobs.large.push(snapshot, to, signal).then(
        () => [to],
        (error: unknown) => {
          failures.push(notStored(peerName(peer.state(), to), error));
          if (!signal.aborted) logRefusal(log, key, to, error);
          return [];
        },
      ),
    ),
  );
  signal.throwIfAborted();
  if (confirmed.flat().length === 0) throw failures.find(({ code }) => code === 'not_found') ?? failures[0];
  return confirmed.flat();
}

/** The machines that get the content in place of this one. Undefined: this machine keeps a whole backup. */
async function receiversOf(
  ctx: BackupContext,
  { set, isOnOneMachine, placement }: BackupToStore,
  signal: AbortSignal,
): Promise<Set<NodeId> | undefined> {
  const { peer, blobs } = ctx;
  if (ctx.dataRoot === undefined) return undefined;
  const usedBytes = await usedBytesOf(ctx);
  const newest = newestOf(ctx, set);
  if (!isOnOneMachine && !blobs.large.isLarge(Math.max(usedBytes, newest?.sizeBytes ?? 0))) return undefined;
  const { copies } = placement();
  const wanted = isOnOneMachine ? 1 : copies;
  const state = peer.state();
  const known = [...new Set([...knownHolders(state, set), ...blobs.checkpointHolders(set)])];
  const holding = { self: peer.self, known, newest: newest?.holders, isOnOneMachine };
  if (keepsOwnBackup({ ...holding, copies: othersNeeded(state, copies) })) return undefined;

  const candidates = storeCandidates(state, peer.facts(), isThere(peer), set);
  const usable = known.filter((id) => id !== peer.self && candidates.some((one) => one.id === id));
  // A further holder would need all of the data, which a repair sends it from another holder.
  if (usable.length > 0) return new Set(usable.slice(0, wanted));
  if (known.includes(peer.self) && newest?.holders.includes(peer.self)) return undefined;

  const accepted = new Set<NodeId>();
  const reasons: string[] = [];
  for (const to of holdersFor(set, candidates, Number.POSITIVE_INFINITY, new Set([peer.self])))
    if (accepted.size < wanted)
      await blobs.large.lease(to, set, null, usedBytes, signal).then(
        () => accepted.add(to),
        (error: Error) => reasons.push(`${peerName(state, to)}: ${error.message}`),
      );
  signal.throwIfAborted();
  if (accepted.size >= (isOnOneMachine ? 1 : 2)) return accepted;
  if (accepted.size === 0) await blobs.space.makeRoom({ use: 'backup', bytes: usedBytes }, signal);
  const { availableBytes } = await blobs.usage(signal);
  if (availableBytes >= usedBytes) return undefined;
  if (accepted.size > 0) return accepted;
  reasons.push(`${peerName(state, peer.self)}: it has room for ${formatBytes(availableBytes)}`);
  throw new TaskOrgError(
    'too_large',
    `no machine can hold a backup of ${formatBytes(usedBytes)} (${reasons.join('; ')})`,
    {
      retryable: true,
      hint: 'add a larger disk, or keep its backups only off-site: task-org backup policy TASK --history offsite',
    },
  );
}
