import { logHasReached } from '#model/cluster-version.ts';
import { sameGeneration } from '#model/generation.ts';
import { Closed, GenerationSchema, SlotNumber, TaskIdSchema } from '#model/record-schemas.ts';
import type { SlotRecord } from '#model/records.ts';
import { putTask, withSlot } from '../state/change.ts';
import { defineCommand } from '../state/descriptors.ts';
import { OK, refused } from '../state/results.ts';
import { isShuttingDown, SHUTDOWN_WAIT_VERSION } from '../state/shutdown.ts';
import type { ClusterState } from '../state/types.ts';

/** A machine that shuts down stops its replicas while their slots are still assigned to it. */
const mayRun = (state: ClusterState, { state: slotState }: SlotRecord): boolean =>
  slotState.kind === 'assigned' &&
  !(logHasReached(state, SHUTDOWN_WAIT_VERSION) && isShuttingDown(state, slotState.node));

/**
 * A machine reports that all writes of a slot's stopped replica are in the newest backup. Only then may a task that waits
 * for its machine start again without it.
 */
export const recordSaved = defineCommand({
  name: 'backup.saved',
  schema: Closed({ taskId: TaskIdSchema, slot: SlotNumber, generation: GenerationSchema }),
  apply(change, { taskId, slot: index, generation }) {
    const task = change.state.tasks.get(taskId);
    const slot = task?.slots[index];
    if (!task || !slot || mayRun(change.state, slot) || !sameGeneration(slot.generation, generation))
      return refused('stale', 'the slot is gone or runs again');
    putTask(change, task, withSlot(task, { ...slot, saved: true }));
    return OK;
  },
});
