import { posix } from 'node:path';
import { type Command, Option } from 'commander';
import type { ApiClient } from '../../client/api-client.ts';
import { queryString } from '../../client/query-string.ts';
import { untilTask } from '../../client/wait.ts';
import { type DataSetId, partsOfDataSet } from '../../model/backups.ts';
import { isBelow } from '../../model/data-paths.ts';
import { TaskOrgError } from '../../model/errors.ts';
import { quoteWord } from '../../model/shell-words.ts';
import { escapeLine } from '../../model/terminal-text.ts';
import type { VolumeDetail } from '../../services/api/schemas-data.ts';
import { clientAction, examples, formatOption } from '../../terminal/command.ts';
import { confirm } from '../../terminal/confirm.ts';
import { bytes, note, print, printWarnings, shortId, utcTime } from '../../terminal/output.ts';
import { notePointInTime, parsePointInTime } from '../../terminal/point-in-time.ts';
import {
  type Differences,
  type Entries,
  type FileView,
  type MountPoint,
  PAGE_ROWS,
  type RestorePlan,
  type Snapshots,
  type Versions,
} from './schemas.ts';
import { changesAnything, describePlan, RESTORE_VERBS } from './text.ts';

const LATEST = '0s';
const START_MS = 10 * 60_000;

interface Flags {
  readonly backup?: string | undefined;
  readonly at?: string;
  readonly offsite?: true;
  readonly search?: string;
  readonly compare?: string;
  readonly versions?: true;
  readonly deleted?: true;
  readonly format?: string;
  readonly delete?: true;
  readonly dryRun?: true;
  readonly yes?: true;
}

type Place = ReturnType<typeof placeOf>;

function placeOf(client: ApiClient, text: string) {
  const [task = '', path = ''] = text.split(/:(.*)/s);
  const base = `/v1/volumes/${encodeURIComponent(task)}`;
  const get = <T>(route: string, query: Parameters<typeof queryString>[0]) =>
    client.get<T>(`${base}/${route}${queryString(query)}`);
  return { client, task, base, get, path: path === '/' ? '' : path };
}

/** The snapshot that `--backup` or `--at` names. Without them, the newest backup is first brought up to date. */
async function chooseSnapshot({ client, get }: Place, { backup, at, offsite }: Flags): Promise<string | undefined> {
  if (backup !== undefined) return backup;
  const { set, items, warnings } = await get<Snapshots>('snapshots', {
    offsite: at === undefined ? undefined : offsite,
  });
  printWarnings(warnings);
  if (at === undefined) {
    const { taskName, slot } = partsOfDataSet(set as DataSetId);
    if ((await client.get<VolumeDetail>(`/v1/volumes/${set}`)).node !== null)
      await client
        .json('POST', `/v1/tasks/${taskName}/backup?slot=${slot}`)
        .catch(({ message }: Error) => printWarnings([`the latest writes are missing: ${message}`]));
    return undefined;
  }
  const atMs = parsePointInTime(at, Date.now());
  if (at !== LATEST) notePointInTime(at, atMs);
  const kind = offsite ? 'offsite' : 'backup';
  const found = items.sort((a, b) => b.at - a.at).find((one) => one.kind === kind && one.at <= atMs);
  if (found !== undefined) return found.id;
  throw new TaskOrgError('not_found', `${set} has no ${offsite ? 'off-site snapshot' : 'backup'} that old`, {
    hint: offsite ? 'task-org offsite snapshots lists them' : `see task-org backup ls ${set}, or add --offsite`,
  });
}

const toBytes = (character: string): string => Buffer.from(character).toString('hex').replace(/../g, '\\x$&');

/** The columns are fixed, as in `ls -ln`, so that a long listing needs no memory. The path can be used as it is printed. */
function describeFile(
  { path, kind, mode, uid, gid, sizeBytes, modifiedAt, target }: FileView,
  points: readonly MountPoint[],
): string {
  const point = points.find(
    (one) => isBelow(path, one.path) && !points.some(({ hides }) => hides && path.startsWith(`${hides}/`)),
  );
  const seen = point ? point.at + path.slice(point.path.length) : path;
  return [
    mode.toString(8).padStart(4, '0'),
    `${uid}:${gid}`.padEnd(9),
    (kind === 'file' ? bytes(sizeBytes) : '-').padStart(10),
    utcTime(modifiedAt).slice(0, -4),
    seen.replace(/[^ -~]/gu, (one) => (escapeLine(one) === one ? one : toBytes(one))) +
      { file: '', directory: '/', link: ` -> ${target}`, other: '|' }[kind],
  ].join('  ');
}

/** A snapshot's volumes, with the mount points of the task that the user has named. */
async function volumesIn({ get, task }: Place, backup: string | undefined): Promise<Entries> {
  const top = await get<Entries>('entries', { backup });
  return {
    ...top,
    mountPoints: top.mountPoints.filter((one) => [task, task.replace(/\.\d+$/, '')].includes(one.task)),
  };
}

async function listPath({ get }: Place, path: string, points: readonly MountPoint[], flags: Flags): Promise<void> {
  const { backup, versions, deleted, compare, search, offsite, format } = flags;
  const show = (row: FileView, ...before: string[]): void =>
    print(format === 'json' ? JSON.stringify(row) : escapeLine([...before, describeFile(row, points)].join('  ')));
  if (versions || deleted) {
    const { items, warnings } = await get<Versions>(versions ? 'versions' : 'deleted', { path, offsite });
    if (versions && items.length === 0)
      throw new TaskOrgError('not_found', [`no backup has ${path}`, ...warnings].join('; '), {
        hint: 'list its folder with --deleted --offsite',
      });
    for (const one of items) {
      const { lastSeen } = one;
      const seen = lastSeen.newest ? 'present' : `${lastSeen.kind} ${utcTime(lastSeen.at)}`;
      show(one, lastSeen.kind === 'offsite' ? one.backup : shortId(one.backup), seen.padEnd(31));
    }
    return printWarnings(warnings);
  }
  let after: string | undefined;
  do {
    const paging = { path, after, limit: PAGE_ROWS.most };
    if (compare === undefined) {
      const { entry, items, next } = await get<Entries>('entries', { ...paging, backup, search });
      for (const one of entry && entry.kind !== 'directory' && !search ? [entry] : items) show(one);
      after = next;
    } else {
      const { items, next } = await get<Differences>('differences', { ...paging, from: compare, to: backup });
      for (const one of items) show(one, one.change.padEnd(7));
      after = next;
    }
  } while (after !== undefined);
}

async function listFiles(client: ApiClient, text: string, flags: Flags): Promise<void> {
  const place = placeOf(client, text);
  const { offsite, at, versions, deleted, search, compare, format } = flags;
  const backup = await chooseSnapshot(place, offsite && !versions && !deleted ? { ...flags, at: at ?? LATEST } : flags);
  const { items, mounts, mountPoints } = await volumesIn(place, backup);
  const list = (path: string): Promise<void> => listPath(place, path, mountPoints, { ...flags, backup });
  if (place.path !== '') {
    await list(place.path);
    const nested = mountPoints.filter((one) => one.at.startsWith(posix.join(place.path, '/')));
    if (deleted || search || compare) for (const { path } of nested) await list(path);
    return;
  }
  for (const item of items) {
    const { name = '', mountedAt = [] } = mounts.find(({ path }) => path === item.path) ?? {};
    if (versions || deleted || search || compare) await list(item.path);
    else
      print(
        format === 'json'
          ? JSON.stringify({ ...item, name, mountedAt })
          : escapeLine(`${describeFile(item, mountPoints)}  (${name})`),
      );
  }
}

/** The last version of a path that has been deleted. */
async function lastVersion({ get, path }: Place, { offsite }: Flags, text: string): Promise<string> {
  const {
    items: [last],
    warnings,
  } = await get<Versions>('versions', { path, offsite });
  printWarnings(warnings);
  if (last === undefined)
    throw new TaskOrgError('not_found', `no backup has ${path}`, { hint: 'check the path, or add --offsite' });
  if (!last.lastSeen.newest) return last.backup;
  throw new TaskOrgError('invalid_input', `${path} exists, so choose a version with --backup or --at`, {
    hint: `task-org volume files --versions ${text}`,
  });
}

async function restoreFiles(client: ApiClient, text: string, flags: Flags): Promise<void> {
  const place = placeOf(client, text);
  if (place.path === '')
    throw new TaskOrgError('invalid_input', `${text}: expected TASK:PATH`, {
      hint: 'task-org backup restore returns all data of a task',
    });
  const backup = (await chooseSnapshot(place, flags)) ?? (await lastVersion(place, flags, text));
  const post = (dryRun: boolean) =>
    client.json<RestorePlan>('POST', `${place.base}/restore-files`, {
      path: place.path,
      backup,
      delete: flags.delete,
      dryRun,
    });
  const plan = await post(true);
  const { mountPoints } = await volumesIn(place, undefined);
  for (const one of plan.items)
    print(escapeLine(`${RESTORE_VERBS[one.change].padEnd(7)}  ${describeFile(one, mountPoints)}`));
  note(describePlan(plan));
  printWarnings(plan.warnings);
  if (flags.dryRun || (!changesAnything(plan) && plan.warnings.length === 0)) return;
  await confirm('Go on?', flags.yes);
  note('Restoring...');
  const { former, restarts, warnings } = await post(false);
  printWarnings(warnings);
  note(`${place.path} is back.`);
  if (former) note(`To undo it: task-org volume restore ${quoteWord(text)} --backup ${shortId(former)} --delete`);
  for (const name of restarts)
    await untilTask(client, name, { until: 'running', timeoutMs: START_MS, onProgress: note });
}

export function fileCommands(volume: Command): void {
  const verb = (usage: string, description: string): Command =>
    volume
      .command(usage)
      .description(description)
      .option('--backup <id>', 'a backup, a branch, or TARGET@TIME for an off-site snapshot')
      .addOption(
        new Option(
          '--at <when>',
          'the last backup at or before an age (1d) or a time, which is local unless it has a zone',
        ).conflicts('backup'),
      )
      .option('--offsite', 'use an off-site snapshot; a search for versions then includes all of them');
  const inAll = ['backup', 'at', 'search', 'compare'];
  const files = verb('files <task:path>', "list a folder of a task's data or of a backup; without :PATH, its volumes")
    .option('--search <text>', 'names that contain this, at any depth')
    .addOption(new Option('--compare <id>', 'what has changed since that backup, at any depth').conflicts('search'))
    .addOption(new Option('--deleted', 'what only earlier backups have, at any depth').conflicts(inAll))
    .addOption(new Option('--versions', "the path's versions in all backups").conflicts([...inAll, 'deleted']))
    .addOption(formatOption('table, or json (one object a line)'))
    .addHelpText(
      'after',
      examples('task-org volume files photos:/data --at 1d', 'task-org volume files photos --deleted'),
    );
  clientAction(files, listFiles);
  const restore = verb(
    'restore <task:path>',
    'put one file or folder back; by default the last version of a deleted one',
  )
    .option('--delete', "also delete a folder's entries that the backup lacks")
    .option('--dry-run', 'only show what would change')
    .option('-y, --yes', 'do not ask')
    .addHelpText(
      'after',
      examples('task-org volume restore photos:/data/cat.jpg', 'task-org volume restore wiki:/data/pages --at 1d'),
    );
  clientAction(restore, restoreFiles);
}
