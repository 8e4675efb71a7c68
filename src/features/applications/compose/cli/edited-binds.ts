import { relative } from 'node:path';
import type { ApiClient } from '#client/api-client.ts';
import { ignoreNotFound, TaskOrgError } from '#model/errors.ts';
import { note, printWarnings } from '#terminal/output.ts';
import { renewPending } from '#features/data/live-folders/client.ts';
import {
  deliverMounts,
  deployedTasksOf,
  type PreparedMounts,
  prepareMounts,
} from '#features/data/project-volumes/client.ts';
import { findProjectName, type LoadOptions, loadProject } from '../loader/load-project.ts';
import type { Binds } from '../service/lifecycle-schemas.ts';
import { withAdoptedHome, withChoices } from '../translate/adoption.ts';
import { serviceMounts } from '../translate/stack.ts';
import { fetchAdoption } from './adoption.ts';
import { fetchIdentity } from './identity.ts';
import { planBinds } from './bind-plan.ts';
import { fetchProject, fetchStack, stackRoute, unlessInvalid } from './project.ts';
import { livePathsOf } from './live-binds.ts';
import { regularFile } from './kept-files.ts';

// Under Docker a bind is live, so a service that starts reads the edits. Here they are uploaded first. Nothing else is taken from
// the Compose file.

/** Undefined without binds, or if the project's files cannot be read: the services start all the same. */
export async function uploadEditedBinds(
  client: ApiClient,
  options: LoadOptions,
  verb: 'start' | 'restart',
  services: readonly string[],
  noDeps = false,
): Promise<{ readonly binds: Binds | undefined; report(): Promise<void> } | undefined> {
  const route = stackRoute(findProjectName(options));
  const query = new URLSearchParams({ verb, services: services.join(), noDeps: `${noDeps}` });
  // The request that follows reports an unknown stack or service.
  const deployed = (await client.get<{ items: Binds }>(`${route}/binds?${query}`).catch(ignoreNotFound))?.items ?? [];
  if (deployed.length === 0) return undefined;
  const { source } = await fetchStack(client, findProjectName(options));
  const since = Date.now();
  const plan = await readBinds(client, options, source, deployed).catch((error: unknown) => {
    if (!(error instanceof TaskOrgError)) throw error;
    printWarnings([`edits of relative binds are not delivered: ${error.message}`]);
    return undefined;
  });
  if (plan === undefined) return undefined;
  const holdings = plan.holdings.filter(({ volume }) => deployed.some((one) => one.volume === volume));
  const { delivered, record, report } = await planBinds(client, { ...plan, holdings });
  await deliverMounts(client, delivered, { progress: note, movesVolumes: false });
  await record();
  const seeds = new Map(delivered.holdings.flatMap(({ volume, seed }) => (seed === undefined ? [] : [[volume, seed]])));
  const edited = [...seeds].filter(([volume, seed]) =>
    deployed.some((one) => one.volume === volume && one.seed !== seed),
  );
  await renewPending(
    client,
    edited.map(([volume]) => volume),
    since,
  );
  return { binds: edited.length > 0 ? edited.map(([volume, seed]) => ({ volume, seed })) : undefined, report };
}

/** Under Docker a start also reads the files of secrets and configs. */
export async function warnOfOtherEdits(client: ApiClient, options: LoadOptions): Promise<void> {
  const stack = findProjectName(options);
  const project = unlessInvalid(() => loadProject(options));
  if (project === undefined) return;
  const files = [project.model.secrets, project.model.configs].flatMap((all) =>
    Object.values(all ?? {}).flatMap(({ file }) => file ?? []),
  );
  const stored = files.length > 0 ? await fetchProject(client, stack).catch(() => undefined) : undefined;
  for (const file of files) {
    const deployed = stored?.project.resources[relative(project.directory, file)];
    if (deployed !== undefined && deployed !== (regularFile(file)?.toString('base64') ?? deployed))
      printWarnings([`the edit of ${file} is not applied; task-org up delivers it`]);
  }
}

async function readBinds(
  client: ApiClient,
  options: LoadOptions,
  source: string,
  deployed: Binds,
): Promise<PreparedMounts> {
  const choices = (await fetchAdoption(client, findProjectName(options)))?.choices;
  const atHome = withAdoptedHome(options, choices);
  const loaded = unlessInvalid(() => loadProject({ ...atHome, profiles: ['*'] })) ?? loadProject(atHome);
  const project = withChoices(loaded, choices);
  // Another directory may hold another version of the files, or another project of the same name.
  if (project.files[0] !== source.split(',')[0])
    throw new TaskOrgError('refused', `the project was deployed from ${source}; run this there, or deploy with up`);
  // For the seeds that live folders keep.
  const tasks = client.isLocal ? await deployedTasksOf(client, project.name) : [];
  const knownVolumes = tasks.length > 0 ? (await fetchIdentity(client, project.name))?.volumes : undefined;
  const livePaths = await livePathsOf(client, project, tasks);
  return await prepareMounts(
    { ...project, deployed: tasks, livePaths, ...(knownVolumes && { knownVolumes }) },
    serviceMounts(project),
    (volume) => deployed.some((one) => one.volume === volume),
  );
}
