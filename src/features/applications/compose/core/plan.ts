import { inheritPins } from '#core/state/apply-image-pins.ts';
import { replicatedVolumes } from '#core/state/replicated-volumes.ts';
import { replicationRefusal } from '#core/state/replication-refusal.ts';
import { type Refusal, refused } from '#core/state/results.ts';
import { sameValue } from '#core/state/stable.ts';
import type { ClusterState } from '#core/state/types.ts';
import { dataSetOf } from '#model/backups.ts';
import { replacesImage } from '#model/image-pin.ts';
import { LIMITS } from '#model/limits.ts';
import { hasEnded, type TaskRecord } from '#model/records.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { DOCKER_RESTARTS_VERSION, inheritReplicas } from '#model/task-stack.ts';
import { STACK_LIMITS, stacks, stackTasks } from '../model.ts';
import { featureRefusal } from '#core/state/descriptors.ts';
import { whyFoldersStay } from '#core/state/groups.ts';
import { logIndex, nodeId, taskId, wallMs } from '#model/ids.ts';
import { logHasReached } from '#model/cluster-version.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { keepsReplicas, sameReplicas } from '#features/applications/rolling-updates/model.ts';

// What a deployment changes. `up --dry-run` prints this plan, and the state machine carries out the same one.

export interface Deployment {
  readonly name: string;
  readonly specs: readonly TaskSpec[];
  /** Also replace the containers of unchanged services. */
  readonly recreate?: boolean;
  /** Names of the stack's tasks to remove. Their data stays. */
  readonly remove?: readonly string[];
  /** Tasks whose volumes are rearranged. They and their members are stopped for it. */
  readonly holders?: readonly string[] | undefined;
  /** Tasks that are changed but not started. */
  readonly keepStopped?: readonly string[] | undefined;
  /** Its tasks wait only for each other. */
  readonly noDeps?: boolean | undefined;
  /** Instead of the stop grace of the replicas that it replaces. */
  readonly graceMs?: number | undefined;
}

export type PlanStep = { readonly spec: TaskSpec; readonly changed: readonly string[] } & (
  | { readonly action: 'create'; readonly task?: undefined }
  | { readonly action: 'update' | 'start' | 'restart' | 'unchanged' | 'remove'; readonly task: TaskRecord }
);

export function planDeployment(
  state: ClusterState,
  deployment: Deployment,
): Refusal | { readonly ok: true; readonly steps: readonly PlanStep[] } {
  const refusal = checkNames(state, deployment) ?? checkLimits(state, deployment);
  if (refusal !== undefined) return refusal;
  const direct = deployment.specs.map((spec) => planService(state, spec, deployment));
  const isAsDocker = logHasReached(state, DOCKER_RESTARTS_VERSION);
  const isReplaced = ({ action, changed, task, spec }: PlanStep): boolean =>
    action !== 'unchanged' &&
    !(isAsDocker && task && keepsContainer(state, { action, task, spec }, deployment)) &&
    !(
      changed.length > 0 &&
      changed.every(
        (field) =>
          ['expose', 'domains', 'publishOn', 'noReplication', 'noBackup'].includes(field) ||
          (field === 'binds' && task && sameReplicas(task.spec, spec)),
      )
    );
  const replaced = new Set(direct.filter(isReplaced).map(({ spec }) => spec.name));
  const steps = direct.map(
    (step): PlanStep =>
      step.action === 'unchanged' && step.spec.dependsOn?.some(({ task, restart }) => restart && replaced.has(task))
        ? { ...step, action: 'restart' }
        : step,
  );
  const removals = stackTasks(state, deployment.name)
    .filter((task) => deployment.remove?.includes(task.spec.name) && !steps.some((step) => step.task === task))
    .map((task): PlanStep => ({ action: 'remove', task, spec: task.spec, changed: [] }));
  const all = [...removals, ...steps];
  const isInUse = whyFoldersStay(
    state,
    removals.flatMap(({ task }) => task ?? []),
    steps.map(({ spec }) => spec),
  );
  if (isInUse !== undefined) return refused('refused', isInUse);
  return checkFeatures(withoutVolumesOf(state, deployment.holders), all) ?? { ok: true, steps: all };
}

/** Whether the step at most starts an exited container again, or changes its policies. Its dependents then keep running. */
function keepsContainer(
  state: ClusterState,
  { action, task, spec }: Pick<PlanStep, 'action' | 'spec'> & { readonly task: TaskRecord },
  { recreate }: Deployment,
): boolean {
  if (recreate || task.desired === 'stopped') return false;
  return action === 'restart' ? hasEnded(task) : keepsReplicas(state, task.spec, spec);
}

/** The replicated volumes of these tasks are discarded before any task changes. */
function withoutVolumesOf(state: ClusterState, holders: readonly string[] | undefined): ClusterState {
  if (holders === undefined) return state;
  const volumes = new Map(replicatedVolumes.all(state));
  for (const name of holders) volumes.delete(dataSetOf(name, 0));
  return { ...state, tables: new Map(state.tables).set(replicatedVolumes.prefix, volumes) };
}

/** Other features judge the tasks as they will be afterwards: two services may swap a port, but not share one. */
export function checkFeatures(state: ClusterState, steps: readonly PlanStep[]): Refusal | undefined {
  const after = { ...state, tasks: new Map(state.tasks), taskNames: new Map(state.taskNames) };
  const changed: TaskRecord[] = [];
  for (const [i, { action, task, spec }] of steps.entries()) {
    if (action === 'remove') {
      after.tasks.delete(task.id);
      after.taskNames.delete(spec.name);
    } else if (action === 'create' || action === 'update') {
      const record = { ...draftTask(spec, task), ...(!task && { id: taskId(`stack-plan.${i}`) }) };
      after.tasks.set(record.id, record);
      after.taskNames.set(spec.name, record.id);
      changed.push(record);
    }
  }
  for (const { id, spec } of changed) {
    const refusal = replicationRefusal(spec, state.tasks.get(id)?.spec) ?? featureRefusal(after, id, spec);
    if (refusal !== undefined) return refused(refusal.code, `${spec.name}: ${refusal.reason}`);
  }
  return undefined;
}

/** A task's record with a spec that is not stored yet. */
export const draftTask = (spec: TaskSpec, task: TaskRecord | undefined): TaskRecord => ({
  id: taskId('stack-plan'),
  specVersion: 1,
  desired: 'running',
  acceptedAt: wallMs(0),
  acceptedIndex: logIndex(0),
  submittedBy: nodeId('plan'),
  slots: [],
  decisions: [],
  ...task,
  spec,
});

const hasFinished = ({ slots }: TaskRecord): boolean =>
  slots.length > 0 && slots.every((slot) => slot.state.kind === 'finished');

const hasFailed = ({ slots }: TaskRecord): boolean => slots.some((slot) => slot.state.kind === 'failed');

/** Whether a deployment starts the task again although its containers stay the same. */
export const hasExitedReplicas = (task: TaskRecord): boolean => hasFinished(task) || hasFailed(task);

function planService(
  state: ClusterState,
  proposed: TaskSpec,
  { specs, recreate, holders = [], keepStopped }: Deployment,
): PlanStep {
  const task = taskNamed(state, proposed.name);
  if (task === undefined) return { action: 'create', spec: proposed, changed: [] };
  const spec = inheritReplicas(task.spec, inheritPins(task.spec, proposed));
  const changed = (Object.keys({ ...task.spec, ...spec }) as (keyof TaskSpec)[])
    .filter((field) => field !== 'imagePins')
    .filter(
      (field) => !sameValue(task.spec[field], spec[field]) || (field === 'image' && replacesImage(task.spec, spec)),
    )
    .sort();
  if (changed.length > 0) return { action: 'update', task, spec, changed };
  if (keepStopped?.includes(spec.name)) return { action: 'unchanged', task, spec, changed };
  const runsOnlyWhenChanged =
    !logHasReached(state, DOCKER_RESTARTS_VERSION) &&
    specs.some(({ dependsOn }) => dependsOn?.some((one) => one.task === spec.name && one.condition === 'completed'));
  const hasExited = !runsOnlyWhenChanged && hasFinished(task);
  const isStoppedFirst =
    task.desired === 'running' &&
    holders.includes(spec.group ?? spec.name) &&
    task.slots.some((slot) => slot.state.kind !== 'finished');
  if (recreate || hasExited || isStoppedFirst || hasFailed(task)) return { action: 'restart', task, spec, changed };
  return { action: task.desired === 'stopped' ? 'start' : 'unchanged', task, spec, changed };
}

function checkNames(state: ClusterState, { name, specs }: Deployment): Refusal | undefined {
  const seen = new Set<string>();
  for (const spec of specs) {
    if (spec.stack !== name) return refused('refused', `task ${spec.name} does not belong to stack ${name}`);
    if (seen.has(spec.name)) return refused('refused', `task ${spec.name} is given twice`);
    seen.add(spec.name);
    const existing = taskNamed(state, spec.name);
    if (existing !== undefined && existing.spec.stack !== name)
      return refused('name_in_use', `a task called ${spec.name} exists outside stack ${name}`);
  }
  return undefined;
}

function checkLimits(state: ClusterState, { name, specs }: Deployment): Refusal | undefined {
  const newTasks = specs.filter((spec) => !state.taskNames.has(spec.name)).length;
  const newDataSets = specs
    .filter((spec) => spec.backup !== undefined)
    .flatMap((spec) => Array.from({ length: spec.replicas }, (_, slot) => dataSetOf(spec.name, slot)))
    .filter((set) => !state.dataSets.has(set)).length;
  const counts = [
    ['services in a stack', stackTasks(state, name).length + newTasks, STACK_LIMITS.services],
    ['stacks', stacks.all(state).size + (stacks.get(state, name) ? 0 : 1), STACK_LIMITS.stacks],
    ['tasks', state.tasks.size + newTasks, LIMITS.tasks],
    ['remembered submissions', state.verdicts.size + newTasks, LIMITS.rememberedSubmissions],
    ['data sets', state.dataSets.size + newDataSets, LIMITS.dataSets],
  ] as const;
  const exceeded = counts.find(([, count, limit]) => count > limit);
  return exceeded && refused('limit', `the limit of ${exceeded[2]} ${exceeded[0]} would be exceeded`);
}
