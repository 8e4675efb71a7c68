import { containerStats } from '#adapters/docker/container-stats.ts';
import type { ApiClient } from '#client/api-client.ts';
import { addNeeds, NO_NEED, type Need, needOfTasks } from '#model/needs.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { firstMeasurement } from '#features/cluster/capacity/core.ts';
import { type Additions, MAX_NEEDS_PER_COMMAND } from '#features/cluster/capacity/model.ts';
import { engineApi } from '../docker/containers.ts';
import type { ServiceContainer } from '../docker/inventory.ts';

// Measures a project under Docker, so that the copies of its volumes go to a machine with room from the start.

const STATS_TIMEOUT_MS = 10_000;
/** The mean CPU usage of a container younger than this mostly reflects its start, and is ignored. */
const SETTLED_MS = 600_000;

export interface TaskNeed {
  readonly spec: TaskSpec;
  /** The need is undefined if the service does not run or could not be measured. */
  readonly need: Need | undefined;
}

async function measure({ container: { Id, State } }: ServiceContainer): Promise<Need[]> {
  const sinceStart = { atMs: Date.parse(State.StartedAt), cpuMs: 0 };
  const found = await containerStats(engineApi(), Id, sinceStart, 0, AbortSignal.timeout(STATS_TIMEOUT_MS)).catch(
    () => undefined,
  );
  if (!found?.stats.memoryBytes) return [];
  const { memoryBytes, unreclaimableBytes = memoryBytes, cpuCores } = found.stats;
  return [firstMeasurement(unreclaimableBytes, Date.now() - sinceStart.atMs < SETTLED_MS ? 0 : cpuCores)];
}

export const measureNeeds = (
  specs: readonly TaskSpec[],
  containers: readonly ServiceContainer[],
): Promise<TaskNeed[]> =>
  Promise.all(
    specs.map(async (spec) => {
      const own = containers.filter(({ service, container }) => service === spec.service && container.State.Running);
      const needs = (await Promise.all(own.map(measure))).flat();
      return { spec, need: needs.sort((a, b) => b.memoryBytes - a.memoryBytes)[0] };
    }),
  );

/** Warns if the tasks would have no room elsewhere after the loss of this machine. A failed request also becomes a warning. */
export async function capacityWarnings(client: ApiClient, needs: readonly TaskNeed[]): Promise<string[]> {
  const tasks: Additions['tasks'] = needs.flatMap((one) => {
    const { name, stack = name, group, priority, onNodeLoss, replicas } = one.spec;
    const count = one.need === undefined || onNodeLoss === 'wait' ? 0 : replicas;
    const need = needOfTasks([one]);
    return Array.from({ length: count }, (_, i) => ({
      stack,
      group: `${group ?? name}.${group ? 0 : i}`,
      priority,
      need,
    }));
  });
  return await client.json<{ warnings: string[] }>('POST', '/v1/cluster/capacity/check', { tasks }).then(
    ({ warnings }) => warnings,
    (error: Error) => [`it is not known whether the other machines would have room: ${error.message}`],
  );
}

/**
 * Records the measured needs. With `isCopying`, only the holders of the volumes exist, and each holder gets the need of its whole
 * group. A failure is ignored, since the cluster measures the tasks itself once they run.
 */
export async function recordNeeds(client: ApiClient, needs: readonly TaskNeed[], isCopying: boolean): Promise<void> {
  const tasks = needs.flatMap(({ spec: { name, volumesOnly }, need }) => {
    const members = isCopying ? needs.filter(({ spec }) => spec.group === name) : [];
    const total = members.reduce((sum, one) => addNeeds(sum, one.need ?? NO_NEED), need ?? NO_NEED);
    return need || volumesOnly || members.length > 0 ? { name, need: total } : [];
  });
  await client
    .json('PUT', '/v1/cluster/capacity/needs', { tasks: tasks.slice(0, MAX_NEEDS_PER_COMMAND) })
    .catch(() => undefined);
}
