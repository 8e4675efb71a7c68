import { posix } from 'node:path';
import { type Command, Option } from 'commander';
import type { ApiClient } from '#client/api-client.ts';
import { completedAt } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import { escapeLine } from '#model/terminal-text.ts';
import { clientAction, examples, formatOption } from '#terminal/command.ts';
import { findOnHost } from '#terminal/host-path.ts';
import { print, printWarnings, shortId, time } from '#terminal/output.ts';
import { chooseSnapshot, describeFile, type Flags, LATEST, type Place, placeOf, volumesIn } from './cli/place.ts';
import { type Differences, type Entries, type FileView, type MountPoint, PAGE_ROWS, type Versions } from './schemas.ts';

export { restorePath } from './cli/restore.ts';

async function listPath({ get }: Place, path: string, points: readonly MountPoint[], flags: Flags): Promise<void> {
  const { backup, versions, deleted, compare, match, offsite, format } = flags;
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
      const seen = lastSeen.newest ? 'present' : `${lastSeen.kind} ${time(completedAt(lastSeen))}`;
      show(one, lastSeen.kind === 'offsite' ? one.backup : shortId(one.backup), seen.padEnd(32));
    }
    return printWarnings(warnings);
  }
  let after: string | undefined;
  do {
    const paging = { path, after, limit: PAGE_ROWS.most };
    if (compare === undefined) {
      const { entry, items, next } = await get<Entries>('entries', { ...paging, backup, match });
      for (const one of entry && entry.kind !== 'directory' && !match ? [entry] : items) show(one);
      after = next;
    } else {
      const { items, next } = await get<Differences>('differences', { ...paging, from: compare, to: backup });
      for (const one of items) show(one, one.change.padEnd(7));
      after = next;
    }
  } while (after !== undefined);
}

export async function listFiles(client: ApiClient, text: string, flags: Flags): Promise<void> {
  const place = await placeOf(client, (await findOnHost(client, text))?.source ?? text);
  const { offsite, at, versions, deleted, compare, format } = flags;
  const match = flags.match ?? flags.search;
  const chosen = await chooseSnapshot(place, offsite && !versions && !deleted ? { ...flags, at: at ?? LATEST } : flags);
  const backup = chosen ?? place.volume?.backup;
  const { items, mounts, mountPoints } = await volumesIn(place, backup);
  const list = (path: string): Promise<void> => listPath(place, path, mountPoints, { ...flags, backup, match });
  if (place.path !== '') {
    await list(place.path);
    const nested = mountPoints.filter((one) => one.at.startsWith(posix.join(place.path, '/')));
    if (deleted || match || compare) for (const { path } of nested) await list(path);
    return;
  }
  for (const item of items) {
    const { name = '', mountedAt = [] } = mounts.find(({ path }) => path === item.path) ?? {};
    if (versions || deleted || match || compare) await list(item.path);
    else
      print(
        format === 'json'
          ? JSON.stringify({ ...item, name, mountedAt })
          : escapeLine(`${describeFile(item, mountPoints)}  (${name})`),
      );
  }
}

export function fileCommands(volume: Command): void {
  const inAll = ['backup', 'at', 'search', 'match', 'compare'];
  const files = volume
    .command('files <task:path>')
    .usage('[options] <VOLUME | TASK>[:PATH]')
    .description('list a folder of a volume, a task or a backup; for a task without :PATH, its volumes')
    .option('--backup <id>', 'a backup, a branch, or TARGET@TIME for an off-site snapshot')
    .addOption(
      new Option(
        '--at <when>',
        'the last backup at or before an age (1d) or a time, which is local unless it has a zone',
      ).conflicts('backup'),
    )
    .option('--offsite', 'use an off-site snapshot; a search for versions then includes all of them')
    .addOption(
      new Option(
        '--match <pattern>',
        'names that contain this or fit it with * and ?, at any depth; ignores case and accents',
      ).conflicts(['search', 'compare']),
    )
    .option('--search <text>', 'the same as --match')
    .addOption(new Option('--compare <id>', 'what has changed since that backup, at any depth').conflicts('search'))
    .addOption(new Option('--deleted', 'what only earlier backups have, at any depth').conflicts(inAll))
    .addOption(new Option('--versions', "the path's versions in all backups").conflicts([...inAll, 'deleted']))
    .addOption(formatOption('table, or json (one object a line)'))
    .addHelpText(
      'after',
      examples(
        'task-org volume files shop_uploads',
        'task-org volume files photos:/data --at 1d',
        'task-org volume files photos --deleted',
      ),
    );
  clientAction(files, listFiles);
}
