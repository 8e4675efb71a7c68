import type { NodeId } from '../../model/ids.ts';
import type { ClusterState } from './types.ts';

/** The id stands in for the name of a machine that is no longer a member. */
export const peerName = (state: ClusterState, id: NodeId): string => state.peers.get(id)?.name ?? id;
