import { TaskOrgError } from '../../../../model/errors.ts';
import { parseDurationMs } from '../../../../model/human-units.ts';
import type { BackupView, VolumeDetail } from '../../../../services/api/schemas-data.ts';
import { time } from '../../../../terminal/output.ts';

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
  if (others.length > 0)
    throw new TaskOrgError('invalid_input', `${text} matches ${others.length + 1} backups`, { hint });
  if (found !== undefined) return found;
  throw new TaskOrgError('not_found', `${id} has no backup ${text === undefined ? 'yet' : `or branch ${text}`}`, {
    hint,
  });
}

/** The latest backup started at or before `atMs`. Branches are restored by id only. */
export function backupAt({ id, kept }: History, atMs: number): BackupView {
  const backups = kept.filter((b) => b.kind !== 'branch').sort((a, b) => b.at - a.at);
  const found = backups.find((b) => b.at <= atMs);
  if (found !== undefined) return found;
  const oldest = backups.at(-1);
  const known = oldest === undefined ? '' : `; the oldest is from ${time(oldest.at)} UTC`;
  throw new TaskOrgError('not_found', `${id} has no backup from ${time(atMs)} UTC or earlier${known}`, {
    hint: `task-org backup ls ${id}`,
  });
}

const TIMESTAMP = /^(\d{4}-\d\d-\d\d)(?:[T ](\d\d:\d\d(?::\d\d(?:\.\d{1,9})?)?) ?(Z|UTC|[+-]\d\d:?\d\d)?)?$/;

/** Parses an age (`10m`, `2h ago`) or an ISO 8601 time (local by default) to epoch ms. A date means that day's end. */
export function parsePointInTime(text: string, nowMs: number): number {
  const ageMs = /[a-z]/.test(text) ? parseDurationMs(text.trim().replace(/ ago$/, '')) : undefined;
  if (ageMs !== undefined) return Math.max(0, nowMs - ageMs);
  const [, date = '', clock = '23:59:59.999', zone = ''] = TIMESTAMP.exec(text.trim().toUpperCase()) ?? [];
  const atMs = Date.parse(`${date}T${clock}${zone === 'UTC' ? 'Z' : zone}`);
  // Date.parse turns 30 February into a day in March.
  if (!Number.isNaN(atMs) && new Date(date).toJSON()?.startsWith(date)) return atMs;
  throw new TaskOrgError(
    'invalid_input',
    `--at ${text}: expected an age such as 10m, or a time such as 2026-05-31T08:00Z`,
  );
}
