import type { MonoMs, NodeId } from '../../model/ids.ts';
import type { LeaseKey } from '../lease/types.ts';
import { dataLocation } from '../state/data-location.ts';
import type { MasterState } from './master-state.ts';
import type { MasterContext } from './types.ts';

// Closing a generation is final: its replica is killed even if its machine is back a moment later. These delays avoid that
// after a short outage. Safety does not depend on them.

/** How often a master that sees no majority checks again. */
const RECHECK_MS = 250;

/**
 * When an exclusive slot on a machine that seems dead may be closed: once its lease has expired (no successor could start
 * sooner anyway), and one lease after this master regained its majority (after an outage of the whole network, machines
 * reconnect seconds apart). Two leases at most, so that a flapping voter cannot prevent failover.
 */
export function mayCloseAt(m: MasterState, ctx: MasterContext, key: LeaseKey, node: NodeId, now: MonoMs): number {
  const member = ctx.members.get(node);
  if (member?.status !== 'dead' || !ctx.state.peers.has(node) || ctx.granter.isReleased(key, node)) return now;
  const { waitMs } = ctx.granter;
  const since = majoritySince(m.self, ctx);
  // Remembered, because the voters may change meanwhile: the missing machine may lose its vote.
  m.reconnectingUntil = Math.max(m.reconnectingUntil, since === undefined ? now + RECHECK_MS : since + waitMs);
  const latest = Math.max(member.since, m.masterSince) + 2 * waitMs;
  const expiresAt = hasOtherCopy(m, ctx, key, now)
    ? ctx.granter.expiresSoonestAt(key, now)
    : ctx.granter.expiresAt(key, now);
  return Math.min(latest, Math.max(expiresAt, m.reconnectingUntil));
}

/** Whether a successor could start now and lose nothing. If not, a short lease is no reason to give the replica up sooner. */
function hasOtherCopy(m: MasterState, ctx: MasterContext, key: LeaseKey, now: MonoMs): boolean {
  const task = ctx.state.tasks.get(key.taskId);
  const data = task && dataLocation(ctx.state, task, task.slots[key.slot]);
  const isUsable = (node: NodeId): boolean =>
    m.condition(ctx, node, now).kind !== 'lost' && ctx.state.peers.get(node)?.availability === 'active';
  return data?.kind === 'replicated' && data.inSync.some(isUsable);
}

/** Since when a majority of the voters has been alive in this peer's view. Undefined if it is not. */
function majoritySince(self: NodeId, ctx: MasterContext): number | undefined {
  const { voters } = ctx.consensus.membership;
  const aliveSince = voters.flatMap((id) => {
    if (id === self) return [Number.NEGATIVE_INFINITY];
    const member = ctx.members.get(id);
    return member?.status === 'alive' ? [member.since] : [];
  });
  return aliveSince.sort((a, b) => a - b)[Math.floor(voters.length / 2)];
}
