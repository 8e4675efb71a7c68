import { stat } from 'node:fs/promises';
import { basename, dirname, resolve } from 'node:path';
import { json } from 'node:stream/consumers';
import type { ApiClient } from '../../../client/api-client.ts';
import { dataSetOf } from '../../../model/backups.ts';
import { isBelow, locate } from '../../../model/data-paths.ts';
import { TaskOrgError } from '../../../model/errors.ts';
import { printableOf } from '../../../model/file-names.ts';
import { packFiles } from '../../../services/archive/pack.ts';
import { TAR_TYPE } from '../../../services/api/streaming.ts';
import type { ReplacedData } from '../../../services/api/schemas-data.ts';
import { confirm } from '../../../terminal/confirm.ts';
import { note, print } from '../../../terminal/output.ts';
import { showProgress } from '../../../terminal/progress.ts';
import { printReplaced } from '../../../terminal/replaced-data.ts';
import type { Source } from '../../export/client.ts';
import { livingTasks, moment, noteSnapshot, savedTasks, treeOf } from './definitions.ts';
import { findSavedPath, renamed, type SavedPath, type TaskPath } from './paths.ts';
import { postSwitch } from './tasks.ts';
import { writeFiles } from './write-files.ts';

// One file or directory of a snapshot, into a task or onto this machine's disk.

/** Names the snapshot first, because another cluster's may have what this one lacks. */
function find(source: Source, wanted: TaskPath): Promise<SavedPath> {
  noteSnapshot(source);
  return findSavedPath(savedTasks(source), wanted, (data) => treeOf(source, data));
}

/** Gives `work` the path's entries and their content, and shows the progress. */
async function withItems<T>(
  { tree, path }: SavedPath,
  { needsCopies }: { readonly needsCopies: boolean },
  work: (items: ReturnType<SavedPath['tree']['read']>) => Promise<T>,
): Promise<T> {
  const progress = showProgress(process.stderr.isTTY !== true);
  async function* counted() {
    let bytes = 0;
    for await (const item of tree.read(path)) {
      if (item instanceof Uint8Array) bytes += item.length;
      progress.moved(bytes);
      yield needsCopies && item instanceof Uint8Array ? Buffer.from(item) : item;
    }
  }
  progress.step('downloading');
  return await work(counted()).finally(progress.end);
}

export async function copyOut(source: Source, wanted: TaskPath, to: string): Promise<void> {
  const target = resolve(to);
  const isDirectory = async (path: string) => (await stat(path).catch(() => undefined))?.isDirectory() === true;
  const dir = (await isDirectory(target)) || to.endsWith('/') ? target : dirname(target);
  if (!(await isDirectory(dir))) throw new TaskOrgError('invalid_input', `there is no directory ${dir}`);
  const saved = await find(source, wanted);
  const top = dir === target ? basename(resolve('/', wanted.path)) || saved.name : basename(target);
  const nameOf = (path: string): string => (isBelow(path, saved.path) ? `top${path.slice(saved.path.length)}` : '');
  const files = await withItems(saved, { needsCopies: false }, (items) => writeFiles(items, nameOf, { dir, top }));
  print(`${files} file${files === 1 ? '' : 's'} to ${to}`);
}

export async function restorePath(
  client: ApiClient,
  source: Source,
  wanted: TaskPath,
  yes: boolean | undefined,
): Promise<void> {
  const saved = await find(source, wanted);
  const { name, slot, data } = saved;
  const task = (await livingTasks(client, source)).find(({ spec }) => spec.name === name);
  if (task === undefined || slot >= task.spec.replicas)
    throw new TaskOrgError(
      'not_found',
      `the cluster has no ${task ? `replica ${dataSetOf(name, slot)}` : `task ${name}`}`,
      {
        hint: 'restore the whole task, or copy the path to this machine with task-org offsite cp',
      },
    );
  const { set, path } = locate(task, slot, wanted.path);
  await postSwitch(client, { sets: [{ set, root: data.root, at: data.at }], dryRun: true });
  note(`${wanted.path} in ${set} is replaced by that of ${moment(data.at)}; a directory loses its newer files.`);
  note('Everything else stays; the current data is kept as a branch.');
  note('Tasks that use the data are stopped for this, and started again.');
  await confirm('Go on?', yes);
  const route = `/v1/import/files?${new URLSearchParams({ set, path })}`;
  const nameOf = renamed(saved.path, printableOf(path));
  const done = await withItems(saved, { needsCopies: true }, async (items) =>
    json(await client.stream('PUT', route, { 'content-type': TAR_TYPE }, packFiles(items, nameOf))),
  );
  printReplaced(done as ReplacedData);
}
