import type { BackupRecord, DataLoss, DataSetRecord, DataSize } from '#model/backups.ts';
import { MIN_LOSS as MIN_EPISODE } from './backup-watch.ts';

// Notices that most of the data is gone from one backup to the next, whatever the age of its files. Every peer evaluates these
// functions while it applies the log, so a change of their results needs a new records version.

/** A measure is "far below" another if it is less than 1/FACTOR of it and at least MIN_LOSS smaller. */
const FACTOR = 4;
const MIN_LOSS: DataSize = { files: 8, sizeBytes: 1024 * 1024 };
/** Longer than a week, so that a weekly cleanup stays expected. */
const LOW_MARK_MS = 8 * 86_400_000;
const MEASURES = ['files', 'sizeBytes'] as const;

/** Excludes process memory, which only some backups of a task contain. */
const sizeOf = ({ files, sizeBytes, memory }: BackupRecord): DataSize => ({
  files: Math.max(0, files - (memory?.files ?? 0)),
  sizeBytes: Math.max(0, sizeBytes - (memory?.sizeBytes ?? 0)),
});

function isFarBelow(now: DataSize, before: DataSize, measure: keyof DataSize): boolean {
  if (measure === 'files' && now.files === 0) return before.files > 0;
  // The backup of a process task with empty volumes still contains the links to them, so it has files but no bytes.
  if (measure === 'files' && now.sizeBytes === 0 && before.sizeBytes > 0 && now.files < before.files) return true;
  return now[measure] * FACTOR < before[measure] && before[measure] - now[measure] >= MIN_LOSS[measure];
}

/** Whether half of the data has gone with a few settled files, too few for an episode. */
function hasLostLargeFiles(before: DataSize, now: DataSize, loss: DataLoss | undefined): boolean {
  // Only a measurement of records version 15 has that time.
  if (loss?.modifiedAt === undefined || loss.lost.files >= MIN_EPISODE.files) return false;
  const goneBytes = Math.min(loss.lost.sizeBytes, before.sizeBytes - now.sizeBytes);
  return goneBytes >= Math.max(before.sizeBytes / 2, MIN_LOSS.sizeBytes);
}

/**
 * Undefined unless `next` is far smaller than `former`. A queue or a log shrinks regularly, so `lowMark` records how
 * small the data has recently been. `drop` has the sizes as text, and is empty for one that does not end far below that mark.
 */
export function shrinkage(
  { lowMark }: DataSetRecord,
  former: BackupRecord,
  next: BackupRecord,
): { readonly lowMark: NonNullable<DataSetRecord['lowMark']>; readonly drop: string } | undefined {
  const before = sizeOf(former);
  const now = sizeOf(next);
  const { files = 0, sizeBytes = 0 } = next.loss?.transient ?? {};
  const lasting = { files: Math.max(0, before.files - files), sizeBytes: Math.max(0, before.sizeBytes - sizeBytes) };
  const dropped = MEASURES.filter((measure) => isFarBelow(now, lasting, measure));
  if (hasLostLargeFiles(lasting, now, next.loss)) dropped.push('sizeBytes');
  if (dropped.length === 0) return undefined;
  const known = lowMark !== undefined && Math.abs(next.at - lowMark.at) < LOW_MARK_MS ? lowMark : undefined;
  const isExpected = known !== undefined && !dropped.some((measure) => isFarBelow(now, known, measure));
  const lowest = (measure: keyof DataSize): number => Math.min(now[measure], known?.[measure] ?? now[measure]);
  const describe = ({ files, sizeBytes }: DataSize): string =>
    `${files} file${files === 1 ? '' : 's'} (${sizeBytes} bytes)`;
  return {
    lowMark: { files: lowest('files'), sizeBytes: lowest('sizeBytes'), at: next.at },
    drop: isExpected ? '' : `from ${describe(before)} to ${describe(now)}`,
  };
}
