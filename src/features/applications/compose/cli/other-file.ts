import type { ApiClient } from '#client/api-client.ts';
import { ignoreNotFound, TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { repositoryOf } from '#model/image-reference.ts';
import { warnAndAsk } from '#terminal/history-loss.ts';
import { note, printWarnings } from '#terminal/output.ts';
import { ignoreUnavailable, projectVolumes } from '#features/data/project-volumes/client.ts';
import { planMounts } from '#features/data/project-volumes/document.ts';
import { type LoadOptions, loadProject, type Project } from '../loader/load-project.ts';
import type { StackDetail } from '../schemas.ts';
import { storedOptions } from '../stored-project.ts';
import { imageOf } from '../translate/names.ts';
import { serviceMounts } from '../translate/stack.ts';
import { fetchAllServices, fetchProject, stackRoute, unlessInvalid } from './project.ts';

// A project is named after its folder by default, so an unrelated Compose file can have the name of a deployed stack.

interface Origin {
  /** The paths of its Compose files, joined by commas, or where else it came from. */
  readonly source: string;
  readonly services: readonly { readonly service: string; readonly image: string }[];
}

/** Undefined if the command names its stack with `-p` alone, or if the files have mistakes. It then acts on the whole stack. */
export function projectInFolder(options: LoadOptions): Project | undefined {
  if (options.name && (options.kept || !options.files?.length)) return undefined;
  return unlessInvalid(() => loadProject(options));
}

/** Of the deployed stack, or else of its stored files. A temporary copy has none. */
async function originOf(client: ApiClient, name: string): Promise<Origin | undefined> {
  const stack = await client.get<StackDetail>(stackRoute(name)).catch(ignoreNotFound);
  if (stack?.copyOf !== undefined) return undefined;
  if (stack !== undefined) return { source: stack.source, services: stack.tasks.filter(({ service }) => service) };
  if ((await projectVolumes(client, name)).length === 0) return undefined;
  const stored = (await fetchProject(client, name)).project;
  const project = unlessInvalid(() => loadProject(storedOptions(name, stored)));
  if (project === undefined) return undefined;
  const services = [...project.allServices.keys()].map((service) => ({ service, image: imageOf(project, service) }));
  return { source: project.files.join(), services };
}

/**
 * Says where the stack came from, if it has nothing in common with `project`: no file, no service with the same image, and no named
 * volume. Binds do not count, because `./data` is another directory in each folder.
 */
export async function describeOtherFile(client: ApiClient, project: Project): Promise<string | undefined> {
  const { name, files, allServices, model } = project;
  const origin = await originOf(client, name).catch(ignoreUnavailable);
  if (!origin?.services.length || origin.source.split(',').some((path) => files.includes(path))) return undefined;
  const isShared = ({ service, image }: Origin['services'][number]): boolean =>
    allServices.has(service) && repositoryOf(image) === repositoryOf(imageOf(project, service));
  if (origin.services.some(isShared)) return undefined;
  const volumes = await projectVolumes(client, name);
  if (Object.keys(model.volumes ?? {}).some((key) => volumes.includes(`${name}_${key}`))) return undefined;
  return `the stack ${name} was deployed from ${origin.source || 'elsewhere'}, which has nothing in common with ${files.join(', ')}`;
}

/** Warns before a command changes a stack that came from another file, and asks at a terminal. Returns whether it is such a stack. */
export async function confirmOtherFile(
  client: ApiClient,
  project: Project | undefined,
  { yes, dryRun }: { readonly yes?: boolean; readonly dryRun?: boolean },
): Promise<boolean> {
  const problem = project && (await describeOtherFile(client, project));
  if (!project || !problem) return false;
  const advice = `give this project its own name with -p or name:, or first save that stack's files with task-org compose -p ${project.name} checkout DIR`;
  await warnAndAsk([problem, advice], `Change the stack ${project.name} anyway?`, yes || dryRun);
  return true;
}

/** Like `confirmOtherFile`. If the project would take over a service or a bind of that stack, it also keeps the stack's data. */
export async function guardOtherStack(
  client: ApiClient,
  project: Project,
  flags: Parameters<typeof confirmOtherFile>[2],
): Promise<void> {
  if (!(await confirmOtherFile(client, project, flags)) || flags.dryRun) return;
  const { name } = project;
  const volumes = await projectVolumes(client, name);
  const holdings = unlessInvalid(() => planMounts(project, serviceMounts(project)).holdings) ?? [];
  const { services = [] } = (await originOf(client, name)) ?? {};
  const overlaps =
    holdings.some(({ volume }) => volumes.includes(volume)) ||
    services.some(({ service }) => project.allServices.has(service));
  if (volumes.length === 0 || !overlaps) return;
  await client.json('POST', `${stackRoute(name)}/backup`).then(
    () => note(`the present data of ${name} is kept in manual backups; see task-org backup ls`),
    (error: unknown) =>
      printWarnings([`the present data of ${name} has no manual backup: ${toTaskOrgError(error).message}`]),
  );
}

export const wholeStackHint = (name: string): string => `to act on that stack, use task-org compose -p ${name}`;

/**
 * The services that a command such as `stop` acts on. An empty list means all, and undefined none. With a file that is unrelated to
 * the stack, they are only those that the file has, as in Docker. Any other file also acts on the services that it has dropped.
 */
export async function servicesOfFile(
  client: ApiClient,
  options: LoadOptions,
  named: readonly string[],
): Promise<readonly string[] | undefined> {
  const project = projectInFolder(options);
  const unknown = named.find((service) => !project?.allServices.has(service));
  const problem = project && (named.length === 0 || unknown) && (await describeOtherFile(client, project));
  if (!project || !problem) return named;
  const hint = wholeStackHint(project.name);
  if (unknown) throw new TaskOrgError('not_found', `this file has no service ${unknown}: ${problem}`, { hint });
  printWarnings([`${problem}; ${hint}`]);
  const deployed = (await fetchAllServices(client, project.name)).map(({ service }) => service);
  const own = deployed.filter((service) => project.allServices.has(service));
  return own.length > 0 ? own : undefined;
}
