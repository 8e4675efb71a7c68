import type { MoveCause } from '#model/cause.ts';
import type { ApplyResult, Command } from '#model/commands.ts';
import { sameGeneration } from '#model/generation.ts';
import type { TaskId } from '#model/ids.ts';
import type { SlotRecord, SlotState, TaskRecord } from '#model/records.ts';
import { isInTestStack } from '#model/test-stacks.ts';
import { type DecisionDraft, decided, putTask, withSlot } from './change.ts';
import { groupOwner, membersOf } from './groups.ts';
import { refused } from './results.ts';
import type { BatchJob, Change, ClusterState } from './types.ts';

// Applies the evictions of a `slot.assign`. The victims are closed in the same log entry, so either both happen or
// neither, and no other slot can take the freed capacity.

/** Puts every job below every service: priorities run from -1000 to 1000. */
const JOB_OFFSET = 2001;
/** Below every job, so a test stack is placed and started last, and evicts nothing. */
export const TEST_STACK_PRIORITY = -2 * JOB_OFFSET;

type Assign = Pick<Extract<Command, { type: 'slot.assign' }>, 'evicts' | 'node' | 'slot'>;

export function jobOf(state: ClusterState, id: TaskId): BatchJob | undefined {
  for (const hook of state.catalog.hooks) {
    const job = hook.jobOf?.(state, id);
    if (job !== undefined) return job;
  }
  return undefined;
}

/** The priority by which a task is placed and evicted. A group moves as a whole, so it has that of its highest task. */
export function effectivePriority(state: ClusterState, task: TaskRecord): number {
  if (isInTestStack(task.spec)) return TEST_STACK_PRIORITY;
  const job = jobOf(state, task.id);
  if (job !== undefined) return job.priority - JOB_OFFSET;
  const owner = groupOwner(state, task.spec) ?? task;
  const members = membersOf(state, owner.spec.name).filter(({ desired }) => desired === 'running');
  return Math.max(owner.spec.priority, ...members.map(({ spec }) => spec.priority));
}

export const slotLabel = ({ spec }: TaskRecord, slot: number): string =>
  spec.replicas > 1 ? `${spec.name}.${slot}` : spec.name;

/** As `db (priority 1000)` or `render (batch job)`. */
export const withPriority = (state: ClusterState, task: TaskRecord, slot: number): string =>
  `${slotLabel(task, slot)} (${jobOf(state, task.id) ? 'batch job' : `priority ${effectivePriority(state, task)}`})`;

/** The master decided on older records, so its victims are checked again in log order. */
export function evictionRefusal(state: ClusterState, task: TaskRecord, command: Assign): ApplyResult | undefined {
  for (const { taskId, slot, generation } of command.evicts ?? []) {
    const victim = state.tasks.get(taskId);
    const record = victim?.slots[slot];
    const isThere = record?.state.kind === 'assigned' && record.state.node === command.node;
    if (victim === undefined || !isThere || !sameGeneration(record.generation, generation))
      return refused('stale', `slot ${slot} of ${taskId} has left the machine`);
    if (effectivePriority(state, victim) >= effectivePriority(state, task))
      return refused('stale', `${victim.spec.name} has no lower priority than ${task.spec.name}`);
  }
  return undefined;
}

/** Call only if there is no `evictionRefusal`. A victim with data owes a hand-over, as in a planned move. */
export function closeVictims(change: Change, task: TaskRecord, { evicts = [], slot: to }: Assign): void {
  for (const { taskId, slot } of evicts)
    evict(change, change.state.tasks.get(taskId) as TaskRecord, slot, {
      reason: `it yielded to ${withPriority(change.state, task, to)}`,
    });
}

/** Closes an assigned slot, which then needs room before it runs again, also on the same machine. */
export function evict(
  change: Change,
  victim: TaskRecord,
  slot: number,
  why: { reason: string; cause?: MoveCause },
): void {
  const record = victim.slots[slot] as SlotRecord;
  if (record.state.kind !== 'assigned') return;
  const { node, move = victim.spec.backup && { to: null } } = record.state;
  const state: SlotState = { kind: 'closed', node, at: change.at, ...why, evicted: true, ...(move && { move }) };
  const decision: DecisionDraft = { slot, what: 'closed', generation: record.generation, node, ...why, evidence: [] };
  putTask(change, victim, decided(change, withSlot(victim, { ...record, state }), decision));
}
