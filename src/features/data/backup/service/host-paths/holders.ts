import { holdersFor, storeCandidates } from '#core/backup/holders.ts';
import { knownHolders } from '#core/backup/whole-backups.ts';
import { peerName } from '#core/state/peer-name.ts';
import type { DataSetId } from '#model/backups.ts';
import { hasCode, TaskOrgError } from '#model/errors.ts';
import { formatBytes } from '#model/human-units.ts';
import type { NodeId } from '#model/ids.ts';
import { isThere } from '#services/api/task-data.ts';
import { type BackupContext, newestOf } from '../context.ts';

// Chooses where the backup of a host path is stored. It only ever gets spare space, so nothing gives way to it.

export interface Wanted {
  readonly set: DataSetId;
  readonly sizeBytes: number;
  readonly copies: number;
  /** A new holder needs all of the data, so one that is away is waited for at first. */
  readonly mayReplaceHolders: boolean;
}

/**
 * The machines that get a large path's content straight from this one. Undefined if it goes through the local store, as for a small
 * path or when no other machine has room. Throws too_large if none has.
 */
export async function chooseReceivers(
  ctx: BackupContext,
  { set, sizeBytes, copies, mayReplaceHolders }: Wanted,
  signal: AbortSignal,
): Promise<Set<NodeId> | undefined> {
  const { peer, blobs } = ctx;
  const state = peer.state();
  const known = new Set([...knownHolders(state, set), ...blobs.checkpointHolders(set)]);
  const newest = newestOf(ctx, set);
  const heldBytes = newest?.holders.includes(peer.self) ? newest.sizeBytes : 0;
  const isResumed = blobs.checkpointHolders(set).includes(peer.self);
  /** Resolves with the reason if this machine has no room. */
  const reserveHere = (): Promise<string | undefined> =>
    blobs.large.reserveHere(set, isResumed ? 0 : sizeBytes - heldBytes, signal).then(
      () => undefined,
      (error: Error) => `${peerName(state, peer.self)}: ${error.message}`,
    );
  if ((isResumed || !blobs.large.isLarge(sizeBytes)) && (await reserveHere()) === undefined) return undefined;

  const candidates = storeCandidates(state, peer.facts(), isThere(peer), set);
  const ranked = holdersFor(set, candidates, Number.POSITIVE_INFINITY, new Set([peer.self]));
  const accepted = new Set<NodeId>();
  const reasons: string[] = [];
  async function ask(machines: readonly NodeId[]): Promise<void> {
    for (const to of machines)
      if (accepted.size < copies)
        await blobs.large.lease(to, set, null, sizeBytes, signal).then(
          () => accepted.add(to),
          (error: Error) => {
            if (known.has(to) && !mayReplaceHolders && accepted.size === 0 && !hasCode(error, 'too_large')) throw error;
            reasons.push(`${peerName(state, to)}: ${error.message}`);
          },
        );
  }
  await ask(ranked.filter((id) => known.has(id)));
  // A further holder is left to the repair, which copies from these.
  if (accepted.size > 0) return accepted;
  const away = [...known].find((id) => !isThere(peer)(id));
  if (away !== undefined && !mayReplaceHolders && heldBytes === 0)
    throw new TaskOrgError('unreachable', `${peerName(state, away)} holds its backups, and is down`);
  await ask(ranked.filter((id) => !known.has(id)));
  signal.throwIfAborted();
  if (accepted.size > 0) return accepted;
  const refusal = await reserveHere();
  if (refusal === undefined) return undefined;
  reasons.push(refusal);
  throw new TaskOrgError('too_large', `no machine has room for ${formatBytes(sizeBytes)} (${reasons.join('; ')})`);
}
