import type { SlotRecord, TaskRecord } from '#model/records.ts';
import { isExclusive } from '#model/task-spec.ts';
import { lastHolder } from '../state/apply-slots.ts';
import { longestGraceMs } from '../state/restarts.ts';
import type { Pass } from './master-state.ts';
import { dependentsOf, membersOf } from '../state/groups.ts';

// An exclusive replica keeps its lease while it stops, so that it gets its whole stop grace. This only postpones closing the
// generation: the next one is still assigned after closing and waiting, or after proof of death (../lease/README.md).

/** Added to the stop grace: the stop has to reach the machine, and a backup in progress has to be cancelled. */
const STOP_SLACK_MS = 15_000;

/**
 * Closes the lease of a slot that is no longer assigned, unless its replica is still stopping. In that case it returns
 * true and sets a timer to evaluate the task again.
 */
export function closeLeaseUnlessStopping({ master, ctx, now }: Pass, task: TaskRecord, slot: SlotRecord): boolean {
  const { state, generation } = slot;
  if (!isExclusive(task.spec) || task.desired !== 'running') return false;
  if (state.kind !== 'closed' && state.kind !== 'pending') return false;
  const node = lastHolder(task, slot);
  if (node === undefined) return false;
  const key = { taskId: task.id, slot: slot.slot, generation };
  const isOfEpoch = generation.epoch >= (ctx.state.cluster?.epoch ?? 0);
  // A holder does not repeat a release once the slot is closed, so a new master takes it from the record.
  if (isOfEpoch && state.cause?.kind === 'lease-released') ctx.granter.noteReleased(node, [key]);
  const canStop = isOfEpoch && master.conditionFor(ctx, { task, slot }, node, now).kind !== 'lost';
  // Its dependents stop first, each after the members of its own group.
  const afterMembersMs = (one: TaskRecord): number =>
    longestGraceMs(one) + Math.max(0, ...membersOf(ctx.state, one.spec.name).map(longestGraceMs));
  const membersMs = Math.max(0, ...dependentsOf(ctx.state, task.spec.name).map(afterMembersMs));
  const until = canStop
    ? ctx.granter.stoppingUntil(key, node, membersMs + longestGraceMs(task) + STOP_SLACK_MS, now)
    : now;
  if (now < until) master.wakes.setEarlier(`t${task.id}`, until);
  else ctx.granter.close(key, node, now);
  return now < until;
}
