import type { BackupRecord, DataSetId } from '#model/backups.ts';
import { defaultQuotaOf, reportedLedger, roomFor } from '../space/ledger.ts';
import type { NodeFacts } from '#model/facts.ts';
import type { NodeId } from '#model/ids.ts';
import type { BackupPolicy } from '#model/task-spec.ts';
import { copiesExpected } from '../state/tie-breaker.ts';
import type { ClusterState } from '../state/types.ts';
import { isLargeData } from './holders.ts';
import { copiesHeld, DEFAULT_COPIES } from './recovery-estimate.ts';

// Decides how many whole backups a large replicated volume has. Its own machine has a live copy, so it holds a backup only where
// the history would otherwise be on fewer than two machines.

/** The members that hold any backup of the set, beginning with those of the newest. */
export function knownHolders(state: ClusterState, set: DataSetId): NodeId[] {
  const all = state.dataSets
    .get(set)
    ?.backups.toReversed()
    .flatMap(({ holders }) => holders);
  return [...new Set(all)].filter((id) => state.peers.has(id));
}

export interface Holding {
  /** The machine that runs the task. */
  readonly self: NodeId;
  /** As from `knownHolders`, whether they are up or not. */
  readonly known: readonly NodeId[];
  /** The holders of the newest backup. */
  readonly newest: readonly NodeId[] | undefined;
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
  return others < 2 || copies < 2;
}

/** A backup's holders in reach and how many it should have, as listings show them. */
export function copiesOf(
  view: { readonly state: ClusterState; readonly facts: ReadonlyMap<NodeId, NodeFacts>; isAlive(id: NodeId): boolean },
  backup: Pick<BackupRecord, 'holders' | 'sizeBytes'> | undefined,
  policy: Pick<BackupPolicy, 'copies' | 'history'> | undefined,
  runsOn: NodeId | null,
): { readonly copies: number; readonly copiesWanted: number } {
  const { state, facts, isAlive } = view;
  const isOnOneMachine = policy?.history === 'one-machine';
  const wanted = isOnOneMachine ? 1 : copiesExpected(state, policy?.copies ?? DEFAULT_COPIES);
  if (backup === undefined) return { copies: 0, copiesWanted: wanted };
  const copies = copiesHeld(backup, isAlive, isOnOneMachine ? null : runsOn);
  if (copies >= wanted || !isLargeData(backup.sizeBytes)) return { copies, copiesWanted: wanted };
  const others = [...state.peers.keys()].filter((id) => id !== runsOn);
  const ownBytes = (runsOn && facts.get(runsOn)?.resources.diskBytes) ?? 0;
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
