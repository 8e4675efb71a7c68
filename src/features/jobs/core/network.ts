import type { ClusterState } from '../../../core/state/types.ts';
import type { NodeId } from '../../../model/ids.ts';
import { isInternal, networkMode } from '../../../model/task-network.ts';
import type { TaskSpec } from '../../../model/task-spec.ts';
import type { JobRecord, JobSpec } from '../model.ts';

// How the tasks of a job find each other.

/** Joins the job's private network, which exists for as long as a task names it. */
export function networkFields(job: JobRecord, of: JobSpec, task: TaskSpec): Pick<TaskSpec, 'networks'> {
  if (!of.network || networkMode(task) !== 'bridge') return {};
  const own = { name: `job-${job.name}`, aliases: [task.name], ...(isInternal(task) && { internal: true as const }) };
  return { networks: [own, ...(task.networks ?? [])] };
}

/** A process has no address of its own, so TASKORG_HOST_<TASK> names its machine. */
export function hostVariables(
  state: ClusterState,
  { tasks }: JobSpec,
  placements: readonly { readonly node: NodeId }[],
): Record<string, string> {
  const variables: Record<string, string> = {};
  for (const [i, { node }] of tasks.length > 1 ? placements.entries() : []) {
    const hosts = state.peers.get(node)?.addresses.flatMap((address) => address.split('/')[2] ?? []) ?? [];
    const host = hosts.find((one) => !one.startsWith('127.') && one !== '::1') ?? hosts[0];
    if (host) variables[`TASKORG_HOST_${tasks[i]?.spec.name.toUpperCase().replace(/\W/g, '_')}`] = host;
  }
  return variables;
}
