import type { ApiClient } from '#client/api-client.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { Dependency } from '#model/task-stack.ts';
import type { TaskDetail } from '#services/api/schemas.ts';
import { note, print, printWarnings } from '#terminal/output.ts';
import { noteDeletedData } from '#terminal/trash-note.ts';
import { findProjectName, type LoadOptions, loadProject, type Project } from '../loader/load-project.ts';
import type { ServiceView } from '../schemas.ts';
import type { StackRemoval } from '../service/lifecycle-schemas.ts';
import { findImagesToRemove, removeImages } from './down-images.ts';
import { confirmDeletion, namedData } from './down-volumes.ts';
import { noteLeftOut, servicesOfFile } from './other-file.ts';
import { fetchAllServices, stackRoute } from './project.ts';

export interface DownFlags {
  readonly volumes?: boolean;
  readonly yes?: boolean;
  readonly removeOrphans?: boolean;
  readonly rmi?: 'local' | 'all';
  readonly timeout?: number;
}

/** `down SERVICE...`. As in Docker, the services that depend on them are removed too. */
export async function downServices(
  client: ApiClient,
  options: LoadOptions,
  named: readonly string[],
  flags: DownFlags,
): Promise<void> {
  await servicesOfFile(client, options, named);
  const deployed = await fetchAllServices(client, findProjectName(options));
  const absent = named.filter((name) => !deployed.some(({ service }) => service === name));
  // Throws unless the files have them, in which case they are down already.
  if (absent.length > 0) loadProject({ ...options, services: absent });
  const services = await withDependents(client, deployed, named);
  if (services.length === 0) note(`not deployed: ${named.join(', ')}`);
  await removeSome(client, options, { services, named }, flags);
}

/** As in Docker, orphans and the services of other profiles stay. Does nothing, and returns false, if the stack has none. */
export async function downUnlessWhole(
  client: ApiClient,
  options: LoadOptions,
  project: Project,
  flags: DownFlags,
): Promise<boolean> {
  const deployed = (await fetchAllServices(client, project.name)).map(({ service }) => service);
  const services = deployed.filter(
    (name) => project.services.has(name) || (flags.removeOrphans && !project.allServices.has(name)),
  );
  if (services.length === deployed.length) return false;
  await removeSome(client, options, { services, named: [...project.services.keys()] }, flags);
  noteLeftOut(
    deployed.filter((name) => !services.includes(name)),
    project.name,
  );
  return true;
}

/** Removes `services`. The volumes and images are those of the `named` ones, which need not be deployed. */
async function removeSome(
  client: ApiClient,
  options: LoadOptions,
  { services, named }: { readonly services: readonly string[]; readonly named: readonly string[] },
  { volumes, timeout, rmi, yes }: DownFlags,
): Promise<void> {
  const route = stackRoute(findProjectName(options));
  const data = volumes ? await namedData(client, options, named) : undefined;
  if (volumes && data === undefined)
    throw new TaskOrgError('invalid_input', 'down -v SERVICE needs the Compose file, which says what is a volume', {
      hint: "run this in the project's folder without -p, or add -f",
    });
  const images = rmi && named.length > 0 && (await findImagesToRemove(client, options, rmi, named));
  let removal: StackRemoval | undefined;
  if (data !== undefined) {
    const unprotected = await confirmDeletion(client, options, data, yes);
    removal = await client.json<StackRemoval>('POST', `${route}/down`, { ...data, services, timeout, unprotected });
  } else if (services.length > 0) {
    await client.json('POST', `${route}/stop`, { services, timeout });
    removal = await client.json<StackRemoval>('POST', `${route}/rm`, { services, stop: true });
  }
  printWarnings(removal?.warnings ?? []);
  for (const task of removal?.tasks ?? []) print(`${task} removed`);
  for (const entry of removal?.trash ?? []) noteDeletedData(entry);
  if (removal?.isIncomplete) process.exitCode = 1;
  if (images) await removeImages(client, images);
}

async function withDependents(
  client: ApiClient,
  tasks: readonly ServiceView[],
  named: readonly string[],
): Promise<string[]> {
  const needs = new Map<ServiceView, readonly Dependency[]>();
  for (const task of tasks) {
    const { spec } = await client.get<TaskDetail>(`/v1/tasks/${task.id}`);
    needs.set(task, (spec as { dependsOn?: readonly Dependency[] }).dependsOn ?? []);
  }
  // The set grows while it is walked.
  const chosen = new Set(tasks.filter(({ service }) => named.includes(service)));
  for (const { name } of chosen)
    for (const [task, others] of needs) if (others.some((one) => one.task === name)) chosen.add(task);
  return [...chosen].map(({ service }) => service);
}
