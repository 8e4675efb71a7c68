import { stat } from 'node:fs/promises';
import { resolve } from 'node:path';
import type { ApiClient } from '#client/api-client.ts';
import { ignoreEnoent, TaskOrgError } from '#model/errors.ts';
import { isWithin } from '#model/host-access.ts';
import { printWarnings } from '#terminal/output.ts';
import * as folders from '#features/data/live-folders/client.ts';
import type { Project } from '../loader/load-project.ts';
import { liveBinds } from '../translate/mount-kinds.ts';
import { taskNameOf } from '../translate/names.ts';
import type { StackDraft } from '../translate/stack.ts';
import { fetchAdoption } from './adoption.ts';
import { importedAt } from './import-binds.ts';

// Mounts the binds of the kind `live`. Their files first reach the cluster like those of any other bind.

type Deployment = { readonly project: Project; readonly draft: Pick<StackDraft, 'tasks' | 'holdings'> };

/**
 * Checks the folders without changing them, and returns a function that mounts them once the services run. That function
 * takes the volumes whose files were not delivered. Files older than `since` are left to the deployment.
 */
export async function planLiveBinds(
  client: ApiClient,
  { project, draft }: Deployment,
  {
    since,
    isAdopting = false,
    useProject = [],
  }: { since: number; isAdopting?: boolean; useProject?: readonly string[] | undefined },
): Promise<(undelivered?: readonly string[]) => Promise<void>> {
  const binds = liveBinds(project).filter(({ service }) => draft.tasks.some(({ spec }) => spec.service === service));
  if (binds.length > 0 && !client.isLocal)
    printWarnings(binds.map(({ source }) => `${source} is not live here, since the peer is not this machine's`));
  const mounted = await folders.mountedHere(client);
  for (const { path } of draft.holdings) {
    const real = path && mounted.length > 0 && (await folders.realDirectory(path));
    const folder = mounted.find(({ directory }) => directory === real);
    if (folder !== undefined && (folder.stack !== project.name || useProject.some((one) => resolve(one) === path)))
      throw new TaskOrgError('refused', `${path} has no files of its own: it shows ${folder.task}:${folder.path}`, {
        hint: `first run ${folders.unmountCommand(folder.directory)}`,
      });
  }
  const steps: ((undelivered: readonly string[]) => Promise<unknown>)[] = [];
  for (const { source, service, target } of client.isLocal ? binds : []) {
    const request = {
      directory: await folders.realDirectory(source),
      task: taskNameOf(project.name, service),
      path: target,
    };
    const { directory } = request;
    const present = mounted.find((one) => one.directory === directory);
    if (present?.task === request.task && present.path === target) {
      steps.push(() => folders.untilConnected(client, request));
      continue;
    }
    const twin = mounted.find(({ task, path }) => task === request.task && path === target);
    if (twin !== undefined && !isAdopting)
      throw new TaskOrgError(
        'refused',
        `${source} may be an old copy: ${twin.task}:${target} is live at ${twin.directory}`,
        {
          hint: `run this in that project's directory, or first run ${folders.unmountCommand(twin.directory)}`,
        },
      );
    if ((await stat(directory).catch(ignoreEnoent))?.isDirectory() === false)
      throw new TaskOrgError('invalid_input', `${source} cannot be live: it is no directory`, {
        hint: 'bind its directory instead',
      });
    await folders.checkDirectory(client, directory, { stack: project.name });
    const holding = draft.holdings.find((one) =>
      isWithin(source, one.path ?? one.importedFrom ?? one.adoptedFrom ?? '\0'),
    );
    const copiedAt =
      holding?.adoptedFrom && !isAdopting
        ? (await fetchAdoption(client, project.name))?.at
        : holding?.importedFrom && (await importedAt(client, project.name, holding.importedFrom));
    const before = (time: number) => (present ? new Map<string, string>() : folders.listVersions(directory, time));
    // The directory may be an old copy, so the cluster's data gets only the files that arrive during this command.
    const skipped = await before(since);
    const taken = copiedAt ? await before(copiedAt) : skipped;
    steps.push((undelivered) => {
      const delivered = undelivered.includes(holding?.volume ?? '') ? new Map() : taken;
      const withheld = [...skipped].flatMap(([name, version]) => (version && !delivered.has(name) ? name : []));
      return folders.mountFolder(client, request, { skipped, withheld });
    });
  }
  return async (undelivered = []) => {
    for (const step of steps) await step(undelivered);
  };
}
