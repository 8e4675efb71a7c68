import type { ApiClient } from '#client/api-client.ts';
import type { Adoption } from '#core/state/adoptions.ts';
import { ignoreUnavailable } from '#features/data/project-volumes/client.ts';
import { stackRoute } from './project.ts';

/** Returns undefined if the stack was not adopted, or if the peer is unreachable or refuses the token. */
export async function fetchAdoption(client: ApiClient, stack: string): Promise<Adoption | undefined> {
  const answer = await client.get<{ adoption?: Adoption }>(`${stackRoute(stack)}/adoption`).catch(ignoreUnavailable);
  return answer?.adoption;
}
