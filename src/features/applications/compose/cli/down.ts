import { existsSync } from 'node:fs';
import type { ApiClient } from '#client/api-client.ts';
import { queryString } from '#client/query-string.ts';
import { shortList } from '#model/short-list.ts';
import { escapeLine } from '#model/terminal-text.ts';
import { note, print, printWarnings } from '#terminal/output.ts';
import { noteDeletedData } from '#terminal/trash-note.ts';
import { flushFolders, flushOrWarn } from '#terminal/flush-folders.ts';
import { mountedHere, realDirectory, unmountFolder } from '#features/data/live-folders/client.ts';
import { locate, removeProjectFiles } from '#features/data/project-volumes/client.ts';
import { planMounts } from '#features/data/project-volumes/document.ts';
import { findProjectName, type LoadOptions, loadProject } from '../loader/load-project.ts';
import type { NamedData, StackRemoval } from '../service/lifecycle-schemas.ts';
import { withAdoptedHome, withChoices } from '../translate/adoption.ts';
import { serviceMounts } from '../translate/stack.ts';
import { fetchAdoption } from './adoption.ts';
import { findImagesToRemove, removeImages } from './down-images.ts';
import { type DownFlags, downServices, downUnlessWhole } from './down-services.ts';
import { confirmDeletion, namedData } from './down-volumes.ts';
import { withStoredVolumes } from './identity.ts';
import { confirmOtherFile, describeOtherFile, projectInFolder, wholeStackHint } from './other-file.ts';
import { fetchAllServices, isTestStack, stackRoute, unlessInvalid } from './project.ts';
import { whileElecting } from './retry.ts';

export async function down(
  client: ApiClient,
  options: LoadOptions,
  flags: DownFlags,
  services: readonly string[] = [],
): Promise<void> {
  if (services.length > 0) return await downServices(client, options, services, flags);
  const { volumes = false, timeout, yes, rmi, removeOrphans } = flags;
  const name = findProjectName(options);
  if (await isTestStack(client, name)) {
    for (const task of (await whileElecting(() => remove(client, name, false, { timeout }))).tasks)
      print(`${task} removed`);
    return;
  }
  const project = projectInFolder(options);
  const problem = project && !removeOrphans && (await describeOtherFile(client, project));
  if (problem) {
    // Without a service of the same name, the file's project is down already.
    if ((await fetchAllServices(client, name)).some(({ service }) => project.services.has(service)))
      process.exitCode = 1;
    return printWarnings([`nothing is removed: ${problem}; ${wholeStackHint(name)}`]);
  }
  const isOther = removeOrphans === true && (await confirmOtherFile(client, project, { yes: yes === true }));
  if (project && !isOther && (await downUnlessWhole(client, options, project, flags))) return;
  // Its binds and anonymous volumes may have the same names as those of the stack.
  const named = volumes ? (isOther ? { volumes: [], tasks: [] } : await namedData(client, options)) : undefined;
  const unprotected = volumes ? await confirmDeletion(client, options, named, yes) : undefined;
  const images = rmi && !isOther && (await findImagesToRemove(client, options, rmi, []));
  const live = (await mountedHere(client)).filter(({ stack }) => stack === name);
  // The owner may have deleted a folder, or the whole project.
  const isWhole = live.every(({ directory, mode }) => mode === undefined || existsSync(directory));
  const flush = (): Promise<void> =>
    isWhole ? flushFolders(client, { stack: name }).catch(reportUnflushed) : flushOrWarn(client, { stack: name });
  // A synchronized folder keeps its files when its volume is deleted, and needs the newest ones.
  if (volumes && live.length > 0) await flush();
  note(`stopping ${name}`);
  const change = await whileElecting(() => remove(client, name, named ?? volumes, { timeout, unprotected }));
  const { tasks, warnings = [], trash, kept, isIncomplete } = change;
  if (isIncomplete) process.exitCode = 1;
  const isAllDeleted = volumes && kept === undefined;
  printWarnings(warnings);
  if (isAllDeleted) await whileElecting(() => removeProjectFiles(client, name));
  for (const task of tasks) print(`${task} removed`);
  if (isAllDeleted)
    for (const { directory } of live) await unmountFolder(client, directory, 'its files were deleted with the volumes');
  else if (live.length > 0) await flush();
  if (tasks.length === 0) note(`${name} has no services`);
  if (kept !== undefined) {
    note(
      `kept ${shortList(kept, 10)}, which -v does not delete: binds, external volumes, and what the files here do not name`,
    );
    note(`to delete all data of ${name}: task-org compose -p ${name} down -v`);
  }
  if (isAllDeleted || trash !== undefined) noteDeletedData(trash?.[0]);
  if (!volumes && tasks.length > 0)
    await noteOutdatedCopies(
      client,
      options,
      live.map(({ directory }) => directory),
    );
  if (images) await removeImages(client, images);
}

const reportUnflushed = (error: Error): void => {
  printWarnings([error.message]);
  process.exitCode = 1;
};

const remove = (
  client: ApiClient,
  name: string,
  data: boolean | NamedData,
  fields: { readonly timeout: number | undefined; readonly unprotected?: true | undefined },
): Promise<StackRemoval> =>
  typeof data === 'boolean'
    ? client.json('DELETE', stackRoute(name) + queryString({ volumes: data, ...fields }))
    : client.json('POST', `${stackRoute(name)}/down`, { ...data, ...fields });

/** Except for the `live` paths, nothing is written back, so `docker compose up` would start on older data, or none. */
async function noteOutdatedCopies(client: ApiClient, options: LoadOptions, live: readonly string[]): Promise<void> {
  const loaded = unlessInvalid(() => loadProject(options));
  if (loaded === undefined) return;
  const adoption = await fetchAdoption(client, loaded.name);
  const chosen = withChoices(loadProject(withAdoptedHome(options, adoption?.choices)), adoption?.choices);
  const project = await withStoredVolumes(client, chosen);
  const holdings = unlessInvalid(() => planMounts(project, serviceMounts(project)).holdings) ?? [];
  const places: string[] = [];
  for (const { path, importedFrom, adoptedFrom } of holdings.filter(({ backedUp }) => backedUp)) {
    const source = path ?? importedFrom ?? adoptedFrom;
    if (source === undefined || !live.includes(await realDirectory(source))) places.push(source ?? "Docker's volumes");
  }
  if (places.length === 0) return;
  note(escapeLine(`the present data is in the cluster, and not in ${[...new Set(places)].join(', ')}`));
  const targets = holdings.map(({ task, volume }) => ({ task, slot: 0, volume }));
  const stored = await locate(client, targets, loaded.name).catch(() => []);
  // An `importedAt` of 0 says that the data started empty in the cluster.
  const isImported = stored.some(({ importedAt }) => importedAt !== 0) || holdings.some((one) => one.importedFrom);
  if (adoption !== undefined || isImported) note('to go back to Docker with it, run sudo task-org eject');
}
