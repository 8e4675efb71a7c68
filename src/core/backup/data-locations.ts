import { type BackupRecord, dataSetOf, newestBackup } from '../../model/backups.ts';
import { sameGeneration } from '../../model/generation.ts';
import { lastHolder } from '../state/state.ts';
import type { NodeId } from '../../model/ids.ts';
import type { SlotRecord, TaskRecord } from '../../model/records.ts';
import type { DataPlaces } from '../scheduling/types.ts';
import type { ClusterState } from '../state/types.ts';

/** Where a slot's data is, for the scheduler; nothing of a task without backup. */
export function dataOf(state: ClusterState, task: TaskRecord, slot: SlotRecord): { readonly data?: DataPlaces } {
  if (task.spec.backup === undefined) return {};
  const newest = newestBackup(state.dataSets.get(dataSetOf(task.spec.name, slot.slot)));
  const data = { ranLast: ranLast(task, slot, newest), holders: newest?.holders ?? [] };
  // Moved, and nothing backed up since: the machine that it left keeps the data in place.
  const isLeft = newest !== undefined && !newest.chosen && newest.source !== data.ranLast;
  return { data: isLeft ? { ...data, ahead: newest.source } : data };
}

/** The machine whose own data may be used as it is: it ran the slot's last generation, and no operator chose other data since. */
function ranLast(task: TaskRecord, slot: SlotRecord, newest: BackupRecord | undefined): NodeId | undefined {
  const ofLast = newest !== undefined && sameGeneration(newest.generation, slot.generation);
  if (ofLast && newest.chosen) return undefined;
  return lastHolder(task, slot) ?? (ofLast ? newest.source : undefined);
}
