import { realpath, stat } from 'node:fs/promises';
import { basename, dirname, resolve } from 'node:path';
import { json } from 'node:stream/consumers';
import { type Command, Option } from 'commander';
import type { ApiClient } from '#client/api-client.ts';
import { queryString } from '#client/query-string.ts';
import { PART_OF_DATABASE } from '#model/databases.ts';
import { TaskOrgError } from '#model/errors.ts';
import { packFiles, readFiles } from '#services/archive/pack.ts';
import { readTar } from '#services/archive/tar-reader.ts';
import { expectOwnerAllowed, unpackFiles } from '#services/archive/unpack.ts';
import { clientAction, examples } from '#terminal/command.ts';
import { findOnHost } from '#terminal/host-path.ts';
import { findDataPlace } from '#terminal/named-volume.ts';
import { bytes, print, printWarnings, shortId } from '#terminal/output.ts';
import { noteUndo } from '#terminal/replaced-data.ts';
import type { ImportView } from '#features/data/backup/schemas.ts';
import { download } from './download.ts';

interface CopyFlags {
  readonly backup?: string;
  readonly archive?: true;
  readonly wholeDatabase?: true;
  readonly partOfDatabase?: true;
}

const TAR_TYPE = 'application/x-tar';
const NEVER = new AbortController().signal;

/** Parses `TASK:PATH`. Undefined for a local path, which has a slash before any colon, as in `docker cp`. */
function inTask(text: string): { readonly task: string; readonly path: string } | undefined {
  const colon = text.indexOf(':');
  if (colon < 1 || text.startsWith('.') || text.slice(0, colon).includes('/')) return undefined;
  return { task: text.slice(0, colon), path: text.slice(colon + 1) };
}

type Query = Readonly<Record<string, string | undefined>>;

export const filesOf = (task: string, query: Query): string =>
  `/v1/volumes/${encodeURIComponent(task)}/files${queryString(query)}`;

const loadXattrCalls = async () =>
  process.platform === 'linux' ? await import('#storage/snapshots/tree.ts') : undefined;

async function copyOut(client: ApiClient, query: Query, task: string, to: string): Promise<void> {
  const isDirectory = (await stat(resolve(to)).catch(() => undefined))?.isDirectory() === true;
  const target = isDirectory ? await realpath(resolve(to)) : resolve(to);
  const source = (): AsyncIterable<Uint8Array> => download(client, filesOf(task, query));
  if (query.archive && process.getuid?.() !== 0) for await (const entry of readTar(source())) expectOwnerAllowed(entry);
  const native = query.archive ? await loadXattrCalls() : undefined;
  const isInto = isDirectory && !(query.archive && query.path?.endsWith('/.'));
  const options = {
    mayBlock: true,
    ...(!isInto && { top: basename(target) }),
    ...(query.archive && ({ owner: 'required', allTimes: true } as const)),
    ...(native && { setXattr: native.setKeptXattr }),
  };
  const files = await unpackFiles(source(), isInto ? target : dirname(target), options, NEVER);
  print(`${files} file${files === 1 ? '' : 's'} to ${to}`);
}

/** Uploads a tar archive into a stopped task's data and prints the resulting backup. */
export async function upload(
  client: ApiClient,
  task: string,
  query: Query,
  archive: AsyncIterable<Uint8Array>,
): Promise<void> {
  const response = await client.stream('PUT', filesOf(task, query), { 'content-type': TAR_TYPE }, archive);
  const done = (await json(response)) as ImportView;
  print(`${task} continues from ${shortId(done.backup)}: ${done.files} files, ${bytes(done.sizeBytes)}`);
  printWarnings(done.plan?.warnings ?? []);
  noteUndo({ ...done, items: [{ ...done, set: task }] });
}

export function cpCommand(volume: Command): void {
  const command = volume
    .command('cp <from> <to>')
    .description('copy files out of the newest backup of a volume or task, or into it while the task is stopped')
    .option('--backup <id>', 'out of this backup or branch')
    .option('-a, --archive', 'keep owners, hard links, attributes and all times; DIR/. copies the contents of DIR')
    .option('--whole-database', 'a copied database replaces the present one, whose other files are deleted')
    .addOption(new Option('--part-of-database', PART_OF_DATABASE).conflicts('wholeDatabase'));
  command.addHelpText(
    'after',
    examples(
      'task-org volume cp shop_uploads:/logo.png .   # / is the top of the volume',
      'task-org volume cp db:/data/dump.sql .        # as the task sees it',
      'task-org volume cp --backup 4x7aqz2ldm3e db:/data ./as-it-was',
      'task-org volume cp ./dump.sql db:/data/',
      'sudo task-org volume cp -a db:/var/lib/postgresql/data ./pgdata',
      'task-org volume cp notes:work/list.txt .    # from the work directory of a process task',
    ),
  );
  clientAction(command, async (client, from: string, to: string, flags: CopyFlags) => {
    const { backup, archive, wholeDatabase, partOfDatabase } = flags;
    const kept = archive && { archive: 'true' };
    const source = inTask(inTask(from) ? ((await findOnHost(client, from))?.source ?? from) : from);
    const target = inTask(to);
    if ((source === undefined) === (target === undefined))
      throw new TaskOrgError('invalid_input', 'expected one VOLUME:PATH or TASK:PATH, and one path of this machine', {
        hint: 'task-org volume cp --help',
      });
    if (source !== undefined) {
      const place = await findDataPlace(client, `${source.task}:${source.path}`);
      await copyOut(client, { path: place.path, ...kept, backup: backup ?? place.volume?.backup }, place.source, to);
    }
    if (target === undefined) return;
    if (backup !== undefined)
      throw new TaskOrgError('invalid_input', '--backup applies only when copying out of a task', {
        hint: `to restore it: task-org restore ${target.task} --backup ${backup}`,
      });
    const isContents = archive && (from === '.' || from.endsWith('/.'));
    const exactly = archive && {
      xattrsOf: (await loadXattrCalls())?.keptXattrsOf ?? (() => []),
      onSkipped: (path: string) => printWarnings([`${path} is a pipe, socket or device, and is not copied`]),
    };
    const files = readFiles(isContents ? await realpath(from) : resolve(from), basename(resolve(from)), exactly);
    const databases = { wholeDatabases: wholeDatabase && 'true', partOfDatabase: partOfDatabase && 'true' };
    const place = await findDataPlace(client, to);
    await upload(
      client,
      place.source,
      { path: place.path, ...kept, ...databases, ...(isContents && { contents: 'true' }) },
      packFiles(files, (path) => path),
    );
  });
}
