import { compareGeneration, type Generation, sameBase } from '../../model/generation.ts';
import type { SlotRecord, TaskRecord } from '../../model/records.ts';
import { isExclusive } from '../../model/task-spec.ts';

/** Whether the records say that a provisional replica is no longer the one to run. */
export function hasLost(slot: SlotRecord, provisional: Generation): boolean {
  if (!sameBase(slot.generation, provisional)) return compareGeneration(slot.generation, provisional) > 0;
  return slot.dropped !== undefined && compareGeneration(provisional, slot.dropped) <= 0;
}

/** It may still be adopted, or dropped: the master has not settled it yet. */
export function isOpenProvisional(task: TaskRecord, slot: SlotRecord, generation: Generation): boolean {
  if (generation.provisional === undefined || !sameBase(slot.generation, generation)) return false;
  if (isExclusive(task.spec) || task.desired !== 'running' || hasLost(slot, generation)) return false;
  return slot.state.kind !== 'finished' && slot.state.kind !== 'failed';
}
