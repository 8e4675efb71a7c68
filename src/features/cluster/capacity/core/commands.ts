import { type Static, Type } from 'typebox';
import { putTask, withSlot } from '#core/state/change.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { peerName } from '#core/state/peer-name.ts';
import { closeVictims, evict, evictionRefusal } from '#core/state/preemption.ts';
import { OK, refused } from '#core/state/results.ts';
import { describeMove } from '#model/cause.ts';
import { sameGeneration } from '#model/generation.ts';
import { LIMITS } from '#model/limits.ts';
import { MeasuredNeed } from '#model/needs.ts';
import { Closed, GenerationSchema, NodeIdSchema, SlotNumber, TaskIdSchema } from '#model/record-schemas.ts';
import { MAX_NEEDS_PER_COMMAND } from '../model.ts';

/** A task that has been removed meanwhile is skipped. */
export const recordNeeds = defineCommand({
  name: 'task.needs',
  schema: Closed({
    items: Type.Array(Closed({ taskId: TaskIdSchema, need: MeasuredNeed }), { maxItems: MAX_NEEDS_PER_COMMAND }),
  }),
  apply(change, { items }) {
    for (const { taskId, need } of items) {
      const task = change.state.tasks.get(taskId);
      if (task !== undefined) putTask(change, task, { ...task, need });
    }
    return OK;
  },
});

const Assignment = { taskId: TaskIdSchema, slot: SlotNumber, generation: GenerationSchema };
const Remedy = Type.Union([
  Closed({ kind: Type.Literal('move'), to: NodeIdSchema }),
  Closed({
    kind: Type.Literal('evict'),
    evicts: Type.Array(Closed(Assignment), { minItems: 1, maxItems: LIMITS.victimsPerAssignment }),
  }),
  Closed({ kind: Type.Literal('pause') }),
]);
const Relief = Closed({ ...Assignment, remedy: Remedy });
export type Relief = Static<typeof Relief>;

/** The proposer keeps killing this replica for lack of memory. For a group, the slot is that of its owner. */
export const relieveMemory = defineCommand({
  name: 'slot.out-of-memory',
  schema: Relief,
  apply(change, { taskId, slot, generation, remedy }) {
    const { state, by: node } = change;
    const task = state.tasks.get(taskId);
    const record = task?.slots[slot];
    const slotState = record?.state;
    if (
      !task ||
      !record ||
      slotState?.kind !== 'assigned' ||
      slotState.node !== node ||
      !sameGeneration(record.generation, generation)
    )
      return refused('stale', `slot ${slot} of ${taskId} has left the machine`);
    if (remedy.kind === 'move') {
      if (remedy.to === node || !state.peers.has(remedy.to)) return refused('refused', 'the target is no other member');
      const move = { to: remedy.to, outOfMemory: true } as const;
      putTask(change, task, withSlot(task, { ...record, state: { ...slotState, move } }));
    } else if (remedy.kind === 'evict') {
      const eviction = { evicts: remedy.evicts, node, slot };
      const stale = evictionRefusal(state, task, eviction);
      if (stale !== undefined) return stale;
      closeVictims(change, task, eviction);
    } else {
      const cause = { kind: 'out-of-memory' } as const;
      evict(change, task, slot, { cause, reason: describeMove(cause, peerName(state, node)) });
    }
    return OK;
  },
});
