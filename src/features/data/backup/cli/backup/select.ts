import { completedAt, snapshotAt } from '#model/backups.ts';
import { formatTime } from '#model/dates.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { BackupView, VolumeDetail } from '#services/api/schemas-data.ts';
import { age, shortId } from '#terminal/output.ts';

// Finds the backup that a user means, by id or by time.

const MIN_ID_CHARACTERS = 6;

type History = Pick<VolumeDetail, 'id' | 'kept'>;

/** Matches a unique prefix or suffix of the id. Without `text`, returns the newest backup. */
export function backupById({ id, kept }: History, text: string | undefined): BackupView {
  const hint = `task-org backup ls ${id}`;
  if (text !== undefined && text.length < MIN_ID_CHARACTERS)
    throw new TaskOrgError(
      'invalid_input',
      `'${text}': expected at least ${MIN_ID_CHARACTERS} characters of a backup id`,
      { hint },
    );
  const [found, ...others] = kept.filter((b) =>
    text === undefined ? b.newest : b.id.endsWith(text) || b.id.startsWith(text),
  );
  if (others.some((other) => other.id !== found?.id))
    throw new TaskOrgError('invalid_input', `${text} matches ${others.length + 1} backups`, { hint });
  if (found !== undefined) return found;
  throw new TaskOrgError('not_found', `${id} has no backup ${text === undefined ? 'yet' : `or branch ${text}`}`, {
    hint,
  });
}

export const describeBackup = (backup: BackupView): string =>
  `${backup.kind} ${shortId(backup.id)} of ${formatTime(completedAt(backup))} (${age(completedAt(backup))})`;

/** The latest backup that was completed by `atMs`. A branch is chosen only by the exact time that is listed for it. */
export function backupAt({ id, kept }: History, atMs: number): BackupView {
  const found = snapshotAt(kept, atMs, completedAt);
  if (found !== undefined) return found;
  const [oldest] = kept.filter((b) => b.kind !== 'branch').sort((a, b) => a.at - b.at);
  const known = oldest === undefined ? '' : `; the oldest is from ${formatTime(completedAt(oldest))}`;
  throw new TaskOrgError('not_found', `${id} has no backup from ${formatTime(atMs)} or earlier${known}`, {
    hint: `task-org backup ls ${id}`,
  });
}
