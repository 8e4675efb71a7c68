import { thinnedTimes } from '#core/state/backup-retention.ts';
import { sparedBackups } from '#core/state/backup-watch.ts';
import type { DataSetRecord } from '#model/backups.ts';
import type { TaskRecord } from '#model/records.ts';
import type { HeldView } from './hold-text.ts';
import type { TaskDataView } from './schemas-data.ts';

// Which backups are kept beyond their policy, and which are missing from it.

export function viewHolds(set: DataSetRecord | undefined): HeldView[] {
  const held = (set?.backups ?? []).flatMap(({ root, held }) => (held ? [{ backup: root, ...held }] : []));
  if (set?.heldOffsite === undefined) return held;
  const { root, cause, reason, goodAt = 0 } = set.heldOffsite;
  return [...held, { backup: root, cause, reason, offsiteAt: goodAt }];
}

/** Whether thinning spares the backup although it is not held. */
const isSpared = (set: DataSetRecord, root: string): boolean =>
  sparedBackups(set.watch).some((one) => one.root === root) && !set.backups.some((b) => b.root === root && b.held);

export function viewThinning(
  sets: readonly (DataSetRecord | undefined)[],
  { spec }: TaskRecord,
): Pick<TaskDataView, 'thinned' | 'spared'> {
  const known = sets.filter((set) => set !== undefined);
  const times = known.flatMap((set) => thinnedTimes(set, spec.backup));
  const spared = known.flatMap((set) => set.backups.flatMap(({ root }) => (isSpared(set, root) ? root : [])));
  return {
    ...(times.length > 0 && { thinned: { backups: times.length, oldestAt: Math.min(...times) } }),
    ...(spared.length > 0 && { spared }),
  };
}
