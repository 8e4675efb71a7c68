import { stat } from 'node:fs/promises';
import { basename, dirname, posix, resolve } from 'node:path';
import type { ApiClient } from '#client/api-client.ts';
import { dataSetOf } from '#model/backups.ts';
import { isBelow, locate, noSuchPath } from '#model/data-paths.ts';
import { databaseWarnings, expectWholeDatabases } from '#model/databases.ts';
import { TaskOrgError } from '#model/errors.ts';
import { printableOf } from '#model/file-names.ts';
import { describeCost } from '#model/restore-cost-text.ts';
import { escapeLine } from '#model/terminal-text.ts';
import type { TreeEntry } from '#ports/data-trees.ts';
import { databasesAt } from '#storage/paths/databases.ts';
import { contents, lookUp } from '#storage/paths/queries.ts';
import { confirm } from '#terminal/confirm.ts';
import { note, print, printWarnings } from '#terminal/output.ts';
import { showProgress } from '#terminal/progress.ts';
import { awaitData, type RestoreOptions } from '#terminal/replaced-data.ts';
import type { Source } from '#features/data/export/client.ts';
import { UNDO_POINT_TEXT } from '#model/undo-points.ts';
import { dataTime, livingTasks, noteSnapshot, savedTasks, treeOf } from './definitions.ts';
import { sendPath } from './isolated-path.ts';
import { findSavedHostPath, findSavedPath, type SavedPath, type TaskPath } from './paths.ts';
import { type ReplacedPath, WHOLE_FOLDER } from './schemas.ts';
import { writeFiles } from './write-files.ts';

// One file or directory of a snapshot, into a task or onto this machine's disk.

/** Names the snapshot first, because another cluster's may have what this one lacks. */
function find(source: Source, wanted: TaskPath): Promise<SavedPath> {
  noteSnapshot(source);
  return findSavedPath(savedTasks(source), wanted, async (data, path) => !!(await lookUp(treeOf(source, data), path)));
}

async function findOnHost(source: Source, wanted: TaskPath): Promise<SavedPath | undefined> {
  const found = findSavedHostPath(savedTasks(source), source.manifest.keptData ?? [], wanted);
  if (found === undefined) return undefined;
  noteSnapshot(source);
  if (!(await lookUp(treeOf(source, found.data), found.path))) throw noSuchPath(wanted.path);
  return found;
}

export async function copyOut(source: Source, wanted: TaskPath, to: string): Promise<void> {
  const target = resolve(to);
  const isDirectory = async (path: string) => (await stat(path).catch(() => undefined))?.isDirectory() === true;
  const dir = (await isDirectory(target)) || to.endsWith('/') ? target : dirname(target);
  if (!(await isDirectory(dir))) throw new TaskOrgError('invalid_input', `there is no directory ${dir}`);
  const saved = (await findOnHost(source, wanted)) ?? (await find(source, wanted));
  const top = dir === target ? basename(resolve('/', wanted.path)) || saved.name : basename(target);
  const progress = showProgress(process.stderr.isTTY !== true);
  async function* counted(): AsyncGenerator<TreeEntry | Uint8Array> {
    let bytes = 0;
    for await (const item of contents(treeOf(source, saved.data), saved.path)) {
      if (item instanceof Uint8Array) progress.moved((bytes += item.length));
      yield item;
    }
  }
  progress.step('downloading');
  const nameOf = (path: string): string => `top${path.slice(saved.path.length)}`;
  const files = await writeFiles(counted(), nameOf, { dir, top }).finally(progress.end);
  print(`${files} file${files === 1 ? '' : 's'} to ${to}`);
}

interface PathOptions extends RestoreOptions {
  readonly mayDelete: boolean;
  readonly partOfDatabase?: true | undefined;
}

export async function restorePath(
  client: ApiClient,
  source: Source,
  wanted: TaskPath,
  { yes, dryRun, report, mayDelete, partOfDatabase }: PathOptions,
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
  const to = printableOf(path);
  const post = async (isPlan: boolean): Promise<ReplacedPath> => {
    const root = await sendPath(client, source, data, { path: saved.path, to, withoutContent: isPlan });
    return await client.json('POST', '/v1/import/path', { set, path: to, root, dryRun: isPlan, partOfDatabase });
  };
  const { plan, cost } = await post(true);
  for (const one of plan.items.filter(({ change }) => change === 'removed'))
    note(escapeLine(`delete  ${posix.join(wanted.path, one.path.slice(to.length))}`));
  note(`${wanted.path} in ${set} is replaced by that of ${dataTime(data, source)}; a directory loses its newer files.`);
  note(`Entries: ${plan.counts.added} added, ${plan.counts.changed} replaced, ${plan.counts.removed} deleted.`);
  const changes = plan.counts.added + plan.counts.changed + plan.counts.removed;
  const setsAside = changes > (plan.differing?.count ?? 0);
  note(`Everything else stays${setsAside ? `; the current data is kept as ${UNDO_POINT_TEXT}` : ''}.`);
  note('Tasks that use the data are stopped for this, and started again.');
  if (cost) note(escapeLine(describeCost([cost])));
  printWarnings(plan.warnings);
  // The peer gets only the path, so it cannot see the other files of a database in the snapshot.
  const inSnapshot = (await databasesAt([treeOf(source, data)], saved.path)).map((one) => ({
    ...one,
    isPartial: one.files.some((file) => !isBelow(file, saved.path)),
  }));
  const databases = plan.databases?.some(({ isPartial }) => isPartial) ? plan.databases : inSnapshot;
  if (dryRun) return printWarnings(databaseWarnings(databases, WHOLE_FOLDER));
  if (!partOfDatabase) expectWholeDatabases(databases, WHOLE_FOLDER);
  if (!mayDelete && plan.counts.removed !== 0)
    throw new TaskOrgError('refused', `nothing was changed: this would delete what was added to ${wanted.path} since`, {
      hint: 'add --delete, name a single file, or copy the folder to this machine with task-org offsite cp',
    });
  await confirm('Go on?', yes);
  report(await post(false));
  await awaitData(client, [{ set }]);
}
