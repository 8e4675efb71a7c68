import type { ApiClient } from '#client/api-client.ts';
import { queryString } from '#client/query-string.ts';
import { ignoreNotFound } from '#model/errors.ts';
import { shortList } from '#model/short-list.ts';
import { escapeLine } from '#model/terminal-text.ts';
import { confirm } from '#terminal/confirm.ts';
import { note, print, printWarnings } from '#terminal/output.ts';
import { noteDeletedData } from '#terminal/trash-note.ts';
import { mountedHere, unmountCommand, unmountFolder } from '#features/data/live-folders/client.ts';
import { locate, projectVolumes, removeProjectFiles } from '#features/data/project-volumes/client.ts';
import { planMounts } from '#features/data/project-volumes/document.ts';
import { findProjectName, type LoadOptions, loadProject } from '../loader/load-project.ts';
import type { NamedData, StackRemoval } from '../service/lifecycle-schemas.ts';
import { withChoices } from '../translate/adoption.ts';
import { serviceMounts } from '../translate/stack.ts';
import { fetchAdoption } from './adoption.ts';
import { findImagesToRemove, removeImages } from './down-images.ts';
import { keptByDocker, namedData } from './down-volumes.ts';
import { withImportedBinds } from './import-binds.ts';
import { confirmOtherFile, describeOtherFile, projectInFolder, wholeStackHint } from './other-file.ts';
import { isCopyStack, stackRoute, unlessInvalid } from './project.ts';
import { whileElecting } from './retry.ts';

export interface DownFlags {
  readonly volumes?: boolean;
  readonly yes?: boolean;
  readonly removeOrphans?: boolean;
  readonly rmi?: 'local' | 'all';
  readonly timeout?: number;
}

export async function down(
  client: ApiClient,
  options: LoadOptions,
  { volumes = false, timeout, yes, rmi, removeOrphans }: DownFlags,
): Promise<void> {
  const name = findProjectName(options);
  if (await isCopyStack(client, name)) {
    for (const task of (await whileElecting(() => remove(client, name, false, timeout))).tasks)
      print(`${task} removed`);
    return;
  }
  const project = projectInFolder(options);
  const problem = project && !removeOrphans && (await describeOtherFile(client, project));
  if (problem) return printWarnings([`nothing is removed: ${problem}; ${wholeStackHint(name)}`]);
  const isOther = removeOrphans === true && (await confirmOtherFile(client, project, { yes: yes === true }));
  // Its binds and anonymous volumes may have the same names as those of the stack.
  const named = volumes ? (isOther ? { volumes: [], tasks: [] } : await namedData(client, options)) : undefined;
  if (volumes && !yes) await confirmBinds(client, name, options, named);
  const images = rmi && !isOther && (await findImagesToRemove(client, options, rmi, []));
  note(`stopping ${name}`);
  const change = await whileElecting(() => remove(client, name, named ?? volumes, timeout));
  const { tasks, warnings = [], trash, kept } = change;
  const isAllDeleted = volumes && kept === undefined;
  printWarnings(warnings);
  if (isAllDeleted) await whileElecting(() => removeProjectFiles(client, name));
  for (const task of tasks) print(`${task} removed`);
  for (const { directory } of (await mountedHere(client)).filter(({ stack }) => stack === name))
    if (isAllDeleted) await unmountFolder(client, directory, 'its files were deleted with the volumes');
    else
      note(
        `${directory} gives errors until the next up, and its files stay in the cluster; to remove it: ${unmountCommand(directory)}`,
      );
  if (tasks.length === 0) note(`${name} has no services`);
  if (kept !== undefined) {
    note(`kept ${shortList(kept, 10)}, which the files here do not name`);
    note(`to delete all data of ${name}: task-org compose -p ${name} down -v`);
  }
  if (isAllDeleted || trash !== undefined) noteDeletedData(trash?.[0]);
  if (!volumes && tasks.length > 0) await noteOutdatedCopies(client, options);
  if (images) await removeImages(client, images);
}

async function confirmBinds(client: ApiClient, name: string, options: LoadOptions, named?: NamedData): Promise<void> {
  const deleted = (await projectVolumes(client, name)).filter((volume) => named?.volumes.includes(volume) ?? true);
  const binds = keptByDocker(name, deleted, options);
  if (binds.length === 0) return;
  printWarnings([`unlike Docker, this also deletes the cluster's data of ${binds.join(', ')}, with its backups`]);
  await confirm('Delete it?', false);
}

async function remove(
  client: ApiClient,
  name: string,
  data: boolean | NamedData,
  timeout: number | undefined,
): Promise<StackRemoval> {
  if (typeof data === 'boolean')
    return await client.json('DELETE', stackRoute(name) + queryString({ volumes: data, timeout }));
  const change = await client
    .json<StackRemoval>('POST', `${stackRoute(name)}/down`, { ...data, timeout })
    .catch(ignoreNotFound);
  if (change !== undefined) return change;
  // A peer of an earlier release deletes all data or none.
  const kept = (await projectVolumes(client, name)).filter((volume) => !data.volumes.includes(volume));
  if (kept.length === 0) return await remove(client, name, true, timeout);
  printWarnings(['no data is deleted: deleting only a part of it needs this release on every machine']);
  return { ...(await remove(client, name, false, timeout)), kept };
}

/** Nothing is written back, so `docker compose up` would start on older data, or none. */
async function noteOutdatedCopies(client: ApiClient, options: LoadOptions): Promise<void> {
  const loaded = unlessInvalid(() => loadProject(options));
  if (loaded === undefined) return;
  const adoption = await fetchAdoption(client, loaded.name);
  const chosen = withChoices(loaded, adoption?.choices);
  const project = await withImportedBinds(client, chosen);
  const holdings = unlessInvalid(() => planMounts(project, serviceMounts(project)).holdings) ?? [];
  const places = holdings
    .filter(({ backedUp }) => backedUp)
    .map(({ path, importedFrom, adoptedFrom }) => path ?? importedFrom ?? adoptedFrom ?? "Docker's volumes");
  if (places.length === 0) return;
  note(escapeLine(`the present data is in the cluster, and not in ${[...new Set(places)].join(', ')}`));
  const targets = holdings.map(({ task, volume }) => ({ task, slot: 0, volume }));
  const stored = await locate(client, targets, loaded.name).catch(() => []);
  // An `importedAt` of 0 says that the data started empty in the cluster.
  const isImported = stored.some(({ importedAt }) => importedAt !== 0) || holdings.some((one) => one.importedFrom);
  if (adoption !== undefined || isImported) note('to go back to Docker with it, run sudo task-org eject');
}
