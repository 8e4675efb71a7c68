import type { ClusterState } from '#core/state/types.ts';
import { logHasReached } from '#model/cluster-version.ts';
import { hasNetwork, machines } from '#features/network/service-network/core.ts';
import { FIXED_ADDRESSES_VERSION } from '#features/network/service-network/model.ts';
import { type StackNetwork, stacks, stackTasks } from '../model.ts';

// Earlier releases ignored `ipv4_address`, `internal` and macvlan, and a stack that they deployed may depend on that.

const hasServiceNetwork = (state: ClusterState): boolean => machines.all(state).size > 0;

/** Tells whether `ipv4_address`, `internal` and macvlan apply to the stack's networks without `enforce: true`. */
export const enforcesNetworks = (state: ClusterState, stack: string): boolean =>
  stackTasks(state, stack).some(({ spec }) => spec.service !== undefined && !spec.oneOff)
    ? stacks.get(state, stack)?.enforcesNetworks === true
    : logHasReached(state, FIXED_ADDRESSES_VERSION) && hasServiceNetwork(state);

export function stackNetwork(state: ClusterState, stack: string, name: string): StackNetwork {
  const all = [...state.tasks.values()].flatMap(({ spec }) =>
    (spec.networks ?? []).flatMap((one) =>
      one.name === name && !spec.oneOff ? { ...one, isOwn: spec.stack === stack } : [],
    ),
  );
  const [own, others] = [all.filter(({ isOwn }) => isOwn), all.filter(({ isOwn }) => !isOwn)];
  const isDeployedWithout =
    own.length > 0 &&
    !own.some(
      ({ address, internal, lan, icc, masquerade }) => (address ?? internal ?? lan ?? icc ?? masquerade) !== undefined,
    );
  const defining = others.length > 0 ? others : own;
  const deployed = isDeployedWithout && !enforcesNetworks(state, stack) ? 'deployed' : undefined;
  const obstacle = hasServiceNetwork(state) ? deployed : 'no-service-network';
  return {
    exists: hasNetwork(state, name),
    internal: defining.some(({ internal }) => internal),
    lan: all.some(({ lan }) => lan),
    ...(defining.some(({ icc }) => icc === false) && { icc: false }),
    ...(defining.some(({ masquerade }) => masquerade === false) && { masquerade: false }),
    ...(obstacle && { obstacle }),
  };
}
