import type { Peer } from '#core/peer/peer.ts';
import { granteeId, hostAccessOf, ownGrants } from '#core/state/host-grants.ts';
import { granteeOf } from '#model/host-access.ts';
import { bindsSocket, preferringView } from '#model/task-socket-view.ts';
import type { TaskSpec } from '#model/task-spec.ts';

/**
 * Gives a bind of the engine's socket the view instead, unless a machine allows every task the real one. A stack's own grant does
 * not count, since it may be for another of its services. The choice is stored in the spec, so a failover never changes it. A task
 * that has the real socket keeps it: the machine that allows it may only be down.
 */
export function withDefaultSocketView(
  peer: Pick<Peer, 'state' | 'facts'>,
  spec: TaskSpec,
  before: TaskSpec | undefined,
): TaskSpec {
  const state = peer.state();
  if (!bindsSocket(spec) || (before && bindsSocket(before))) return spec;
  if (ownGrants.get(state, granteeId(granteeOf(spec)))?.realSocket?.includes(spec.name)) return spec;
  const isAllowed = [...state.peers.keys()].some((id) =>
    hostAccessOf(state, peer.facts().get(id))?.allow.includes('engine-socket'),
  );
  return isAllowed ? spec : preferringView(spec);
}
