import { CAUSES_VERSION, describeMove, type MoveCause } from '#model/cause.ts';
import { logHasReached } from '#model/cluster-version.ts';
import type { SlotRecord, SlotState } from '#model/records.ts';
import { IDLE_TEXTS, moveCauseOf } from '#model/released/causes.ts';
import type { ClusterState } from './types.ts';

// Builds typed causes (model/cause.ts) and their texts.

export interface Explanation {
  readonly reason: string;
  readonly cause?: MoveCause | undefined;
}

/** The `cause` field to spread into a command or record. Empty while a log from before that field is replayed. */
export const causeField = <C>(state: ClusterState, cause: C | undefined): { readonly cause?: C } =>
  cause !== undefined && logHasReached(state, CAUSES_VERSION) ? { cause } : {};

export const explainMove = (cause: MoveCause, machine: string, detail?: string): Explanation => ({
  cause,
  reason: describeMove(cause, machine, detail),
});

/** Undefined unless the slot is closed. */
export const closeCause = (state: ClusterState, slot: SlotRecord): MoveCause | undefined =>
  slot.state.kind === 'closed' ? moveCauseOf(slot.state, state.peers) : undefined;

export const newSlotState = (state: ClusterState): Extract<SlotState, { kind: 'pending' }> => ({
  kind: 'pending',
  reason: IDLE_TEXTS.new,
  ...causeField(state, { kind: 'new' } as const),
});
