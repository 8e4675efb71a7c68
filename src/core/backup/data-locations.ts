import { type BackupRecord, dataSetOf, newestBackup } from '../../model/backups.ts';
import { sameGeneration } from '../../model/generation.ts';
import { lastHolder } from '../state/state.ts';
import type { NodeId } from '../../model/ids.ts';
import type { SlotRecord, TaskRecord } from '../../model/records.ts';
import type { DataPlaces } from '../scheduling/types.ts';
import type { ClusterState } from '../state/types.ts';

/** Tells the scheduler which machines have a slot's data. Empty for a task without a backup policy. */
export function dataOf(state: ClusterState, task: TaskRecord, slot: SlotRecord): { readonly data?: DataPlaces } {
  if (task.spec.backup === undefined) return {};
  const newest = newestBackup(state.dataSets.get(dataSetOf(task.spec.name, slot.slot)));
  const data = {
    ranLast: ranLast(task, slot, newest),
    holders: newest?.holders ?? [],
    sizeBytes: newest?.sizeBytes ?? 0,
  };
  // The slot moved and has not been backed up since, so its previous machine still has the data restored.
  const hasMoved = newest !== undefined && !newest.chosen && newest.source !== data.ranLast;
  return { data: hasMoved ? { ...data, ahead: newest.source } : data };
}

/** The machine whose data is usable as it is: it ran the last generation, and no operator chose other data. */
function ranLast(task: TaskRecord, slot: SlotRecord, newest: BackupRecord | undefined): NodeId | undefined {
  const ofLast = newest !== undefined && sameGeneration(newest.generation, slot.generation);
  if (ofLast && newest.chosen) return undefined;
  return lastHolder(task, slot) ?? (ofLast ? newest.source : undefined);
}
