import { existsSync } from 'node:fs';
import { join } from 'node:path';
import type { ApiClient } from '#client/api-client.ts';
import { ignoreNotFound, TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { repositoryOf } from '#model/image-reference.ts';
import { shortList } from '#model/short-list.ts';
import { note, printWarnings } from '#terminal/output.ts';
import { ignoreUnavailable, projectVolumes } from '#features/data/project-volumes/client.ts';
import { CHECKOUT_FILE } from '#model/compose-file-names.ts';
import { planMounts } from '#features/data/project-volumes/document.ts';
import { findProjectName, type LoadOptions, loadProject, type Project } from '../loader/load-project.ts';
import { storedOptions } from '../stored-project.ts';
import { imageOf } from '../translate/names.ts';
import { serviceMounts } from '../translate/stack.ts';
import { fetchIdentity, folderId } from './identity.ts';
import { fetchAllServices, fetchProject, fetchStack, stackRoute, unlessInvalid } from './project.ts';
import { confirmUp, type UpFlags } from './up-flags.ts';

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

/** Of the deployed stack, or else of its stored files. A test stack has none. */
export async function originOf(client: ApiClient, name: string): Promise<Origin | undefined> {
  const stack = await fetchStack(client, name).catch(ignoreNotFound);
  if (stack?.copyOf !== undefined) return undefined;
  if (stack !== undefined) return { source: stack.source, services: stack.tasks.filter(({ service }) => service) };
  return (await projectVolumes(client, name)).length === 0 ? undefined : await storedOrigin(client, name);
}

async function storedOrigin(client: ApiClient, name: string): Promise<Origin | undefined> {
  const stored = (await fetchProject(client, name)).project;
  const project = unlessInvalid(() => loadProject(storedOptions(name, stored)));
  if (project === undefined) return undefined;
  const services = [...project.allServices.keys()].map((service) => ({ service, image: imageOf(project, service) }));
  return { source: project.files.join(), services };
}

/** The services of `origin` that `project` has too, with the same image. `name` is that stack's, since built images are named after it. */
export const commonServices = (project: Project, name: string, { services }: Origin): Origin['services'] =>
  services.filter(
    ({ service, image }) =>
      project.allServices.has(service) && repositoryOf(image) === repositoryOf(imageOf({ ...project, name }, service)),
  );

/** The machines that the stack was deployed on, unless this machine or this folder is among them. Docker would have a project on each. */
async function otherMachines(client: ApiClient, { name, directory }: Project): Promise<string[]> {
  if (!client.isLocal || existsSync(join(directory, CHECKOUT_FILE))) return [];
  const { folders = [] } = (await fetchIdentity(client, name)) ?? {};
  const isKnown = folders.some(({ isHere, id }) => isHere || id === folderId(directory));
  return isKnown ? [] : folders.map(({ machine }) => machine).sort();
}

/**
 * Says where the stack came from, if that is a folder of another machine, or has nothing in common with `project`: no file, and no
 * service with the same image.
 */
async function findOtherOrigin(client: ApiClient, project: Project) {
  const { name, files } = project;
  const origin = await originOf(client, name).catch(ignoreUnavailable);
  if (!origin?.services.length) return undefined;
  const from = `the stack ${name} was deployed from ${origin.source || 'elsewhere'}`;
  const machines = await otherMachines(client, project);
  if (machines.length > 0)
    return { problem: `${from} on ${machines.join(', ')}, and never from this machine`, isOnOtherMachine: true };
  const hasCommonService = (other: Origin | undefined): boolean =>
    other !== undefined && commonServices(project, name, other).length > 0;
  if (origin.source.split(',').some((path) => files.includes(path)) || hasCommonService(origin)) return undefined;
  // `down` may have removed the common services, and left the others.
  const stored = await storedOrigin(client, name).catch(ignoreUnavailable);
  return hasCommonService(stored)
    ? undefined
    : { problem: `${from}, which has nothing in common with ${files.join(', ')}` };
}

export const describeOtherFile = async (client: ApiClient, project: Project): Promise<string | undefined> =>
  (await findOtherOrigin(client, project))?.problem;

/** Asks before a command changes a stack that came from another file. Returns whether it is such a stack. */
export async function confirmOtherFile(
  client: ApiClient,
  project: Project | undefined,
  flags: Pick<UpFlags, 'yes' | 'dryRun' | 'check'>,
): Promise<boolean> {
  const problem = project && (await describeOtherFile(client, project));
  if (!project || !problem) return false;
  printWarnings([
    problem,
    `if this is another project, give it its own name with -p or name:; to get that stack's files: task-org compose -p ${project.name} checkout DIR`,
  ]);
  await confirmUp(`Change the stack ${project.name} anyway?`, flags);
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
 * The services that a command such as `stop` acts on. An empty list means all, and undefined none. As in Docker, a command without
 * names leaves out orphans and the services of other profiles.
 */
export async function servicesOfFile(
  client: ApiClient,
  options: LoadOptions,
  named: readonly string[],
): Promise<readonly string[] | undefined> {
  const project = projectInFolder(options);
  if (project === undefined) return named;
  const other = await findOtherOrigin(client, project);
  if (other !== undefined) {
    const { problem, isOnOtherMachine } = other;
    const hint = wholeStackHint(project.name);
    const unknown = named.find((service) => !project.allServices.has(service));
    if (isOnOtherMachine) throw new TaskOrgError('refused', `nothing was changed: ${problem}`, { hint });
    if (unknown) throw new TaskOrgError('not_found', `this file has no service ${unknown}: ${problem}`, { hint });
    if (named.length === 0) printWarnings([`${problem}; ${hint}`]);
  }
  if (named.length > 0) return named;
  const deployed = (await fetchAllServices(client, project.name)).map(({ service }) => service);
  const own = deployed.filter((service) => project.services.has(service));
  if (own.length === deployed.length) return [];
  if (other === undefined)
    noteLeftOut(
      deployed.filter((service) => !own.includes(service)),
      project.name,
    );
  return own.length > 0 ? own : undefined;
}

export const noteLeftOut = (services: readonly string[], stack: string): void =>
  note(
    `left out ${shortList(services, 10)}: not in the file or its enabled profiles; task-org compose -p ${stack} acts on all services`,
  );

/** Leaves out the services that the file has and the cluster has not. An empty list means all, and undefined none. */
export async function deployedAmong(
  client: ApiClient,
  options: LoadOptions,
  services: readonly string[] | undefined,
): Promise<readonly string[] | undefined> {
  if (services === undefined) return undefined;
  const deployed = (await fetchAllServices(client, findProjectName(options))).map(({ service }) => service);
  if (services.length === 0) return deployed.length > 0 ? services : undefined;
  const isAbsent = (service: string): boolean =>
    !deployed.includes(service) && projectInFolder(options)?.allServices.has(service) === true;
  const others = services.filter((service) => !isAbsent(service));
  return others.length > 0 ? others : undefined;
}
