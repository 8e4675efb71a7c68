import type { ClusterState } from '../../../core/state/types.ts';
import { hasContainerName } from '../../../model/container-name.ts';
import { TaskOrgError } from '../../../model/errors.ts';
import type { TaskRecord } from '../../../model/records.ts';
import type { TaskSpec } from '../../../model/task-spec.ts';

// `network_mode: container:NAME` for a container of another stack.

/** The tasks that Docker's name may stand for, by the most exact rule that finds any. */
function tasksCalled(state: ClusterState, name: string, { stack }: TaskSpec): TaskSpec[] {
  const others = [...state.tasks.values()].flatMap(({ spec }) => (spec.stack === stack || spec.oneOff ? [] : spec));
  const rules = [
    (one: TaskSpec) => one.name === name || `${one.name}-1` === name,
    (one: TaskSpec) => hasContainerName(one, name),
    (one: TaskSpec) => one.service === name,
  ];
  return rules.map((rule) => others.filter(rule)).find((found) => found.length > 0) ?? [];
}

/** Why the network that it joins cannot be found or used. */
export function joinProblem(state: ClusterState, spec: TaskSpec): string | undefined {
  const name = spec.runsWith;
  if (name === undefined || spec.namespaces?.network !== name) return undefined;
  const [found, ...more] = tasksCalled(state, name, spec);
  const key = `${spec.service ?? spec.name}: network_mode`;
  if (found === undefined) return `${key}: the cluster has no container ${name}; deploy or adopt its project first`;
  if (more.length > 0) return `${key}: several services are called ${name}; write container:PROJECT-SERVICE`;
  if (found.runtime !== 'docker' || found.mode === 'global')
    return `${key}: ${found.name} is a process or a global service; name a container that runs on one machine`;
  return undefined;
}

/** Replaces the container's name by its task's. A dry run goes on without it: its project may be deployed first. */
export function withJoinedTask(state: ClusterState, spec: TaskSpec, isDryRun: boolean): TaskSpec {
  const problem = joinProblem(state, spec);
  if (problem !== undefined && !isDryRun)
    throw new TaskOrgError('refused', problem, { hint: 'task-org ps lists the tasks' });
  if (problem !== undefined || spec.runsWith === undefined || spec.namespaces?.network !== spec.runsWith) return spec;
  const name = tasksCalled(state, spec.runsWith, spec)[0]?.name ?? spec.runsWith;
  return { ...spec, runsWith: name, namespaces: { ...spec.namespaces, network: name } };
}

/** About the tasks of other stacks that stop with these. */
export function joinerWarnings(state: ClusterState, removed: readonly TaskRecord[]): string[] {
  return [...state.tasks.values()].flatMap(({ spec, desired }) => {
    const joined = removed.find((one) => one.spec.name === spec.namespaces?.network && one.spec.stack !== spec.stack);
    return joined && desired === 'running'
      ? `${spec.name} uses the network of ${joined.spec.name}, and stops until that runs again`
      : [];
  });
}
