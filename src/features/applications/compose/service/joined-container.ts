import type { ClusterState } from '#core/state/types.ts';
import { hasContainerName } from '#model/container-name.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { TaskRecord } from '#model/records.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { isInTestStack } from '#model/test-stacks.ts';

// Resolves `network_mode: container:NAME` for a container of another stack.

/** Finds the tasks that a container name may refer to. The most exact rule that matches any task wins. */
function tasksCalled(state: ClusterState, name: string, { stack }: TaskSpec): TaskSpec[] {
  const others = [...state.tasks.values()].flatMap(({ spec }) =>
    spec.stack === stack || spec.oneOff || isInTestStack(spec) ? [] : spec,
  );
  const rules = [
    (one: TaskSpec) => one.name === name || `${one.name}-1` === name,
    (one: TaskSpec) => hasContainerName(one, name),
    (one: TaskSpec) => one.service === name,
  ];
  return rules.map((rule) => others.filter(rule)).find((found) => found.length > 0) ?? [];
}

/** Explains why the task cannot join the other container's network. Returns undefined if it can. */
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

/** Replaces the container's name by its task's. A dry run accepts a missing container, which may be deployed later. */
export function withJoinedTask(state: ClusterState, spec: TaskSpec, isDryRun: boolean): TaskSpec {
  const problem = joinProblem(state, spec);
  if (problem !== undefined && !isDryRun)
    throw new TaskOrgError('refused', problem, { hint: 'task-org ps lists the tasks' });
  if (problem !== undefined || spec.runsWith === undefined || spec.namespaces?.network !== spec.runsWith) return spec;
  const name = tasksCalled(state, spec.runsWith, spec)[0]?.name ?? spec.runsWith;
  return { ...spec, runsWith: name, namespaces: { ...spec.namespaces, network: name } };
}

/** Warns of the tasks in other stacks that stop because they use the network of a removed task. */
export function joinerWarnings(state: ClusterState, removed: readonly TaskRecord[]): string[] {
  return [...state.tasks.values()].flatMap(({ spec, desired }) => {
    const joined = removed.find((one) => one.spec.name === spec.namespaces?.network && one.spec.stack !== spec.stack);
    return joined && desired === 'running'
      ? `${spec.name} uses the network of ${joined.spec.name}, and stops until that runs again`
      : [];
  });
}
