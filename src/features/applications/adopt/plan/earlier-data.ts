import type { ApiClient } from '#client/api-client.ts';
import type { Adoption } from '#core/state/adoptions.ts';
import { ignoreNotFound, TaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import type { StackDetail } from '#features/applications/compose/schemas.ts';
import { mountedHere, unmountCommand } from '#features/data/live-folders/client.ts';
import { projectVolumes } from '#features/data/project-volumes/client.ts';
import { COMPOSE } from '../docker/containers.ts';
import { isAnonymous } from '../docker/inspection.ts';
import type { ServiceContainer } from '../docker/inventory.ts';
import { readOriginals } from '../originals/record.ts';
import type { LocalPeer } from '../schemas.ts';
import type { FoundProject } from './find-project.ts';
import { machineName } from './space.ts';

/** The cluster's data of a project. `outdated` data predates a return to Docker, and `unknown` data may be newer than Docker's. */
export type EarlierData = 'none' | 'partial' | 'outdated' | 'unknown';

/** Throws if the cluster has a stack of the project's name. The code is already_exists unless a person must look at it. */
export async function earlierData(
  client: ApiClient,
  peer: LocalPeer,
  { name, containers }: Pick<FoundProject, 'name' | 'containers'>,
  adoption: Adoption | undefined,
): Promise<EarlierData> {
  const { phase, node, at = Infinity } = adoption ?? {};
  if (phase === 'copying') return 'partial';
  if (phase === 'ejected' && node !== undefined && node !== peer.id) await expectNoMountLeft(client, name, node);
  if (phase === 'failed' || phase === 'ejected') return node === peer.id ? 'outdated' : 'unknown';
  const stack = await client.get<StackDetail>(`/v1/stacks/${name}`).catch(ignoreNotFound);
  if (!stack) return (await projectVolumes(client, name)).length > 0 ? 'unknown' : 'none';
  const shown = `task-org compose -p ${name} ps shows it`;
  const hint = `${shown}; if Docker's ${name} is a separate project, ${renamingSteps(containers)}`;
  // Several machines often have separate projects of one name, such as a reverse proxy each.
  if (node !== undefined && node !== peer.id) {
    const isRunning = containers.some(({ container }) => container.State.Running);
    // A project that was adopted here, ejected elsewhere and adopted again there has left its originals here.
    const isLeftover = !isRunning && (await readOriginals(peer.dataDir, name)) !== undefined;
    const message = `the cluster has a stack ${name} already, which was adopted on ${await machineName(client, node)}`;
    throw isLeftover
      ? new TaskOrgError('already_exists', message, { hint })
      : new TaskOrgError('refused', `${message}; this machine's ${name} and its data were not adopted`, { hint });
  }
  const otherFiles = containers
    .filter(({ container }) => Date.parse(container.Created) > at)
    .map(({ container }) => container.Config.Labels[`${COMPOSE}project.config_files`])
    .find((files) => files !== undefined && files !== stack.source);
  if (otherFiles !== undefined)
    throw new TaskOrgError(
      'refused',
      `the cluster has a stack ${name} already; Docker's ${name} was created later from ${otherFiles}, and was not adopted`,
      { hint },
    );
  throw new TaskOrgError(
    'already_exists',
    `the cluster has a stack ${name} already${phase ? ', which was adopted' : ''}`,
    {
      hint: `${shown}; ${phase ? "Docker's data is older, so there is nothing to do" : `to replace it by Docker's project, run task-org compose -p ${name} down first`}`,
    },
  );
}

/** The live folders of a project that was ejected on another machine return errors. */
async function expectNoMountLeft(client: ApiClient, name: string, node: NodeId): Promise<void> {
  const left = (await mountedHere(client)).find(({ stack, mode }) => stack === name && mode === undefined);
  if (left === undefined) return;
  throw new TaskOrgError(
    'refused',
    `${left.directory} has no files: Docker on ${await machineName(client, node)} has the present data of ${name}`,
    { hint: `run task-org adopt there; or run ${unmountCommand(left.directory)}, and copy the files here` },
  );
}

/** Under another project name, Compose creates empty volumes unless the file names the present ones. */
function renamingSteps(containers: readonly ServiceContainer[]): string {
  const volumes = containers.flatMap(({ service, container }) =>
    container.Mounts.flatMap(({ Name, Destination }) =>
      Name
        ? `name: ${Name}${isAnonymous(Name) ? ` (declare it, and mount it at ${Destination} in ${service})` : ''}`
        : [],
    ),
  );
  const names = [...new Set(volumes)].join(', ') || 'docker volume ls lists them';
  const keep =
    containers.length > 0 && volumes.length === 0
      ? ''
      : `give each volume its present name in the Compose file, or it would start empty: ${names}; then `;
  return `it needs another name: ${keep}run docker compose down without -v, set a new name: at the top of the file, and run docker compose up -d and task-org adopt`;
}
