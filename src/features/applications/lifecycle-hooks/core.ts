import { Type } from 'typebox';
import type { FeatureCore } from '#core/peer/feature.ts';
import { putTask } from '#core/state/change.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { preStartStatus, servesSlot } from '#core/state/pre-start.ts';
import { OK, refused } from '#core/state/results.ts';
import { sameGeneration } from '#model/generation.ts';
import { Closed, GenerationSchema, TaskIdSchema, Whole } from '#model/record-schemas.ts';
import { isSameService } from '#core/state/restarts.ts';

/** Reserves the task's `preStart` steps for one replica or, with `hasSucceeded`, records that they are done. */
export const recordPreStart = defineCommand({
  name: 'task.pre-start',
  schema: Closed({
    taskId: TaskIdSchema,
    slot: Whole(),
    generation: GenerationSchema,
    specVersion: Whole(),
    hasSucceeded: Type.Boolean(),
  }),
  apply(change, { taskId, ...body }) {
    const { state, by, at, index } = change;
    const task = state.tasks.get(taskId);
    const slot = task?.slots[body.slot];
    if (task === undefined || slot === undefined) return refused('not_found', `${taskId} has no slot ${body.slot}`);
    const isOpen = slot.state.kind === 'assigned' && sameGeneration(slot.generation, body.generation);
    if (!isOpen || !isSameService(state, { taskId, ...body })) return refused('stale', 'the replica has been replaced');
    const status = preStartStatus(state, task, body.slot);
    const isOwn = status.kind === 'running' && status.slot === body.slot;
    if (status.kind === 'succeeded' && body.hasSucceeded) return OK;
    if (status.kind !== 'due' && !isOwn) return refused('stale', 'another replica has run the steps');
    const others = (task.preStartRuns ?? []).filter((run) => !servesSlot(task, run, body.slot));
    putTask(change, task, { ...task, preStartRuns: [...others, { ...body, node: by, at, index }] });
    return OK;
  },
});

export const lifecycleHooksCore: FeatureCore = { commands: [recordPreStart] };
