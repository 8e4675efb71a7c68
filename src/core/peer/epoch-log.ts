import { type LogIndex, logIndex, type NodeId, term } from '../../model/ids.ts';
import type { ConsensusRestore, PersistOp } from '../consensus/types.ts';
import { restoreState } from '../state/snapshot.ts';
import { applyEntry } from '../state/state.ts';
import type { StatePut } from '../state/types.ts';
import { createCatalog } from '../state/catalog.ts';
import type { FeatureCore } from './feature.ts';

// What a peer's store is to hold when it begins an epoch, or joins one. The agent and the simulator write it.

/** Terms of an epoch begin here times its number: no two epochs of one line share a term. */
const TERMS_PER_EPOCH = 2 ** 32;

export interface EpochBeginning {
  readonly consensus: readonly PersistOp[];
  readonly state: readonly StatePut[];
  readonly applied: LogIndex;
}

/**
 * The log of a peer that recovers, as far as it reaches, becomes the beginning of epoch `number`, in which it is the only voter.
 * Entries not known to be committed are taken too: some majority may have counted on them.
 */
export function beginningOf(
  self: NodeId,
  number: number,
  { consensus, state }: { readonly consensus: ConsensusRestore; readonly state: readonly StatePut[] },
  features: readonly FeatureCore[],
): EpochBeginning {
  const records = restoreState(state, consensus.applied, createCatalog(features));
  const puts: StatePut[] = [];
  for (const entry of consensus.entries) {
    if (entry.index <= consensus.applied) continue;
    if (entry.payload.kind === 'command') puts.push(...applyEntry(records, entry.index, entry.payload.bytes).puts);
    else records.applied = entry.index;
  }
  const last = consensus.entries.at(-1) ?? consensus.snapshot;
  const firstTerm = Math.max(consensus.hardState.term + 1, number * TERMS_PER_EPOCH);
  return {
    consensus: [
      // Nobody has voted in it yet, whatever this peer had forgotten of the one before.
      { type: 'hard-state', hardState: { term: term(firstTerm), votedFor: null }, readmitted: true },
      { type: 'compact', upTo: last.index, term: last.term, membership: { voters: [self], outgoing: null } },
    ],
    state: puts,
    applied: logIndex(records.applied),
  };
}

/**
 * An empty log in an epoch that others began. This peer may have been there before, and may have voted: it has no vote until it
 * is chosen again. Where it never was nobody counts on its vote.
 */
export const NEWCOMER: readonly PersistOp[] = [
  { type: 'hard-state', hardState: { term: term(0), votedFor: null }, forgotten: true },
];

export const isEmptyLog = ({ hardState, snapshot, entries }: ConsensusRestore): boolean =>
  hardState.term === 0 && snapshot.index === 0 && entries.length === 0;
