import type { NodeId } from '../../model/ids.ts';
import { slotText } from '../lease/keys.ts';
import { place } from '../scheduling/scheduling.ts';
import type { Candidate, Placement, PlacementRequest } from '../scheduling/types.ts';
import type { ClusterState } from '../state/types.ts';
import { createFleet, type Fleet } from './fleet.ts';
import type { MasterContext } from './types.ts';
import { withGroups } from './groups.ts';
import { withHostPins } from '../state/host-pins.ts';

/** The reservations that the records hold. */
export function fleetOf(state: ClusterState): Fleet {
  const fleet = createFleet();
  for (const [node, slots] of state.assignments)
    for (const ref of slots.values()) fleet.hold(slotText(ref), node, state.tasks.get(ref.taskId), false);
  return fleet;
}

/**
 * Placement for the master, the caretaker and what-if alike. Returns the results by `TASK.SLOT`, and reserves them in `fleet`.
 * A reachable machine that takes no tasks, or is not `only`, still supplies its images.
 */
export function placeOnCluster(
  ctx: Pick<MasterContext, 'state' | 'facts'>,
  requests: readonly PlacementRequest[],
  on: { readonly fleet: Fleet; readonly isReachable: (id: NodeId) => boolean; readonly only?: NodeId | undefined },
  schedule: (...args: Required<Parameters<typeof place>>) => readonly Placement[] = place,
): Map<string, Placement> {
  const candidates: Candidate[] = [];
  const imagesElsewhere: string[] = [];
  for (const id of ctx.state.peers.keys()) {
    if (!on.isReachable(id)) continue;
    const candidate = (on.only ?? id) === id ? on.fleet.candidate(ctx, id) : undefined;
    if (candidate !== undefined) candidates.push(candidate);
    else imagesElsewhere.push(...(ctx.facts.get(id)?.images ?? []));
  }
  const grouped = withHostPins(ctx.state, withGroups(ctx.state, requests));
  return new Map(
    schedule(grouped, candidates, { imagesElsewhere }).map((p) => [`${p.request.taskId}.${p.request.slot}`, p]),
  );
}
