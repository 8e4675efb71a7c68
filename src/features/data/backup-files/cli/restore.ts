import type { ApiClient } from '#client/api-client.ts';
import { completedAt } from '#model/backups.ts';
import { expectWholeDatabases } from '#model/databases.ts';
import { formatTime } from '#model/dates.ts';
import { TaskOrgError } from '#model/errors.ts';
import { restoreCommandLine } from '#model/restore-command.ts';
import { quoteWord } from '#model/shell-words.ts';
import { escapeLine } from '#model/terminal-text.ts';
import { confirm } from '#terminal/confirm.ts';
import { note, print, printWarnings, shortId, time } from '#terminal/output.ts';
import { awaitData } from '#terminal/replaced-data.ts';
import { untilRestarted } from '#terminal/stopped-dependencies.ts';
import { withRestoreProgress } from '../progress.ts';
import type { RestorePlan, RestoreRequest, Snapshots, Version, Versions } from '../schemas.ts';
import {
  changesAnything,
  confirmationOf,
  describeFuller,
  describeKept,
  describePlan,
  fullerVersions,
  RESTORE_VERBS,
  splitsDatabase,
} from '../text.ts';
import { chooseSnapshot, describeFile, type Flags, noBackup, type Place, placeOf, volumesIn } from './place.ts';

// Puts one file or folder back.

const START_MS = 10 * 60_000;

type Request = Omit<RestoreRequest, 'path'>;

const post = ({ client, base, path }: Place, request: Request): Promise<RestorePlan> =>
  client.json('POST', `${base}/restore-files`, { path, ...request });

const scopeOf = (flags: Flags): Pick<Request, 'delete' | 'partOfDatabase'> => ({
  ...(flags.delete && { delete: true }),
  ...(flags.partOfDatabase && { partOfDatabase: true }),
});

async function pathPlace(client: ApiClient, text: string): Promise<Place> {
  const place = await placeOf(client, text);
  if (place.path !== '') return place;
  throw new TaskOrgError('invalid_input', `${text}: expected TASK:PATH`, {
    hint: `task-org restore ${quoteWord(place.task)} returns all data of a task or a Compose project`,
  });
}

/** `omissions` are warnings about the entries of a folder that only earlier backups have. */
type LastVersion = Version & { readonly omissions: readonly string[] };

function describeOmission({ task, given }: Place, version: Version): string {
  const { backup, lastSeen } = version;
  const id = lastSeen.kind === 'offsite' ? backup : shortId(backup);
  const command = `task-org restore ${quoteWord(`${task}:${given}`)} --backup ${id}`;
  return `the ${describeFuller(version, time(completedAt(lastSeen)))}. To restore that version: ${command}`;
}

async function lastVersion(place: Place, { offsite }: Flags): Promise<LastVersion> {
  const { get, path } = place;
  const { items, warnings } = await get<Versions>('versions', { path, offsite });
  printWarnings(warnings);
  const omissions = fullerVersions(items).map((one) => describeOmission(place, one));
  if (items[0] !== undefined) return { ...items[0], omissions };
  const { set, items: all } = await get<Snapshots>('snapshots', { offsite });
  if (all.length === 0 && !offsite) throw noBackup(set);
  const newest = Math.max(...all.map(completedAt));
  const age = all.length > 0 ? `; the newest, from ${formatTime(newest)}, lacks what was written later` : '';
  throw new TaskOrgError('not_found', `no backup has ${place.given}${age}`, {
    hint: offsite ? 'check the path' : 'check the path, or add --offsite',
  });
}

async function show(place: Place, plan: RestorePlan, { backup }: Request, last?: LastVersion): Promise<void> {
  // The cluster may have no backup of a task whose history is off-site.
  const { mountPoints } = await volumesIn(place, backup.includes('@') ? backup : undefined);
  for (const one of plan.items)
    print(escapeLine(`${RESTORE_VERBS[one.change].padEnd(7)}  ${describeFile(one, mountPoints)}`));
  note(escapeLine(describePlan(plan)));
  printWarnings([...plan.warnings, ...(last?.omissions ?? [])]);
}

/** Asks, restores, and returns once the tasks run on the data. */
async function carryOut(
  place: Place,
  text: string,
  plan: RestorePlan,
  request: Request,
  flags: Flags,
  last?: LastVersion,
): Promise<void> {
  // A plan without changes has a warning only if it may be incomplete.
  if (flags.dryRun || (!changesAnything(plan) && plan.warnings.length === 0)) return;
  await confirm('Go on?', flags.yes);
  note('Restoring...');
  const done = await withRestoreProgress(
    post(place, request),
    (signal) => place.client.get(`${place.base}/restore-progress`, signal),
    (step) => note(`${place.task}: ${step}`),
  );
  printWarnings(done.warnings.filter((one) => !plan.warnings.includes(one)));
  const kept = describeKept(done, plan.counts.added);
  if (kept !== undefined)
    throw new TaskOrgError('already_exists', kept, { hint: `to replace it, add --backup ${request.backup}` });
  const database = request.wholeDatabases ? ' --whole-database' : splitsDatabase(plan) ? ' --part-of-database' : '';
  const deletes = done.counts.added > 0 ? ' --delete' : '';
  if (done.former) note(`To undo it: ${restoreCommandLine(quoteWord(text), done.former)}${deletes}${database}`);
  if (!done.isLive && !(await awaitData(place.client, [done])) && done.restarts.length === 0) return;
  for (const name of done.restarts) await untilRestarted(place.client, name, { timeoutMs: START_MS, onProgress: note });
  note(
    `${place.given} is back${last?.omissions.length ? ', without the entries that only earlier backups have' : ''}.`,
  );
}

/**
 * Resolves with the tasks that were restarted. Without `--at` and `--backup`, a missing path gets its last version, and for one
 * that exists nothing is done.
 */
export async function restorePath(
  client: ApiClient,
  text: string,
  flags: Flags,
): Promise<readonly string[] | 'needs-version'> {
  const place = await pathPlace(client, text);
  // The plan looks at the volume itself, so the newest backup need not be brought up to date.
  const last = (flags.backup ?? flags.at) === undefined ? await lastVersion(place, flags) : undefined;
  let request: Request = {
    backup: last?.backup ?? (await chooseSnapshot(place, flags, completedAt)) ?? '',
    restart: 'if-needed',
    ...scopeOf(flags),
  };
  let plan = await post(place, { ...request, dryRun: true });
  if (last && !plan.items.some(({ change, path }) => change === 'added' && path === last.path)) return 'needs-version';
  if (splitsDatabase(plan) && !flags.partOfDatabase) {
    if (!flags.wholeDatabase) {
      await show(place, plan, request, last);
      if (flags.dryRun) return [];
      if (flags.yes || process.stdin.isTTY !== true)
        expectWholeDatabases(plan.databases ?? [], 'add --whole-database to restore the files that belong together');
      await confirm('Show the plan for the whole database instead?', false);
    }
    // The other files of the database may have changed while this one did not.
    request = { ...request, backup: last?.lastSeen.id ?? request.backup, wholeDatabases: true };
    plan = await post(place, { ...request, dryRun: true });
  }
  await show(place, plan, request, last);
  await carryOut(place, text, plan, { ...request, ...confirmationOf(plan) }, flags, last);
  return flags.dryRun || !changesAnything(plan) ? [] : plan.restarts;
}
