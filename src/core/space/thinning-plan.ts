import type { BackupRecord } from '#model/backups.ts';
import { everySecond } from '../state/backup-retention.ts';

// Chooses the backups of one history whose removal frees space. Backups share most of their chunks, so most removals free none.

/** The chunks that only these backups have. They are freed once all of the backups are gone. */
export interface SharedChunks {
  readonly backups: readonly BackupRecord[];
  readonly bytes: number;
}

export interface ThinningPlan {
  readonly backups: readonly BackupRecord[];
  /** What their removal frees. */
  readonly bytes: number;
}

/**
 * The next backups to remove, or undefined if no removal frees `minBytes`. They are every second one if that is enough, and else those
 * that free the most for their number. A backup that adds next to nothing to the gain stays. `candidates` are oldest first.
 */
export function planThinning(
  candidates: readonly BackupRecord[],
  shared: readonly SharedChunks[],
  minBytes: number,
): ThinningPlan | undefined {
  const freedBy = (removed: readonly BackupRecord[]): SharedChunks[] =>
    shared.filter(({ backups }) => backups.every((one) => removed.includes(one)));
  const planOf = (removed: readonly BackupRecord[]): ThinningPlan => ({
    backups: candidates.filter((one) => removed.includes(one)),
    bytes: freedBy(removed).reduce((sum, { bytes }) => sum + bytes, 0),
  });
  const bytesEach = ({ bytes, backups }: SharedChunks): number => bytes / backups.length;
  const isWorthwhile = (group: SharedChunks): boolean => bytesEach(group) >= Math.max(1, minBytes / candidates.length);
  const isEnough = ({ bytes }: ThinningPlan): boolean => bytes >= Math.max(1, minBytes);

  const coarser = planOf(
    freedBy(everySecond(candidates))
      .filter(isWorthwhile)
      .flatMap(({ backups }) => backups),
  );
  if (isEnough(coarser)) return coarser;
  const removed: BackupRecord[] = [];
  for (const group of freedBy(candidates)
    .filter(isWorthwhile)
    .toSorted((a, b) => bytesEach(b) - bytesEach(a))) {
    removed.push(...group.backups);
    const plan = planOf(removed);
    if (isEnough(plan)) return plan;
  }
  return undefined;
}
