import { excludedFrom } from '#core/backup/exclusions.ts';
import { DEFAULT_COPIES, runsOn as runnerOf } from '#core/backup/recovery-estimate.ts';
import {
  backupsFirst,
  backupsStoredOn,
  isPresent,
  relocationsNeeded,
  type Repair,
  repairerAmong,
  repairNeeded,
} from '#core/backup/repair.ts';
import { exemptMachine, isNewHolderEarly, knownHolders, wholeHolders } from '#core/backup/whole-backups.ts';
import type { ClusterState } from '#core/state/types.ts';
import { backupOf, type ChunkId, type DataSetId, type DataSetRecord } from '#model/backups.ts';
import type { NodeId } from '#model/ids.ts';
import { isThere } from '#services/api/task-data.ts';
import { startRounds } from '#services/rounds.ts';
import { type HolderRepair, repairHolders } from '#storage/blobs/repair-holders.ts';
import { type BackupContext, commandMeta } from './context.ts';
import { isInVolume } from './volume-context.ts';

const RETURN_POLL_MS = 1000;

/** By machine context and data set: since when its backups have had too few holders. */
const shortages = new WeakMap<BackupContext['locks'], Map<DataSetId, number>>();

/** Copies backups that have lost a holder to another machine. The holder that runs the replica does so, if there is one. */
export async function repairBackups(ctx: BackupContext, signal: AbortSignal): Promise<void> {
  const { peer, clock, blobs } = ctx;
  const shortSince = shortages.get(ctx.locks) ?? new Map<DataSetId, number>();
  shortages.set(ctx.locks, shortSince);
  for (const id of shortSince.keys()) if (!peer.state().dataSets.has(id)) shortSince.delete(id);
  for (const set of peer.state().dataSets.values()) await leaveExcludedHolders(ctx, set, signal);
  for (const set of peer.state().dataSets.values()) {
    const repairs = [...repairsDue(ctx, set, shortSince)];
    if (repairs.length === 0) continue;
    const away = repairs[0]?.preferred?.filter((id) => !isThere(peer)(id)) ?? [];
    // A holder that returns needs only what has changed, so the transfer to its replacement is given up.
    const returned = new AbortController();
    const check = async (): Promise<void> => (away.some(isThere(peer)) ? returned.abort() : undefined);
    const checks = startRounds({ clock, pauseMs: RETURN_POLL_MS }, check, () => {});
    try {
      await repairHolders(ctx, repairs, AbortSignal.any([signal, returned.signal]));
    } catch (error) {
      if (signal.aborted || !returned.signal.aborted) throw error;
    } finally {
      await checks.stop();
    }
    if (returned.signal.aborted) blobs.large.release(set.id, [...peer.state().peers.keys()], true);
  }
}

/** Moves backups away from machines that must not hold them. Such a holder stays until its replacement has every chunk. */
async function leaveExcludedHolders(ctx: BackupContext, set: DataSetRecord, signal: AbortSignal): Promise<void> {
  const { peer, blobs, log } = ctx;
  const state = peer.state();
  const excluded = excludedFrom({ state, facts: peer.facts() }, set.id);
  const allowed = [...state.peers.values()].flatMap(({ nodeId, availability }) =>
    availability === 'active' && !excluded.includes(nodeId) ? nodeId : [],
  );
  const relocations = relocationsNeeded(set, { excluded, allowed, isAlive: isThere(peer) });
  try {
    for (const { root, missing, from, staying } of relocations) {
      if (repairerAmong(from, runnerOf(state, set)) !== peer.self) continue;
      const { holders: before = [], sizeBytes = 0 } = backupOf(set, root) ?? {};
      const snapshot = { root, holders: from, sizeBytes };
      const added = missing > 0 ? await blobs.addHolders(snapshot, { key: set.id, missing }, signal) : [];
      const isReplaced = added.length >= missing;
      if (!isReplaced && added.length === 0) continue;
      const holders = [...new Set([...(isReplaced ? staying : before), ...added])];
      const done = await ctx.propose({ type: 'backup.holders', ...commandMeta(ctx), set: set.id, root, holders });
      if (!done.ok) return;
      blobs.large.release(set.id, added, true);
    }
  } catch (error) {
    signal.throwIfAborted();
    log.debug({ set: set.id, error: String(error) }, 'backups stay on an excluded machine for now');
  }
}

/** Fetches the chunks that are missing locally from the backups that this machine holds. */
export async function refillBackups(ctx: BackupContext, signal: AbortSignal): Promise<void> {
  let than: ChunkId | undefined;
  for (const backup of backupsStoredOn(ctx.peer.state(), ctx.peer.self)) {
    signal.throwIfAborted();
    await ctx.blobs
      .get({ ...backup, than }, signal)
      .then(() => {
        than = backup.root;
      })
      .catch((error: unknown) =>
        ctx.log.warn({ root: backup.root, error: String(error) }, 'a damaged backup could not be refetched yet'),
      );
  }
}

/** A drained machine may be about to leave. Backups that only it holds go to any other, even the one that runs the task. */
function strandedHere({ peer }: BackupContext, set: DataSetRecord, healthy: ReadonlySet<NodeId>): Repair[] {
  if (peer.state().peers.get(peer.self)?.availability !== 'drain') return [];
  return repairNeeded(set, healthy, 2, null).filter(({ from }) => from.includes(peer.self));
}

/**
 * The backups that only one member holds, and that is not `exempt`. If no other machine takes them, that one does,
 * unless a second holder is only away.
 */
const onOneMember = (state: ClusterState, set: DataSetRecord, exempt: NodeId): Repair[] =>
  knownHolders(state, set.id).filter((id) => id !== exempt).length > 1
    ? []
    : backupsFirst(set).flatMap(({ root, holders }) => {
        const from = holders.filter((id) => state.peers.has(id));
        return from.length === 1 && from[0] !== exempt ? [{ root, missing: 1, from }] : [];
      });

function* repairsDue(
  ctx: BackupContext,
  set: DataSetRecord,
  shortSince: Map<DataSetId, number>,
): Generator<HolderRepair> {
  const { peer, clock, log } = ctx;
  const healthy = new Set<NodeId>([peer.self]);
  for (const [id, member] of peer.members()) if (isPresent(member, clock.mono())) healthy.add(id);
  const task = peer.state().tasks.get(set.taskId);
  const runsOn = runnerOf(peer.state(), set);
  const exempt = exemptMachine(peer.state(), set, isThere(peer));
  const policy = task?.spec.backup;
  const isReplicated = isInVolume(ctx, set.id);
  const needsNoCopies = isReplicated && policy?.history !== undefined;
  const copies = (policy ?? set.hostPath?.policy)?.copies ?? DEFAULT_COPIES;
  const needed = needsNoCopies ? [] : repairNeeded(set, healthy, copies, exempt);
  const stranded = needed.length === 0 ? strandedHere(ctx, set, healthy) : [];
  const except = stranded.length > 0 ? null : exempt;
  const alone = isReplicated && !needsNoCopies && exempt !== null ? onOneMember(peer.state(), set, exempt) : [];
  const since = shortSince.get(set.id) ?? clock.mono();
  if (needed.length > 0) shortSince.set(set.id, since);
  else shortSince.delete(set.id);
  const preferred = wholeHolders(peer.state(), set.id);
  const machines = { state: peer.state(), facts: peer.facts(), isAlive: isThere(peer) };
  const only = needed.length > 0 && isNewHolderEarly(machines, set, clock.mono() - since) ? preferred : undefined;
  const isListed = ({ root }: Repair): boolean => [...needed, ...stranded].some((one) => one.root === root);
  for (const { root, missing, from } of [...needed, ...stranded, ...alone.filter((one) => !isListed(one))]) {
    if (repairerAmong(from.filter(isThere(peer)), runsOn) !== peer.self) continue;
    const record = async (added: NodeId[]): Promise<void> => {
      const holders = [...from, ...added];
      const done = await ctx.propose({ type: 'backup.holders', ...commandMeta(ctx), set: set.id, root, holders });
      if (done.ok && done.result.ok) log.info({ set: set.id, root, holders: added }, 'a backup has new holders');
      if (done.ok) ctx.blobs.large.release(set.id, added, true);
    };
    const snapshot = { root, holders: from, sizeBytes: backupOf(set, root)?.sizeBytes ?? 0 };
    const lastResort = alone.some((one) => one.root === root) ? (exempt ?? undefined) : undefined;
    yield { snapshot, key: set.id, missing, except, lastResort, preferred, only, record };
  }
}
