import type { NodeId } from '#model/ids.ts';
import type { LeaseKey } from '../lease/types.ts';
import { dataLocation } from '../state/data-location.ts';
import { needsNoData } from '../state/short-lease.ts';
import type { Pass } from './master-state.ts';
import type { MasterContext } from './types.ts';

// Decides when the master closes an exclusive slot's generation (its current assignment). Closing is final: the replica
// is killed even if its machine returns a moment later, so it is delayed. Safety does not depend on the delay.

/** How often a master that sees no majority checks again. */
const RECHECK_MS = 250;

/**
 * When a slot on a dead machine may be closed: once its lease has expired (no successor could start sooner), and one
 * lease after this master regained its majority (after a network outage, machines reconnect seconds apart). Two leases
 * at most, so that a flapping voter cannot prevent failover. An overloaded machine may only seem dead, so it keeps the slot for as
 * long as its extended lease lasts.
 */
export function mayCloseAt(pass: Pass, key: LeaseKey, node: NodeId): number {
  const { master, ctx, now } = pass;
  const member = ctx.members.get(node);
  if (member?.status !== 'dead' || !ctx.state.peers.has(node) || ctx.granter.isReleased(key, node)) return now;
  const { waitMs } = ctx.granter;
  const since = majoritySince(master.self, ctx);
  // Remembered, because the voters may change meanwhile: the missing machine may lose its vote.
  master.reconnectingUntil = Math.max(
    master.reconnectingUntil,
    since === undefined ? now + RECHECK_MS : since + waitMs,
  );
  const latest = Math.max(member.since, master.masterSince) + 2 * waitMs;
  const expiresAt = hasOtherCopy(pass, key) ? ctx.granter.expiresSoonestAt(key, now) : ctx.granter.expiresAt(key, now);
  return Math.max(
    ctx.granter.extendedUntil(key, node),
    Math.min(latest, Math.max(expiresAt, master.reconnectingUntil)),
  );
}

/** Whether a successor could start now without data loss. Only then does a short lease allow an earlier close. */
function hasOtherCopy({ master, ctx, now }: Pass, key: LeaseKey): boolean {
  const task = ctx.state.tasks.get(key.taskId);
  if (task !== undefined && needsNoData(ctx.state, task)) return true;
  const data = task && dataLocation(ctx.state, task, task.slots[key.slot]);
  const isUsable = (node: NodeId): boolean =>
    master.condition(ctx, node, now).kind !== 'lost' && ctx.state.peers.get(node)?.availability === 'active';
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
