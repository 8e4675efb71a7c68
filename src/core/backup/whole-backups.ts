import { type BackupRecord, type DataSetId, type DataSetRecord, newestBackup } from '#model/backups.ts';
import { defaultQuotaOf, reportedLedger, roomFor } from '../space/ledger.ts';
import type { NodeFacts } from '#model/facts.ts';
import type { NodeId } from '#model/ids.ts';
import type { BackupPolicy } from '#model/task-spec.ts';
import { replicatedVolumes } from '../state/replicated-volumes.ts';
import { copiesExpected } from '../state/tie-breaker.ts';
import type { ClusterState } from '../state/types.ts';
import { excludedFrom } from './exclusions.ts';
import { isLargeData, LONGEST_WAIT_MS, replacementWaitMs } from './holders.ts';
import { copiesStored, DEFAULT_COPIES, runsOn } from './recovery-estimate.ts';

// Decides how many whole backups a large replicated volume has. Its own machine has a live copy, so it holds a backup only where
// the history would otherwise be on fewer than two machines. The machines with the live copies can swap their roles without
// any backup being moved, because the same machines then hold the same data.

/** The members that hold any backup of the set, beginning with those of the newest. */
export function knownHolders(state: ClusterState, set: DataSetId): NodeId[] {
  const all = state.dataSets
    .get(set)
    ?.backups.toReversed()
    .flatMap(({ holders }) => holders);
  return [...new Set(all)].filter((id) => state.peers.has(id));
}

/**
 * The members that have most of a large replicated volume's content in backups, and so need only what has changed. Empty for any
 * other data.
 */
export function wholeHolders(state: ClusterState, set: DataSetId): NodeId[] {
  const record = state.dataSets.get(set);
  const sizeBytes = newestBackup(record)?.sizeBytes ?? 0;
  if (record === undefined || !isLargeData(sizeBytes)) return [];
  if (replicatedVolumes.get(state, set)?.active === undefined) return [];
  const whole = record.backups.toReversed().filter((one) => one.sizeBytes >= sizeBytes / 2);
  return [...new Set(whole.flatMap(({ holders }) => holders))].filter((id) => state.peers.has(id));
}

/** `wholeHolders` if the task's machine is one of them and is not surplus, and the policy wants the history on several machines. Otherwise empty. */
export function holdersWithOwn(state: ClusterState, set: DataSetId): NodeId[] {
  const record = state.dataSets.get(set);
  const policy = record && state.tasks.get(record.taskId)?.spec.backup;
  if (record === undefined || policy === undefined || policy.copies < 2 || policy.history !== undefined) return [];
  const [holders, own] = [wholeHolders(state, set), runsOn(state, record)];
  const others = newestBackup(record)?.holders.filter((id) => id !== own && holders.includes(id)) ?? [];
  return holders.some((id) => id === own) && others.length < othersNeeded(state, policy.copies) ? holders : [];
}

/**
 * The machine that needs no backup, and whose backup would not count. That is the task's own, unless it is a holder and another
 * machine has an intact live copy and no backup.
 */
export function exemptMachine(
  state: ClusterState,
  set: DataSetRecord,
  isAlive: (id: NodeId) => boolean,
): NodeId | null {
  const holders = holdersWithOwn(state, set.id);
  const volume = holders.length > 0 ? replicatedVolumes.get(state, set.id) : undefined;
  const intact = volume?.damage === undefined ? volume?.inSync : undefined;
  return intact?.find((id) => isAlive(id) && !holders.includes(id)) ?? runsOn(state, set);
}

interface Machines {
  readonly state: ClusterState;
  readonly facts: ReadonlyMap<NodeId, NodeFacts>;
  isAlive(id: NodeId): boolean;
}

/** Whether backups that have lacked a holder for `shortForMs` should not yet go to a machine that needs all of the data. */
export function isNewHolderEarly({ state, facts, isAlive }: Machines, set: DataSetRecord, shortForMs: number): boolean {
  const isActive = (id: NodeId): boolean => state.peers.get(id)?.availability === 'active';
  const holders = wholeHolders(state, set.id);
  const isHolderAway = holders.some((id) => isActive(id) && !isAlive(id));
  if (isHolderAway && shortForMs < replacementWaitMs(newestBackup(set)?.sizeBytes ?? 0)) return true;
  // The backup on the task's machine counts again once one of the machines without a backup has a live copy.
  const volume = replicatedVolumes.get(state, set.id);
  if (volume === undefined || holdersWithOwn(state, set.id).length === 0) return false;
  const others = [...state.peers.keys()].filter((id) => isActive(id) && !holders.includes(id));
  if (others.some((id) => volume.inSync.includes(id) && isAlive(id))) return false;
  const isFormer = (id: NodeId): boolean => volume.stale.includes(id) || volume.inSync.includes(id);
  if (others.some(isFormer) && shortForMs < LONGEST_WAIT_MS) return true;
  const lacksCopy = volume.inSync.length < (state.tasks.get(set.taskId)?.spec.replication?.copies ?? 0);
  return lacksCopy && others.some((id) => isAlive(id) && facts.get(id)?.resources.canReplicate);
}

/** The other machines that must hold the backups before the task's own may stop. */
export const othersNeeded = (state: ClusterState, copies: number): number =>
  Math.min(copies, Math.max(2, state.peers.size - 1));

export interface Holding {
  /** The machine that runs the task. */
  readonly self: NodeId;
  /** As from `knownHolders`, whether they are up or not. */
  readonly known: readonly NodeId[];
  /** The holders of the newest backup. */
  readonly newest: readonly NodeId[] | undefined;
  /** As from `othersNeeded`. */
  readonly copies: number;
  readonly isOnOneMachine: boolean;
}

/** Whether the task's machine, which holds backups of it, goes on to hold the new ones. */
export function keepsOwnBackup({ self, known, newest, copies, isOnOneMachine }: Holding): boolean {
  if (!known.includes(self)) return false;
  const isOther = (id: NodeId): boolean => id !== self && known.includes(id);
  const others = (newest?.includes(self) ? newest : known).filter(isOther).length;
  // The one machine stays the same when the task moves to it.
  if (isOnOneMachine) return others === 0;
  return others < copies || copies < 2;
}

/** A backup's holders in reach and how many it should have, as listings show them. */
export function copiesOf(
  view: Machines,
  backup: Pick<BackupRecord, 'holders' | 'sizeBytes'> | undefined,
  policy: Pick<BackupPolicy, 'copies' | 'history'> | undefined,
  set: DataSetRecord | undefined,
): { readonly copies: number; readonly copiesWanted: number } {
  const { state, facts, isAlive } = view;
  const isOnOneMachine = policy?.history === 'one-machine';
  const excluded = excludedFrom(view, set?.id ?? '');
  const possible = excluded.length > 0 ? Math.max(1, state.peers.size - excluded.length - 1) : Number.POSITIVE_INFINITY;
  const wanted = isOnOneMachine ? 1 : Math.min(possible, copiesExpected(state, policy?.copies ?? DEFAULT_COPIES));
  if (backup === undefined) return { copies: 0, copiesWanted: wanted };
  const exempt = set === undefined ? null : exemptMachine(state, set, isAlive);
  const copies = copiesStored(backup, isAlive, isOnOneMachine ? null : exempt);
  if (copies >= wanted || !isLargeData(backup.sizeBytes)) return { copies, copiesWanted: wanted };
  const others = [...state.peers.keys()].filter((id) => id !== exempt && !excluded.includes(id));
  const ownBytes = (exempt && facts.get(exempt)?.resources.diskBytes) ?? 0;
  const small = others.filter(
    (id) => !backup.holders.includes(id) && isTooSmall(facts.get(id), backup.sizeBytes, ownBytes),
  );
  if (small.length === 0) return { copies, copiesWanted: wanted };
  return { copies, copiesWanted: Math.max(1, Math.min(wanted, others.length - small.length)) };
}

/**
 * Backups may use half of a disk by default. A machine like the task's own that is merely full is not too small, because its owner
 * should know that it holds nothing.
 */
function isTooSmall(machine: NodeFacts | undefined, sizeBytes: number, ownDiskBytes: number): boolean {
  const diskBytes = machine?.resources.diskBytes ?? 0;
  if (machine === undefined || diskBytes === 0) return false;
  const ledger = reportedLedger(machine);
  return defaultQuotaOf(ledger) < sizeBytes || (roomFor('backup', ledger) < sizeBytes && diskBytes < ownDiskBytes / 2);
}
