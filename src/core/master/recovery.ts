import type { Command } from '../../model/commands.ts';
import type { MonoMs, NodeId } from '../../model/ids.ts';
import type { ClusterRecord } from '../../model/records.ts';
import { peerName } from '../state/peer-name.ts';
import type { MasterContext } from './types.ts';

// After a recovery by force: which machines of the epochs before are of this one now, and whether exclusive tasks must wait.

/** Since when the epochs before can grant nothing any more: what they granted until then runs on for as long as a lease. */
export interface EpochBar {
  /** The cluster's record as it is now. True: exclusive tasks are to be looked at again. */
  follow(cluster: ClusterRecord | undefined, now: MonoMs): boolean;
  /** Minus infinity in a cluster that was never recovered. */
  settledAt(): number;
}

/** Outlives terms: who becomes master has known the records for longer than it leads. */
export function createEpochBar(): EpochBar {
  let last: ClusterRecord | undefined;
  let settledAt = Number.NEGATIVE_INFINITY;
  return {
    follow: (cluster, now) => {
      if (cluster === last) return false;
      const before = last;
      last = cluster;
      if (cluster?.parents === undefined) return false;
      // Waiting tasks name the machines that are not accounted for.
      if (cluster.unsettled !== undefined) return true;
      if (before?.epochId === cluster.epochId && before.unsettled === undefined) return false;
      settledAt = now;
      return true;
    },
    settledAt: () => settledAt,
  };
}

/** Why no exclusive slot is granted yet; undefined when the epoch before can grant nothing any more. */
export function exclusiveBar(ctx: Pick<MasterContext, 'state'>): string | undefined {
  const unsettled = ctx.state.cluster?.unsettled;
  if (unsettled === undefined) return undefined;
  const missing = unsettled.machines.filter((id) => !unsettled.accounted.includes(id));
  const names = missing.map((id) => peerName(ctx.state, id)).join(', ');
  return `the cluster was recovered by force, and ${names} may still run it: let them return, or name the dead: task-org cluster recover --force --dead NODE`;
}

/** Whether it reads this log, by what it says of itself: in a cluster that was recovered some may be of another epoch. */
export function isOfEpoch(ctx: Pick<MasterContext, 'state' | 'facts'>, id: NodeId): boolean {
  const { cluster } = ctx.state;
  return cluster?.parents === undefined || ctx.facts.get(id)?.epoch?.id === cluster.epochId;
}

/** Machines of the epochs before that live in this one, and are not yet counted. */
export function accountFor(ctx: MasterContext, self: NodeId): Command[] {
  const cluster = ctx.state.cluster;
  if (cluster?.unsettled === undefined) return [];
  const { machines, accounted } = cluster.unsettled;
  // Nobody is a member to itself, and the master need not be the one that recovered.
  const isThere = (id: NodeId): boolean => id === self || ctx.members.get(id)?.status === 'alive';
  const nodes = machines.filter((id) => !accounted.includes(id) && isThere(id) && isOfEpoch(ctx, id));
  return nodes.length === 0 ? [] : [{ type: 'cluster.account', by: self, at: ctx.wall, nodes, how: 'of this epoch' }];
}
