import type { ApiClient } from '#client/api-client.ts';
import type { Adoption } from '#core/state/adoptions.ts';
import { ignoreNotFound, TaskOrgError } from '#model/errors.ts';
import type { StackDetail } from '#features/applications/compose/schemas.ts';
import { projectVolumes } from '#features/data/project-volumes/client.ts';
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
  const { phase, node } = adoption ?? {};
  if (phase === 'copying') return 'partial';
  if (phase === 'failed' || phase === 'ejected') return node === peer.id ? 'outdated' : 'unknown';
  if (!(await client.get<StackDetail>(`/v1/stacks/${name}`).catch(ignoreNotFound)))
    return (await projectVolumes(client, name)).length > 0 ? 'unknown' : 'none';
  const shown = `task-org compose -p ${name} ps shows it`;
  // Several machines often have separate projects of one name, such as a reverse proxy each.
  if (node !== undefined && node !== peer.id)
    throw new TaskOrgError(
      containers.some(({ container }) => container.State.Running) ? 'refused' : 'already_exists',
      `the cluster has a stack ${name} already, which was adopted on ${await machineName(client, node)}`,
      {
        hint: `${shown}; if this machine's ${name} is a separate project, start it under another name and adopt that; to keep its data, first give each volume its present name in the Compose file, as in name: ${name}_data`,
      },
    );
  throw new TaskOrgError(
    'already_exists',
    `the cluster has a stack ${name} already${phase ? ', which was adopted' : ''}`,
    {
      hint: `${shown}; ${phase ? "Docker's data is older, so there is nothing to do" : `to replace it by Docker's project, run task-org compose -p ${name} down first`}`,
    },
  );
}
