import { sameValue } from '#core/state/stable.ts';
import { taskNamed } from '#core/state/task-named.ts';
import type { ClusterState } from '#core/state/types.ts';
import { TaskOrgError } from '#model/errors.ts';
import { localDataPaths, namedMachines, type PathUsers, pathUsers } from '#model/host-paths.ts';
import type { NodeId } from '#model/ids.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { type ApiContext, commitAndApply, metaOf } from '#services/api/context.ts';
import { findNode } from '#services/api/views.ts';
import { pinTask } from '#features/applications/host-access/core.ts';
import { locateData, type MachinePaths, survey } from '#features/applications/host-access/service.ts';
import { type PlanStep, planDeployment } from '../core/plan.ts';
import { stackTasks } from '../model.ts';
import type { DeployRequest } from '../schemas.ts';

// Before a deployment: whether it is clear which machine has the data in the stack's host paths. The scheduler does the rest.

export interface HostPathPlan {
  readonly warnings: string[];
  /** The question that the user has to answer first. */
  readonly blocked: string | undefined;
  /** Services that `--binds-on` gives a machine. */
  readonly choices: readonly { readonly users: PathUsers; readonly node: NodeId }[];
}

const HOW_TO_CHOOSE =
  'name the machine whose files count with up --binds-on NODE; the files on the others stay, unused';

const describe = ({ specs, paths }: PathUsers): string =>
  `${specs.map(({ service, name }) => service ?? name).join(', ')} ${specs.length === 1 ? 'uses' : 'share'} ${paths.join(', ')}`;

/** Throws refused where that is unclear, except in a dry run. */
export async function planHostPaths(
  api: ApiContext,
  stack: string,
  steps: readonly PlanStep[],
  { bindsOn, dryRun }: Pick<DeployRequest, 'bindsOn' | 'dryRun'>,
): Promise<HostPathPlan> {
  const { peer } = api.driver;
  const chosen = bindsOn === undefined ? undefined : findNode(peer, bindsOn);
  const specs = [
    ...steps.flatMap(({ action, spec }) => (action === 'remove' ? [] : spec)),
    ...stackTasks(peer.state(), stack).flatMap((task) =>
      task.spec.oneOff || steps.some((step) => step.task?.id === task.id) ? [] : task.spec,
    ),
  ];
  const paths = pathUsers(specs).flatMap((users) => users.paths);
  if (paths.length === 0) return { warnings: [], blocked: undefined, choices: [] };
  const machines = await survey(api, stack, paths);
  const plan = decideHostPaths(peer.state(), specs, steps, machines, chosen);
  if (plan.blocked !== undefined && !dryRun) throw new TaskOrgError('refused', plan.blocked);
  return plan;
}

export function decideHostPaths(
  state: ClusterState,
  specs: readonly TaskSpec[],
  steps: readonly Pick<PlanStep, 'action' | 'spec'>[],
  machines: readonly MachinePaths[],
  chosen: NodeId | undefined,
): HostPathPlan {
  const warnings: string[] = [];
  const questions: string[] = [];
  const choices: HostPathPlan['choices'][number][] = [];
  const isSpecial = (path: string): boolean => machines.some(({ states }) => states?.get(path)?.kind === 'special');
  for (const users of pathUsers(specs, isSpecial)) {
    const own = steps.filter(({ spec }) => users.specs.includes(spec));
    if (own.length === 0) continue;
    const named = namedMachines(users);
    if (named.length > 1) {
      warnings.push(`${describe(users)}, but their constraints name different machines, so they see different files`);
      continue;
    }
    const { verdict, machine, reason, findings } = locateData(state, users, machines);
    const target = machines.find(({ id }) => id === chosen);
    const problem = `${describe(users)}, and ${reason}: ${findings}`;
    if (chosen !== undefined && (verdict !== 'clear' || machine === undefined)) {
      const isExcluded = named.some((one) => one !== target?.name.toLowerCase() && one !== chosen.toLowerCase());
      if (isExcluded)
        questions.push(`${describe(users)}, and a constraint keeps them on ${named[0]}; change that first`);
      else if (users.paths.every((path) => target?.states?.has(path))) {
        choices.push({ users, node: chosen });
        warnings.push(`${describe(users)} on ${target?.name} from now on; those that run elsewhere restart there`);
      } else questions.push(`--binds-on: that machine does not answer, or does not allow ${users.paths.join(', ')}`);
    } else if (verdict === 'clear') {
      if (chosen !== undefined && machine?.id !== chosen)
        warnings.push(
          `${describe(users)} on ${machine?.name}; --binds-on does not apply, because no other machine has files there`,
        );
    } else if (verdict === 'unclear' && own.some(({ action }) => action === 'create' || action === 'update'))
      questions.push(`${problem}; ${HOW_TO_CHOOSE}`);
    else warnings.push(`${problem}; ${HOW_TO_CHOOSE}`);
  }
  return { warnings, choices, blocked: questions.length === 0 ? undefined : questions.join('; ') };
}

/**
 * Pins the chosen services, and moves those that run elsewhere. Call it before the deployment, so that new tasks find their pins,
 * and again after it, because an update pins a replica to where it runs.
 */
export async function applyChoices(api: ApiContext, { choices }: HostPathPlan): Promise<void> {
  const meta = metaOf(api);
  for (const { users, node } of choices) {
    for (const spec of users.specs) {
      const paths = localDataPaths(spec);
      if (paths.length > 0)
        await commitAndApply(
          api,
          spec.name,
          pinTask.create(meta, { task: spec.name, replicas: spec.replicas, node, paths }),
        );
    }
    for (const { name } of users.specs) {
      const task = taskNamed(api.driver.peer.state(), name);
      for (const { slot, state } of task?.slots ?? []) {
        if (task === undefined || state.kind !== 'assigned' || state.node === node || state.move?.to === node) continue;
        const moved = await api.driver.propose({ type: 'slot.move', ...meta, taskId: task.id, slot, to: node });
        // A refusal means that it has left its machine meanwhile, and its pin then decides.
        if (!moved.ok)
          throw new TaskOrgError('no_master', `${name} was not moved: ${moved.message}`, { retryable: true });
      }
    }
  }
}

const withoutCreateOption = (spec: TaskSpec): TaskSpec =>
  spec.binds === undefined ? spec : { ...spec, binds: spec.binds.map(({ create: _, ...bind }) => bind) };

/** Release 0.2.0 ignored `create_host_path: false`. That alone must not restart a service which it deployed. */
export function keepUnchangedBinds(
  state: ClusterState,
  name: string,
  specs: readonly TaskSpec[],
  { recreate }: Pick<DeployRequest, 'recreate'>,
): { specs: TaskSpec[]; warnings: string[] } {
  const bare = specs.map(withoutCreateOption);
  if (sameValue(bare, specs)) return { specs: bare, warnings: [] };
  const plan = planDeployment(state, { name, specs: bare });
  const isKept = (spec: TaskSpec): boolean =>
    !recreate &&
    plan.ok &&
    plan.steps.some((step) => step.spec.name === spec.name && step.task && step.action !== 'update');
  const deferred = specs.filter((spec) => isKept(spec) && !sameValue(spec, withoutCreateOption(spec)));
  return {
    specs: specs.map((spec) => (deferred.includes(spec) ? withoutCreateOption(spec) : spec)),
    warnings: deferred.map(
      (spec) => `${spec.name}: create_host_path applies from its next update, or up --force-recreate`,
    ),
  };
}
