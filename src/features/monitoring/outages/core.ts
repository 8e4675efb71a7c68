import type { FeatureCore } from '#core/peer/feature.ts';
import { addEvent, decided, putTask } from '#core/state/change.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { peerName } from '#core/state/peer-name.ts';
import { slotLabel } from '#core/state/preemption.ts';
import { OK, refused } from '#core/state/results.ts';
import { sameGeneration } from '#model/generation.ts';
import { describeOutage, OutageReportSchema } from '#model/outage.ts';
import { Closed, GenerationSchema, SlotNumber, TaskIdSchema } from '#model/record-schemas.ts';

/** Adds an outage to the task's history and to the events. No decision depends on outages, so a late report is accepted too. */
export const recordOutage = defineCommand({
  name: 'outage.ended',
  schema: Closed({ taskId: TaskIdSchema, slot: SlotNumber, generation: GenerationSchema, outage: OutageReportSchema }),
  apply(change, { taskId, slot, generation, outage }) {
    const { state, by: node } = change;
    const task = state.tasks.get(taskId);
    if (task?.slots[slot] === undefined) return refused('not_found', `no slot ${slot} of task ${taskId}`);
    if (
      task.decisions.some(
        (d) => d.outage && d.slot === slot && d.generation && sameGeneration(d.generation, generation),
      )
    )
      return refused('stale', 'the outage is already recorded');
    const reason = describeOutage(outage, peerName(state, outage.previousNode));
    const draft = { slot, what: 'recovered', generation, node, reason, evidence: [], outage } as const;
    putTask(change, task, decided(change, task, draft));
    const label = slotLabel(task, slot);
    addEvent(change, 'slot.recovered', label, `${label} on ${peerName(state, node)} is ${reason}`);
    return OK;
  },
});

export const outagesCore: FeatureCore = { commands: [recordOutage] };
