import { peerName } from '#core/state/peer-name.ts';
import type { ClusterState } from '#core/state/types.ts';
import { isWitness } from '#core/state/witness.ts';
import type { NodeId } from '#model/ids.ts';
import type { Failure, TargetSettings } from '../model.ts';

const MAX_MESSAGE_LENGTH = 1024;

/** The machines that may run a target, in the order in which they are tried. A witness that is named fails, and says why. */
export function candidates(state: ClusterState, { node }: TargetSettings, first: readonly NodeId[]): NodeId[] {
  const all = node === undefined ? [...first, ...[...state.peers.keys()].sort()] : [node];
  return [...new Set(all)].filter((id) => state.peers.has(id) && (id === node || !isWitness(state, id)));
}

/** Adds why one more machine is unable, unless an earlier one gave the same reason. */
export function withReason(state: ClusterState, before: Failure | undefined, node: NodeId, reason: Failure): Failure {
  if (before?.message.includes(reason.message)) return before;
  const message = `${before ? `${before.message}; ` : ''}on ${peerName(state, node)}: ${reason.message}`;
  return { ...reason, ...before, message: message.slice(0, MAX_MESSAGE_LENGTH).toWellFormed() };
}
