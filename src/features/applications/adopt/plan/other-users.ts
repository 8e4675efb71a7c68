import { existsSync, statSync } from 'node:fs';
import { readdir } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import type Docker from 'dockerode';
import { LABEL } from '#adapters/docker/container-spec.ts';
import type { ApiClient } from '#client/api-client.ts';
import { isWithin } from '#model/host-access.ts';
import { loadProjectTools, type Project } from '#features/applications/compose/client.ts';
import { mayHangAt, resolveLocalLinks } from '#features/applications/host-access/client.ts';
import { COMPOSE, isOurs } from '../docker/containers.ts';
import { isRunning, nameOf, projectOf } from '../docker/inventory.ts';
import type { OriginalsList } from '../schemas.ts';
import { isParentOfApplications, type PathUse } from './parents.ts';

// Who else on this machine uses a project's paths and volumes.

/** The most directories that are searched for projects without containers. */
const MAX_NEIGHBOURS = 200;

/** A mount that another container has, or that another project's Compose files declare. */
export interface OtherUser extends PathUse {
  /** A description for messages, such as `the container web` or `the project shop`. */
  readonly who: string;
  readonly isRunning: boolean;
  /** The project's folder. It is set only for a project without containers. */
  readonly directory?: string;
  /** The project was adopted, so its present files are in the cluster. */
  readonly isMoved?: boolean;
  /** The container is the cluster's. */
  readonly isTask?: boolean;
  /** What the container mounts there appears on the machine. */
  readonly sharesMounts?: boolean;
}

/** Whether a mount exists in order to use the files at `path`. A tool's mount of a parent does not. `uses` are all mounts of the machine. */
export const isMeantFor = ({ realPath }: OtherUser, path: string, uses: readonly PathUse[]): boolean =>
  realPath !== '' &&
  (isWithin(realPath, path) || (isWithin(path, realPath) && !isParentOfApplications(realPath, uses)));

export const listOriginals = async (client: ApiClient): Promise<OriginalsList['items']> =>
  (await client.get<OriginalsList>('/v1/moves/originals')).items;

/** `strangers` lists every container that is not part of the move. */
export async function findOtherUsers(
  client: ApiClient,
  own: Project,
  strangers: readonly Docker.ContainerInfo[],
): Promise<OtherUser[]> {
  const items = await listOriginals(client);
  const users: OtherUser[] = [];
  const counted = strangers.filter((info) => !info.Labels?.[LABEL.relay]);
  for (const info of counted) {
    const project = projectOf(info);
    const who = project === undefined || isRunning(info) ? `the container ${nameOf(info)}` : `the project ${project}`;
    const common = {
      who,
      project,
      service: info.Labels?.[`${COMPOSE}service`] ?? nameOf(info),
      image: info.Image,
      projectDirectory: project && info.Labels[`${COMPOSE}project.working_dir`],
      isRunning: isRunning(info),
      isTask: isOurs(info),
    };
    for (const { Source: realPath, Destination: target, Name: volume, RW: isWritten, Propagation } of info.Mounts)
      users.push({ ...common, realPath, target, volume, isWritten, sharesMounts: /shared/.test(Propagation) });
  }
  const directories = strangers.flatMap(({ Labels }) => Labels?.[`${COMPOSE}project.working_dir`] ?? []);
  const signature = signatureOf(own);
  for (const other of await projectsBeside([own.directory, ...directories])) {
    const hasContainers = counted.some((info) => projectOf(info) === other.name);
    if (other.name === own.name || hasContainers || signatureOf(other) === signature) continue;
    const common = {
      who: `the project in ${other.directory}`,
      directory: other.directory,
      isRunning: false,
    };
    users.push(...mountsOf(other).map((mount) => ({ ...common, ...mount })));
  }
  for (const { stack: project, path: realPath, dockerVolume: volume } of items.filter(
    ({ stack }) => stack !== own.name,
  ))
    users.push({
      who: `the project ${project}`,
      project,
      realPath,
      volume,
      isWritten: true,
      isRunning: false,
      isMoved: true,
    });
  return await withRealPaths(users);
}

export const findOwnUses = (project: Project): Promise<PathUse[]> => withRealPaths(mountsOf(project));

const withRealPaths = <Use extends PathUse>(uses: readonly Use[]): Promise<Use[]> =>
  Promise.all(
    uses.map(async (one) => ({
      ...one,
      realPath: one.realPath && (await resolveLocalLinks(one.realPath)),
      projectDirectory: one.projectDirectory && (await resolveLocalLinks(one.projectDirectory)),
    })),
  );

function mountsOf({ name: project, directory: projectDirectory, services, model }: Project): PathUse[] {
  return [...services].flatMap(([service, { image, volumes = [] }]) =>
    volumes.flatMap(({ type, source = '', target, read_only }) => {
      const { name: volume, driver_opts: options } = (type === 'volume' && model.volumes?.[source]) || {};
      const realPath = type === 'bind' ? source : options?.device?.startsWith('/') ? options.device : '';
      return realPath || volume
        ? { project, projectDirectory, service, image, realPath, volume, target, isWritten: !read_only }
        : [];
    }),
  );
}

/** An old copy of a project's folder has the same signature as the project, and does not count as another user of the data. */
function signatureOf(project: Project): string {
  const mounts = mountsOf(project).map(({ realPath, volume }) =>
    (realPath || volume || '').replace(project.directory, '').replace(`${project.name}_`, ''),
  );
  return JSON.stringify([[...project.allServices.keys()].sort(), mounts.sort()]);
}

const neighbours = new Map<string, Project | undefined>();

/** Loads the projects in sibling directories, because `docker compose down` leaves only a project's folder to find. */
async function projectsBeside(directories: readonly string[]): Promise<Project[]> {
  const { loadProject, localOptions, unlessInvalid } = await loadProjectTools();
  const options = localOptions({ file: [], profile: ['*'] });
  const found: string[] = [];
  for (const parent of new Set(directories.map((one) => dirname(one))))
    for (const entry of mayHangAt(parent) ? [] : await readdir(parent, { withFileTypes: true }).catch(() => []))
      if (entry.isDirectory() && !mayHangAt(join(parent, entry.name))) found.push(join(parent, entry.name));
  return found.slice(0, MAX_NEIGHBOURS).flatMap((cwd) => {
    // The search for a Compose file must not go on in the directories above.
    const readFile = (path: string): string | undefined =>
      (isWithin(path, cwd) || !path.includes('compose.')) && existsSync(path) && statSync(path).isFile()
        ? options.readFile(path)
        : undefined;
    const environment = { HOME: process.env.HOME };
    if (!neighbours.has(cwd))
      neighbours.set(
        cwd,
        unlessInvalid(() => loadProject({ cwd, environment, files: [], profiles: ['*'], readFile })),
      );
    return neighbours.get(cwd) ?? [];
  });
}
