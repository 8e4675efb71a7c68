import { inheritPins } from '#core/state/apply-image-pins.ts';
import { membersOf } from '#core/state/groups.ts';
import { taskNamed } from '#core/state/task-named.ts';
import type { ClusterState } from '#core/state/types.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import { isActive, type TaskRecord } from '#model/records.ts';
import { ownDataVolumes } from '#model/task-mounts.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { sameReplicas } from '#features/applications/rolling-updates/model.ts';
import type { PlanStep } from './plan.ts';
import { usersOf } from './volume-holds.ts';

// What `--no-recreate` and `--no-start` mean for a deployment, and what it does to tasks whose specs it leaves alone.

const volumeNames = (spec: TaskSpec): string[] => ownDataVolumes(spec).map(({ name }) => name);

/** Gives the tasks in `keep` their deployed specs, except for the number of replicas. Throws if that would split a volume. */
export function keepDeployed(
  state: ClusterState,
  specs: readonly TaskSpec[],
  keep: readonly string[] = [],
): TaskSpec[] {
  return specs.map((spec) => {
    const old = keep.includes(spec.name) ? taskNamed(state, spec.name)?.spec : undefined;
    if (old === undefined || old.stack !== spec.stack || old.volumesOnly) return spec;
    const owned = volumeNames(old);
    const losesVolume = specs.some((other) => other !== spec && volumeNames(other).some((one) => owned.includes(one)));
    const lacksVolume = spec.service === undefined && volumeNames(spec).some((one) => !owned.includes(one));
    if (old.group !== spec.group || losesVolume || lacksVolume)
      throw new TaskOrgError('refused', `${spec.name} cannot stay as it is, because its shared volumes have changed`, {
        hint: 'nothing was changed; run task-org compose up without --no-recreate first',
      });
    return old.mode === 'global' ? old : { ...old, replicas: spec.replicas };
  });
}

/** Those that do not run now, or whose containers are replaced. The owner of a group starts if a member is to go on running. */
export function notToStart(state: ClusterState, specs: readonly TaskSpec[]): string[] {
  const goesOn = (spec: TaskSpec): boolean => {
    const task = taskNamed(state, spec.name);
    return task !== undefined && isActive(task) && sameReplicas(task.spec, inheritPins(task.spec, spec));
  };
  const running = specs.filter(goesOn);
  return specs
    .filter((spec) => !running.some(({ name, group }) => name === spec.name || group === spec.name))
    .map(({ name }) => name);
}

const endsReplicas = ({ action, task, spec }: PlanStep): boolean =>
  action === 'restart' || action === 'remove' || (action === 'update' && !sameReplicas(task.spec, spec));

/** A one-off task stops with its group's owner and is not run again, so a deployment must not interrupt it. */
export function expectNoOneOffInterrupted(state: ClusterState, steps: readonly PlanStep[]): void {
  for (const { task, spec } of steps.filter(endsReplicas)) {
    const name = task && usersOf(state, task)[0]?.spec.name;
    if (name !== undefined)
      throw new TaskOrgError('refused', `replacing ${spec.name} would interrupt ${name}, which uses its volumes`, {
        hint: `nothing was changed; wait until it ends, or run task-org stop ${name}`,
      });
  }
}

/** The plan as it is reported. Members stop with their group's owner, also those that the deployment does not name. */
export function withConsequences(
  state: ClusterState,
  steps: readonly PlanStep[],
  keepStopped: readonly string[] = [],
): PlanStep[] {
  const restarted = steps
    .filter((step) => endsReplicas(step) && step.action !== 'remove')
    .flatMap(({ spec }) => membersOf(state, spec.name))
    .filter((task) => isActive(task) && !task.spec.oneOff);
  const restart = (task: TaskRecord): PlanStep => ({
    action: 'restart',
    task,
    spec: task.spec,
    changed: [`with ${task.spec.group}`],
  });
  return [
    ...steps.map((step): PlanStep => {
      if (step.action === 'restart' && keepStopped.includes(step.spec.name)) return { ...step, action: 'unchanged' };
      return step.action === 'unchanged' && restarted.some(({ id }) => id === step.task.id) ? restart(step.task) : step;
    }),
    ...restarted.filter(({ id }) => !steps.some(({ task }) => task?.id === id)).map(restart),
  ];
}

/** `--binds-on` restarts an otherwise unchanged service that runs on another machine. `targets`: machines by task name. */
export const withMoves = (steps: readonly PlanStep[], targets: ReadonlyMap<string, NodeId>): PlanStep[] =>
  steps.map((step) => {
    const target = targets.get(step.spec.name);
    const isElsewhere = step.task?.slots.some(({ state }) => state.kind === 'assigned' && state.node !== target);
    return step.action === 'unchanged' && target !== undefined && isElsewhere
      ? { ...step, action: 'restart', changed: ['on another machine'] }
      : step;
  });
