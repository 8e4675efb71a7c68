import type { BackupRecord } from '../../../model/backups.ts';
import type { Writer } from './snapshots.ts';

// Decides which backups of large data do work only for what changed. The storage READMEs say why that is safe.

/** From this many files and chunks on, examining all of them costs more than the rest of a backup. */
const LARGE_ITEMS = 2_000;
const AVERAGE_CHUNK_BYTES = 288 * 1024;
/** With a longer interval a full scan is rare enough, and the thread that would track the changes ends in between. */
const MAX_TRACKED_INTERVAL_MS = 30_000;

/** `isRoutine`: a periodic backup after one that succeeded. Any other examines everything. */
export function shortcutsFor(
  { runtime, policy }: Writer,
  last: Pick<BackupRecord, 'files' | 'sizeBytes'> | undefined,
  isRoutine: boolean,
): Pick<Writer, 'tracking'> {
  if (last === undefined || last.files + last.sizeBytes / AVERAGE_CHUNK_BYTES < LARGE_ITEMS) return {};
  // A process could write through a hard link outside its volume, which causes no event. A container cannot make such a link.
  const isTracked = runtime.kind === 'docker' && policy.everyMs <= MAX_TRACKED_INTERVAL_MS;
  return isTracked ? { tracking: isRoutine ? 'use' : 'keep' } : {};
}
