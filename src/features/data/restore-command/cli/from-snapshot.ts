import type { ApiClient } from '#client/api-client.ts';
import type { Source } from '#features/data/export/client.ts';
import { chooseTarget, loadSnapshotRestores, showSnapshots, withSource } from '#features/data/offsite/cli.ts';
import type { FeatureRestores } from '#features/restore-hooks.ts';
import { formatTime } from '#model/dates.ts';
import { hasCode, TaskOrgError } from '#model/errors.ts';
import { quoteWord } from '#model/shell-words.ts';
import { note, printWarnings } from '#terminal/output.ts';
import { parseTime } from '#model/typed-time.ts';
import { readPointInTime } from '#terminal/point-in-time.ts';
import { askForChoice } from './choices.ts';
import { optionsOf, untilRunning } from './outcome.ts';
import { type Flags, invalid, type Names, type Subject, subjectOf } from './request.ts';

// Restores from a snapshot that this program reads itself: at an off-site target, at a URL or in a directory.

async function locationOf(client: ApiClient, { from }: Flags): Promise<string> {
  return await chooseTarget(client, from).catch((error: unknown) => {
    if (hasCode(error, 'invalid_input'))
      throw invalid('the cluster has several off-site targets', 'name one with --from; task-org offsite ls lists them');
    if (!hasCode(error, 'not_found')) throw error;
    throw new TaskOrgError('not_found', 'the cluster has no off-site target', {
      hint: 'name the URL or directory of the snapshots with --from, and their recovery key with --key-file',
    });
  });
}

/** Runs `work` on the snapshot that the flags choose. If they choose none, it lists the snapshots instead. */
export async function withSnapshot(
  client: ApiClient,
  what: string,
  flags: Flags,
  work: (source: Source) => Promise<void>,
): Promise<void> {
  const [target, id] = flags.backup?.split('@') ?? [];
  const ofId = id === undefined ? undefined : await parseTime('--backup', id, 'end', Date.now());
  const atMs = flags.at === undefined ? ofId?.atMs : await readPointInTime(flags.at);
  const location = target ?? (await locationOf(client, flags));
  if (atMs === undefined) {
    await showSnapshots(client, location, flags);
    note('task-org offsite snapshots --contents lists the tasks and stacks of one.');
    const source = flags.from === undefined ? '--offsite' : `--from ${quoteWord(flags.from)}`;
    return askForChoice(flags, `task-org restore ${what} ${source}`, '--at SNAPSHOT, or --at now for the newest');
  }
  await withSource(client, location, { ...flags, atMs }, async (source) => {
    if (target !== undefined && source.at !== atMs)
      throw new TaskOrgError('not_found', `there is no snapshot ${flags.backup}`, {
        hint: `task-org restore --from ${quoteWord(target)} lists them`,
      });
    // A snapshot is dated by its start, and backs its tasks up afterwards.
    const dataAt = Math.max(...source.manifest.tasks.flatMap(({ data }) => data.map(({ at }) => at)));
    if (source.at < atMs && atMs < dataAt)
      printWarnings([`this snapshot has data from up to ${formatTime(dataAt)}, which is later than --at`]);
    await work(source);
  });
}

function findInSnapshot({ manifest: { tasks } }: Source, names: Names): Subject {
  const task = tasks.find(({ name }) => name === names.task || name === names.task?.replace(/\.\d+$/, ''));
  const stack = tasks.some(({ document }) => document.stack === names.stack) ? names.stack : undefined;
  const subject = subjectOf({ task: task && names.task, stack });
  if (subject !== undefined) return subject;
  const known = new Set(
    tasks.map(({ name, document }) => (typeof document.stack === 'string' ? document.stack : name)),
  );
  throw new TaskOrgError('not_found', `the snapshot has no task or stack ${names.stack}`, {
    hint: `it has ${[...known].join(', ') || 'none'}; for one that was removed or down by then, choose an earlier --at`,
  });
}

export async function restoreFromSnapshot(
  client: ApiClient,
  names: Names | undefined,
  flags: Flags,
  loadRestores: () => Promise<FeatureRestores>,
): Promise<void> {
  const what = names === undefined ? 'NAME' : names.task === undefined ? `--stack ${names.stack}` : `${names.stack}`;
  await withSnapshot(client, what, flags, async (source) => {
    const subject = findInSnapshot(source, names ?? {});
    const { stack: _, ...others } = flags;
    const selection =
      subject.kind === 'stack'
        ? { names: [], stack: subject.name, needsSameImages: !flags.dataOnly }
        : { names: [subject.name] };
    const { restoreTasks } = await loadSnapshotRestores();
    await restoreTasks(client, source, { ...others, ...selection, ...optionsOf(flags) }, await loadRestores());
    if (!flags.dryRun) await untilRunning(client, subject);
  });
}

/** Switches the data of all of these tasks, or of none. */
export async function restoreTasksFromSnapshot(
  client: ApiClient,
  names: readonly string[],
  flags: Flags,
  loadRestores: () => Promise<FeatureRestores>,
): Promise<void> {
  await withSnapshot(client, names.join(' '), flags, async (source) => {
    const { restoreTasks } = await loadSnapshotRestores();
    await restoreTasks(client, source, { ...flags, names, ...optionsOf(flags) }, await loadRestores());
    if (flags.dryRun) return;
    for (const name of names) await untilRunning(client, { kind: 'task', name });
  });
}
