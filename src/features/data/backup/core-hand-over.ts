import { Type } from 'typebox';
import { putTask, withSlot } from '#core/state/change.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { OK, refused } from '#core/state/results.ts';
import { sameGeneration } from '#model/generation.ts';
import { wallMs } from '#model/ids.ts';
import { Closed, GenerationSchema, TaskIdSchema } from '#model/record-schemas.ts';

export const MAX_EXTENSION_MS = 120_000;

/**
 * Postpones the moment at which the master gives up on an evacuated slot's hand-over, which it counts from the slot's closing.
 * A duration, because the clock of a faulty machine may be wrong.
 */
export const extendHandOver = defineCommand({
  name: 'backup.hand-over-extended',
  schema: Closed({
    taskId: TaskIdSchema,
    slot: Type.Integer({ minimum: 0 }),
    generation: GenerationSchema,
    byMs: Type.Integer({ minimum: 0, maximum: MAX_EXTENSION_MS }),
  }),
  apply: (change, { taskId, slot: index, generation, byMs }) => {
    const task = change.state.tasks.get(taskId);
    const slot = task?.slots[index];
    if (task === undefined || slot === undefined) return refused('not_found', `task ${taskId} has no slot ${index}`);
    const { state } = slot;
    if (state.kind !== 'closed' || state.released || !sameGeneration(slot.generation, generation))
      return refused('stale', 'the slot does not wait for this hand-over');
    putTask(change, task, withSlot(task, { ...slot, state: { ...state, at: wallMs(state.at + byMs) } }));
    return OK;
  },
});
