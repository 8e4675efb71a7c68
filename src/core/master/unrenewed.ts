import type { SlotRecord, TaskRecord } from '../../model/records.ts';
import { dataLocation } from '../state/data-location.ts';
import type { Pass } from './master-state.ts';

// A machine that reaches the others but not the master stays alive, while its exclusive replicas are frozen for lack of
// a lease. A slot with another in-sync copy of its volume fails over without loss. Any other slot waits for the link.

/** Whether the slot's lease has been expired for another lease period on a live machine. Sets a timer to recheck. */
export function isUnrenewed({ master, ctx, now }: Pass, task: TaskRecord, record: SlotRecord): boolean {
  const { slot, state, generation } = record;
  if (state.kind !== 'assigned') return false;
  const data = dataLocation(ctx.state, task, record);
  if (data.kind !== 'replicated' || data.isShared) return false;
  const { waitMs } = ctx.granter;
  const key = { taskId: task.id, slot, generation };
  const expiresAt = Math.max(ctx.granter.expiresAt(key, now), ctx.granter.extendedUntil(key, state.node));
  const alive = data.inSync.filter((node) => master.condition(ctx, node, now).kind === 'ok');
  if (expiresAt > now || alive.length < 2 || !alive.includes(state.node)) master.unrenewedSince.delete(record);
  else if (!master.unrenewedSince.has(record)) master.unrenewedSince.set(record, now);
  const since = Math.max(master.unrenewedSince.get(record) ?? now, master.masterSince);
  master.wakes.setEarlier(`t${task.id}`, expiresAt > now ? expiresAt : Math.max(since + waitMs, now + waitMs / 4));
  return now >= since + waitMs;
}
