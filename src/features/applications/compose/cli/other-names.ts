import { existsSync } from 'node:fs';
import type { ApiClient } from '#client/api-client.ts';
import type { VolumeView } from '#services/api/schemas-data.ts';
import type { Listing } from '#terminal/output.ts';
import { deployedTasksOf, projectVolumes, ignoreUnavailable } from '#features/data/project-volumes/client.ts';
import { NAMED_OWNER_SUFFIX, planMounts } from '#features/data/project-volumes/document.ts';
import type { Project } from '../loader/load-project.ts';
import { taskNameOf } from '../translate/names.ts';
import { serviceMounts } from '../translate/stack.ts';
import { fetchIdentity, folderId } from './identity.ts';
import { commonServices, originOf } from './other-file.ts';

const MAX_CANDIDATES = 64;

const listVolumes = async (client: ApiClient): Promise<readonly VolumeView[]> =>
  (await client.get<Listing<VolumeView>>('/v1/volumes')).items;

/** Whether the stack `name` was deployed from this project's folder, which may have been renamed. */
async function isFromFolder(client: ApiClient, { directory }: Project, name: string): Promise<boolean> {
  const { folders = [] } = (await fetchIdentity(client, name)) ?? {};
  return folders.some(({ id }) => id === folderId(directory));
}

/** For a project whose only data is in its images' volumes. No name identifies those, so only the folder can. */
async function namesOfFolder(client: ApiClient, project: Project): Promise<string[]> {
  const tasks = (await listVolumes(client)).filter(({ backups }) => backups > 0).map(({ task }) => task);
  const services = [...project.services.keys()];
  if (services.some((service) => tasks.includes(taskNameOf(project.name, service)))) return [];
  const names = tasks.flatMap((task) =>
    services.flatMap((service) => (task.endsWith(`-${service}`) ? task.slice(0, -service.length - 1) : [])),
  );
  const candidates = [...new Set(names)].slice(0, MAX_CANDIDATES);
  const matches = await Promise.all(candidates.map((name) => isFromFolder(client, project, name)));
  return candidates.filter((_, i) => matches[i]);
}

/**
 * Whether the stack `name` came from this project's folder or file. Without that proof, its own folder must be gone, and most of the
 * services of both must have the same names and images.
 */
async function isFormerName(client: ApiClient, project: Project, name: string, isInGit: boolean): Promise<boolean> {
  const origin = await originOf(client, name);
  if (origin === undefined) return false;
  const sources = origin.source.split(',');
  if (sources.some((path) => project.files.includes(path)) || (await isFromFolder(client, project, name))) return true;
  const { folders = [] } = (await fetchIdentity(client, name)) ?? {};
  const isElsewhere = client.isLocal && folders.length > 0 && !folders.some(({ isHere }) => isHere);
  if (!isInGit && (isElsewhere || sources.some((path) => existsSync(path)))) return false;
  const common = commonServices(project, name, origin).length;
  return 2 * common > Math.max(origin.services.length, project.services.size);
}

/**
 * Finds other names under which the cluster has this project's data, if it has none under the present name. The candidates have
 * data for at least half of the same mounts. One that is found only by a former group must have exactly the same mounts, and no
 * other services. `isInGit`: the folder is a temporary checkout, so the stack's own may well exist.
 */
export async function otherNames(client: ApiClient, project: Project, isInGit = false): Promise<string[]> {
  const holdingsAs = (name: string) => {
    const services = serviceMounts(project).map((one) => ({
      ...one,
      taskName: taskNameOf(name, one.name),
    }));
    return planMounts({ ...project, name, knownVolumes: {} }, services).holdings.filter(({ backedUp }) => backedUp);
  };
  const own = holdingsAs(project.name);
  const hasDataAs = async (name: string): Promise<boolean> => {
    const stored = await projectVolumes(client, name);
    return 2 * holdingsAs(name).filter(({ volume }) => stored.includes(volume)).length >= own.length;
  };
  const isSameAs = async (name: string): Promise<boolean> => {
    const wanted = new Set(holdingsAs(name).map(({ volume }) => volume));
    const stored = await projectVolumes(client, name);
    if (stored.length !== wanted.size || !stored.every((volume) => wanted.has(volume))) return false;
    return (await deployedTasksOf(client, name)).every(({ service }) => !service || project.allServices.has(service));
  };
  try {
    if (own.length === 0) return await namesOfFolder(client, project);
    if ((await projectVolumes(client, project.name)).length > 0) return [];
    // The services may have been grouped differently under the other name.
    const suffixes = [
      ...serviceMounts(project).flatMap(({ name }) => [`-${name}`, `-${name}.volumes`]),
      ...own.map(({ task }) => task.slice(project.name.length)),
    ];
    const tasks = (await listVolumes(client)).map(({ task }) => task);
    const similar = tasks.flatMap((task) =>
      suffixes.flatMap((end) => (task.endsWith(end) ? task.slice(0, -end.length) : [])),
    );
    const withGroup = tasks
      .filter((task) => task.endsWith(NAMED_OWNER_SUFFIX))
      .flatMap((task) => [...task.matchAll(/-/g)].map(({ index }) => task.slice(0, index)));
    const names = [...new Set([...similar, ...withGroup])].slice(0, MAX_CANDIDATES);
    const isMatch = async (name: string): Promise<boolean> =>
      (await (similar.includes(name) ? hasDataAs : isSameAs)(name)) &&
      (await isFormerName(client, project, name, isInGit));
    const matches = await Promise.all(names.map(isMatch));
    return names.filter((_, i) => matches[i]);
  } catch (error) {
    return ignoreUnavailable(error) ?? [];
  }
}
