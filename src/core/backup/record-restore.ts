import { dataSetOrNew } from '../state/apply-data.ts';
import { addEvent, decided, putDataSet, putTask, withSlot } from '../state/change.ts';
import { defineCommand } from '../state/descriptors.ts';
import { peerName } from '../state/peer-name.ts';
import { OK, refused } from '../state/results.ts';
import type { Change } from '../state/types.ts';
import { dataSetOf } from '#model/backups.ts';
import { logHasReached } from '#model/cluster-version.ts';
import { isLossOf, MAX_FAILOVERS, mayHaveLostWrites } from '#model/failovers.ts';
import { type Generation, sameGeneration } from '#model/generation.ts';
import type { NodeId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { Closed, GenerationSchema, SlotNumber, TaskIdSchema } from '#model/record-schemas.ts';
import type { SlotRecord, TaskRecord } from '#model/records.ts';
import { describeRestore, type RestoreReport, RestoreReportSchema } from '#model/restore-report.ts';
import { UNDO_POINTS_VERSION } from '#model/undo-points.ts';

/** False for a move, whose previous replica handed everything over, and for a start on the machine's own data. */
function isFailover({ state }: SlotRecord, generation: Generation, report: RestoreReport, node: NodeId): boolean {
  if (report.source === 'local' && report.previousNode === node) return false;
  if (mayHaveLostWrites(report) || generation.provisional !== undefined) return true;
  return state.kind === 'assigned' && state.previous !== undefined && !state.previous.released;
}

/** At the limit, the oldest failover that is no problem gives way, or else the oldest. */
function recordFailover(change: Change, task: TaskRecord, slot: number, report: RestoreReport): void {
  const { state, index, at, by: node } = change;
  if (!logHasReached(state, UNDO_POINTS_VERSION) || task.spec.backup === undefined) return;
  const id = dataSetOf(task.spec.name, slot);
  if (!state.dataSets.has(id) && (!mayHaveLostWrites(report) || state.dataSets.size >= LIMITS.dataSets)) return;
  const set = dataSetOrNew(state, task, id);
  const { failovers = [] } = set;
  const dispensable = failovers.find((one) => one.isSeen || !mayHaveLostWrites(one)) ?? failovers[0];
  const kept = failovers.length < MAX_FAILOVERS ? failovers : failovers.filter((one) => one !== dispensable);
  const isSeen = set.branches.some((one) => one.setAsideAt && !one.isUndoPoint && !one.isSeen && isLossOf(one, report));
  putDataSet(change, { ...set, failovers: [...kept, { ...report, index, at, node, ...(isSeen && { isSeen }) }] });
}

/** Records a restore report on the slot, in the task's history, as an event, and with the data if it is of a failover. No decision depends on it. */
export const recordRestore = defineCommand({
  name: 'backup.restored',
  schema: Closed({
    taskId: TaskIdSchema,
    slot: SlotNumber,
    generation: GenerationSchema,
    restore: RestoreReportSchema,
  }),
  apply(change, { taskId, slot: index, generation, restore }) {
    const task = change.state.tasks.get(taskId);
    const slot = task?.slots[index];
    if (task === undefined || slot === undefined) return refused('not_found', `no slot ${index} of task ${taskId}`);
    if (![slot.generation, slot.grewFrom].some((one) => one !== undefined && sameGeneration(one, generation)))
      return refused('stale', 'the slot has another generation');
    const known = slot.restore;
    if (known?.source === restore.source && known.backup?.root === restore.backup?.root)
      return refused('stale', 'the restore is already recorded');

    const nameOf = (id: NodeId): string => peerName(change.state, id);
    const node = change.by;
    const reason = describeRestore(restore, nameOf(restore.previousNode), restore.previousNode === node);
    const draft = { slot: index, what: 'restored', generation: slot.generation, node, reason, evidence: [] } as const;
    putTask(change, task, decided(change, withSlot(task, { ...slot, restore }), { ...draft, restore }));
    if (isFailover(slot, generation, restore, node)) recordFailover(change, task, index, restore);
    const subject = task.spec.replicas > 1 ? `${task.spec.name}.${index}` : task.spec.name;
    addEvent(change, 'slot.restored', subject, `${subject} on ${nameOf(node)} ${reason}`, { restore });
    return OK;
  },
});
