import type { FieldIssue } from './errors.ts';
import { parseDurationMs } from './human-units.ts';
import { LIMITS } from './limits.ts';
import { DEFAULT_TIERS } from './retention.ts';
import type { TaskDocument } from './task-document-schema.ts';
import { readWords } from './task-document-words.ts';
import { BACKED_UP, type BackupPolicy } from './task-spec.ts';

// `backup` of a task document: `off`, an interval, or everything one by one.

export const DEFAULT_BACKUP: BackupPolicy = { everyMs: 10_000, copies: 2, keep: 5, before: [], after: [] };
type BackupWords = Extract<TaskDocument['backup'], object>;
/** Words of one hook, as the cluster keeps it. */
const HOOK_WORDS = 64;

/** Undefined: no backup. `isDefault` decides where the document says nothing. */
export function readBackup(
  value: TaskDocument['backup'],
  runtime: TaskDocument['runtime'],
  isDefault: boolean,
  issues: FieldIssue[],
  everyMs = DEFAULT_BACKUP.everyMs,
): BackupPolicy | undefined {
  if (value === undefined) return isDefault ? { ...DEFAULT_BACKUP, everyMs } : undefined;
  if (value === 'off' || value === false) return undefined;
  const what = typeof value === 'object' ? readWhat(value.what, runtime, issues) : undefined;
  if (typeof value !== 'object') return { ...DEFAULT_BACKUP, everyMs: parseDurationMs(value) ?? 0 };
  return {
    everyMs: value.every === undefined ? everyMs : (parseDurationMs(value.every) ?? 0),
    copies: value.copies ?? DEFAULT_BACKUP.copies,
    ...(value.history === undefined || value.history === 'cluster' ? {} : { history: value.history }),
    ...readKeep(value.keep, issues),
    ...(value.powerCutWait === undefined ? {} : { powerCutWaitMs: parseDurationMs(value.powerCutWait) ?? 0 }),
    before: readHook(value.before, 'backup.before', issues),
    after: readHook(value.after, 'backup.after', issues),
    ...(what === undefined ? {} : { what }),
  };
}

/** Without `keep`, the API adds the default tiers: they depend on the cluster version. */
function readKeep(value: BackupWords['keep'], issues: FieldIssue[]): Pick<BackupPolicy, 'keep' | 'tiers'> {
  if (value === 'tiered') return { keep: DEFAULT_BACKUP.keep, tiers: DEFAULT_TIERS };
  if (typeof value !== 'object') return { keep: value ?? DEFAULT_BACKUP.keep };
  const { last = DEFAULT_BACKUP.keep, minutely = 0, hourly = 0, daily = 0, weekly = 0 } = value;
  const total = last + minutely + hourly + daily + weekly;
  if (total > LIMITS.backupsPerSet)
    issues.push({
      path: 'backup.keep',
      message: `expected at most ${LIMITS.backupsPerSet} backups in all, found ${total}`,
    });
  return { keep: last, tiers: { minutely, hourly, daily, weekly } };
}

/** The inverse of `readBackup`. */
export function backupDocumentOf({ everyMs, keep, tiers, powerCutWaitMs, ...others }: BackupPolicy): BackupWords {
  return {
    every: `${everyMs}ms`,
    keep: tiers === undefined ? keep : { last: keep, ...tiers },
    ...(powerCutWaitMs === undefined ? {} : { powerCutWait: `${powerCutWaitMs}ms` }),
    ...others,
  };
}

/** Undefined: the volumes alone. Each word brings those before it: memory is of no use without the files that are open. */
function readWhat(
  value: BackupWords['what'],
  runtime: TaskDocument['runtime'],
  issues: FieldIssue[],
): BackupPolicy['what'] {
  const last = Math.max(...[value ?? 'volumes'].flat().map((word) => BACKED_UP.indexOf(word)));
  if (last < 1) return undefined;
  if (runtime === 'process')
    issues.push({
      path: 'backup.what',
      message: `expected no ${BACKED_UP[last]}: the runtime is process, whose work directory is always backed up`,
    });
  return BACKED_UP.slice(0, last + 1);
}

function readHook(value: string | string[] | undefined, path: string, issues: FieldIssue[]): string[] {
  const words = readWords(value, path, issues);
  if (words.length > HOOK_WORDS) issues.push({ path, message: `expected at most ${HOOK_WORDS} words` });
  return words;
}
