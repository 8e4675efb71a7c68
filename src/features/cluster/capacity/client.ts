import type { ApiClient } from '#client/api-client.ts';
import { formatBytes } from '#model/human-units.ts';
import type { CapacityView } from './model.ts';

/** Undefined if the peer cannot answer, or the token may not read it. */
export const readCapacity = (client: ApiClient): Promise<CapacityView | undefined> =>
  client.get<CapacityView>('/v1/cluster/capacity').catch(() => undefined);

export async function shortfallWarnings(client: ApiClient): Promise<string[]> {
  const { shortfalls = [] } = (await readCapacity(client)) ?? {};
  return shortfalls.map(({ problem, remedy }) => `${problem}; ${remedy}`);
}

/** Unlike a failover, a drain starts the tasks that do not fit too. */
export async function drainWarning(client: ApiClient, node: string): Promise<string | undefined> {
  const found = (await readCapacity(client))?.shortfalls.find((one) => one.node === node);
  if (found === undefined) return undefined;
  const effect =
    found.memoryBytes > 0
      ? `lack ${formatBytes(found.memoryBytes)} of memory for the tasks of ${node}, so their kernels may kill tasks`
      : `have too few cores for the tasks of ${node}`;
  const { awaitedCopies } = found;
  const remedy =
    awaitedCopies.length > 0
      ? `wait until copies have moved to ${awaitedCopies.join(', ')}`
      : 'stop some of them first';
  return `the other machines ${effect}; a drain moves all, whatever their priority, so ${remedy}`;
}
