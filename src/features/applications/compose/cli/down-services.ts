import type { ApiClient } from '#client/api-client.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { Dependency } from '#model/task-stack.ts';
import type { TaskDetail } from '#services/api/schemas.ts';
import { note, print, printWarnings } from '#terminal/output.ts';
import { findProjectName, type LoadOptions, loadProject } from '../loader/load-project.ts';
import type { ServiceView, StackChange } from '../schemas.ts';
import type { DownFlags } from './down.ts';
import { findImagesToRemove, removeImages } from './down-images.ts';
import { servicesOfFile } from './other-file.ts';
import { fetchAllServices, stackRoute } from './project.ts';

/** `down SERVICE...`. As in Docker, the services that depend on them are removed too. */
export async function downServices(
  client: ApiClient,
  options: LoadOptions,
  named: readonly string[],
  { volumes, timeout, rmi }: DownFlags,
): Promise<void> {
  if (volumes)
    throw new TaskOrgError('invalid_input', 'down -v is supported only for the whole project', {
      hint: 'leave out -v, and then delete their data with task-org volume rm',
    });
  const stack = findProjectName(options);
  await servicesOfFile(client, options, named);
  const deployed = await fetchAllServices(client, stack);
  const absent = named.filter((name) => !deployed.some(({ service }) => service === name));
  // Throws unless the files have them, in which case they are down already.
  if (absent.length > 0) loadProject({ ...options, services: absent });
  const services = await withDependents(client, deployed, named);
  const images = rmi && (await findImagesToRemove(client, options, rmi, named));
  if (services.length === 0) note(`not deployed: ${named.join(', ')}`);
  else {
    await client.json('POST', `${stackRoute(stack)}/stop`, { services, timeout });
    const removed = await client.json<StackChange>('POST', `${stackRoute(stack)}/rm`, { services, stop: true });
    printWarnings(removed.warnings ?? []);
    for (const task of removed.tasks) print(`${task} removed`);
  }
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
