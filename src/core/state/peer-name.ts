import { logHasReached } from '#model/cluster-version.ts';
import type { NodeId } from '#model/ids.ts';
import { Closed, Str, Whole } from '#model/record-schemas.ts';
import type { PeerRecord } from '#model/records.ts';
import { defineRecord } from './descriptors.ts';
import type { Change, ClusterState } from './types.ts';

const MAX_FORMER_NAMES = 256;

/** The names of removed machines, by id. Decisions, backups and settings go on referring to them. */
export const formerNames = defineRecord({
  prefix: 'former-name',
  schema: Closed({ name: Str(128), index: Whole() }),
});

export function rememberName(change: Change, { nodeId, name }: PeerRecord): void {
  if (!logHasReached(change.state, 11)) return;
  formerNames.put(change, nodeId, { name, index: change.index });
  const newestFirst = [...formerNames.all(change.state)].sort(([, a], [, b]) => b.index - a.index);
  for (const [id] of newestFirst.slice(MAX_FORMER_NAMES)) formerNames.delete(change, id);
}

export const knownName = (state: ClusterState, id: NodeId): string | undefined =>
  state.peers.get(id)?.name ?? formerNames.get(state, id)?.name;

/** A machine's name, or its id if it was removed long ago. */
export const peerName = (state: ClusterState, id: NodeId): string => knownName(state, id) ?? id;

/** A peer id in a text, unless it is part of an address. */
export const PEER_ID = /(?<!\/p2p\/)12D3KooW[1-9A-HJ-NP-Za-km-z]{44}/g;

/** For messages of layers that know only ids, such as the transport. */
export const withNames = (state: ClusterState, text: string): string =>
  text.replace(PEER_ID, (id) => peerName(state, id as NodeId));
