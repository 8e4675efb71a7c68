import { ignoreMissing } from '#adapters/docker/engine-api.ts';
import { TaskOrgError } from '#model/errors.ts';
import { isWithin } from '#model/host-access.ts';
import type { Prepared } from '#features/applications/compose/client.ts';
import { anonymousVolume } from '#features/data/project-volumes/document.ts';
import type { TreeSize } from '../copy/mirror.ts';
import { engine } from '../docker/containers.ts';
import type { ServiceContainer } from '../docker/inventory.ts';
import type { BindContext } from './bind-fates.ts';
import { realPathOf } from './find-mounts.ts';

/** One volume of a task, and the directory that fills it. */
export interface Copy {
  readonly task: string;
  readonly volume: string;
  /** Without a source, the volume starts empty, or gets the project's files when its service starts. */
  readonly source: string | undefined;
  /** The name of the source, if that is a Docker volume. A bound folder is copied into the volume's `content` directory instead. */
  readonly dockerVolume?: string;
  readonly size?: TreeSize;
  /** A directory of the container's own file system that fills the volume instead of `source`. */
  readonly inContainer?: { readonly id: string; readonly path: string };
}

/** The directories of a container that become volumes. */
export const takenFrom = (copies: readonly Copy[], id: string): string[] =>
  copies.flatMap(({ inContainer }) => (inContainer?.id === id ? inContainer.path : []));

/**
 * Plans the copy of each volume, and throws if some data cannot be copied. `taken` lists the containers' directories that become
 * volumes, and `chosen` names the Docker volumes whose kind the user chose.
 */
export async function planCopies(
  { draft, project }: Prepared,
  containers: readonly ServiceContainer[],
  { others, measure, sharing }: Pick<BindContext, 'others' | 'measure' | 'sharing'>,
  taken: readonly { service: string; target: string }[],
  chosen: readonly string[],
): Promise<Copy[]> {
  const copies: Copy[] = [];
  for (const { task, volume, path, adoptedFrom, dockerName } of draft.holdings.filter(({ isData }) => isData)) {
    const users = draft.tasks.filter(({ spec }) => spec.name === task || spec.group === task).map(({ spec }) => spec);
    const mounted = users.flatMap(({ service, volumes }) =>
      containers
        .filter((one) => one.service === service)
        .flatMap(({ container }) => container.Mounts)
        .flatMap(({ Name, Destination }) =>
          Name && volumes.some((one) => one.name === volume && isSamePath(one.path, Destination)) ? Name : [],
        ),
    );
    const names = [...new Set([...(dockerName === undefined ? [] : [dockerName]), ...mounted])];
    const found: Copy[] = [];
    for (const name of path === undefined && adoptedFrom === undefined ? names : []) {
      const source = await directoryOf(name, { others, ...(sharing && { sharing }) }, chosen.includes(name));
      if (source !== undefined) found.push({ task, volume, source, dockerVolume: name, size: await measure(source) });
    }
    const holder = users.find(({ name }) => name === task);
    const withFiles = found.filter(({ size }) => (size?.files ?? 0) > 1);
    const isPerReplica = holder?.mode === 'global' || holder?.replicas !== 1;
    if (withFiles.length > (isPerReplica ? 0 : 1))
      throw new TaskOrgError(
        'refused',
        `${holder?.service ?? task} has data for each of its replicas, which cannot be adopted`,
        {
          hint: 'give it a named volume and run docker compose up -d, or move it with task-org up --import-volumes',
        },
      );
    if (isPerReplica) continue;
    const source = adoptedFrom && (await realPathOf(adoptedFrom));
    const own = taken.find(({ service, target }) => anonymousVolume(project.name, service, target) === volume);
    const { Id: id, SizeRw: bytes = 0 } = containers.find(({ service }) => service === own?.service)?.container ?? {};
    const size = { files: 1, bytes, recentFiles: 1, recentBytes: bytes };
    if (own && id) copies.push({ task, volume, source: undefined, size, inContainer: { id, path: own.target } });
    else if (source) copies.push({ task, volume, source, size: await measure(source) });
    else copies.push(withFiles[0] ?? found[0] ?? { task, volume, source: undefined });
  }
  return copies;
}

/** Throws unless the project's data is here. Without containers, only the data shows that the machine and folder are right. */
export function expectData(name: string, { draft }: Prepared, copies: readonly Copy[]): void {
  const [missing] = copies.flatMap(({ task, volume, source }) => {
    const { dockerName } = draft.holdings.find((one) => one.task === task && one.volume === volume) ?? {};
    return source === undefined ? (dockerName ?? []) : [];
  });
  // A directory counts as one file.
  if (missing === undefined && copies.some(({ size }) => (size?.files ?? 0) > 1)) return;
  throw new TaskOrgError(
    'not_found',
    `Docker has no containers of ${name} on this machine, and ${missing ? `no volume ${missing}` : 'none of its volumes or folders has files'}`,
    {
      hint: 'run this on the machine and in the folder where the project ran; if this is the place, run docker compose create first',
    },
  );
}

const isSamePath = (a: string, b: string): boolean => a.replace(/\/+$/, '') === b;

/** Returns the directory of a Docker volume, or undefined if Docker has no such volume. */
async function directoryOf(
  name: string,
  { others, sharing }: Pick<BindContext, 'others' | 'sharing'>,
  isChosen: boolean,
): Promise<string | undefined> {
  const found = await engine().getVolume(encodeURIComponent(name)).inspect().catch(ignoreMissing);
  if (found === undefined) return undefined;
  if (found.Driver !== 'local' || found.Options?.device !== undefined)
    throw new TaskOrgError('refused', `the Docker volume ${name} is not a plain local volume`, {
      hint: 'mount its storage on this machine, bind that path in the Compose file, and run docker compose up -d',
    });
  const directory = await realPathOf(found.Mountpoint);
  const users = others.filter(({ realPath, volume }) => volume === name || isWithin(realPath, directory));
  const user =
    users.find(({ isRunning }) => isRunning) ?? users.find(({ project }) => project !== undefined && !isChosen);
  const unshared = sharing?.get(directory);
  const obstacle = unshared && 'obstacle' in unshared ? unshared.obstacle : 'each would go on with a copy of its own';
  if (user !== undefined)
    throw new TaskOrgError('refused', `${user.who} uses the volume ${name} too, and ${obstacle}`, {
      hint:
        user.project === undefined
          ? 'stop that container, or add it to this project'
          : 'to separate them, stop the other and add --storage SERVICE:PATH=replicated',
    });
  return directory;
}
