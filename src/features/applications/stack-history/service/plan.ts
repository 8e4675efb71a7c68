import { presentSpecs, STACK_EVENTS_VERSION } from '#core/state/stack-events.ts';
import { sameValue } from '#core/state/stable.ts';
import { taskNamed } from '#core/state/task-named.ts';
import type { ClusterState } from '#core/state/types.ts';
import { dataSetOf, newestBackup } from '#model/backups.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import { TaskOrgError } from '#model/errors.ts';
import { currentPins, replacesImage } from '#model/image-pin.ts';
import { hasEnded } from '#model/records.ts';
import { holdsVolume } from '#model/task-mounts.ts';
import { isOffsiteOnly, type TaskSpec } from '#model/task-spec.ts';
import { type PlanStep, planDeployment, presentRevision, revisionsOf } from '#features/applications/compose/core.ts';
import { type FilesRef, stacks, stackTasks } from '#features/applications/compose/model.ts';
import { pathsLeftOut } from '#features/applications/compose/service.ts';
import { revertedSpec } from '#features/applications/rolling-updates/core.ts';
import { keepsReplicas } from '#features/applications/rolling-updates/model.ts';
import { isStopped, servicesOf, withHold } from '#features/applications/stack-updates/core.ts';
import { type Transfer, withEdits } from '#features/data/project-volumes/core.ts';
import type { StackAtPoint } from './definition.ts';

// Plans the deployment that takes a stack's specs and stored files back to a point.

export interface Redeployment {
  readonly specs: readonly TaskSpec[];
  readonly remove: readonly string[];
  readonly steps: readonly PlanStep[];
  readonly files: FilesRef | undefined;
  /** The stored files differ from the present ones. */
  readonly changesFiles: boolean;
}

/** As in a rollback, a task keeps its present backup policy and replication. */
function specToDeploy(state: ClusterState, earlier: TaskSpec, now: number): TaskSpec {
  const present = taskNamed(state, earlier.name)?.spec;
  if (present === undefined) return earlier;
  const isRegrouped = present.backup === undefined || earlier.group !== undefined;
  const spec = isRegrouped ? earlier : { ...revertedSpec(present, earlier), replicas: earlier.replicas };
  if (spec.imagePins === undefined || spec.image !== present.image || !replacesImage(present, spec)) return spec;
  // Otherwise the next restart would follow the tag again.
  return { ...spec, imagePins: withHold(spec.imagePins, currentPins(present)[0]?.builtAt ?? 0, now) };
}

const filesOf = (state: ClusterState, stack: string, revision: number | undefined): FilesRef | undefined =>
  revisionsOf(state, stack).find((one) => one.revision === revision)?.files;

const givingUpVolumes = (state: ClusterState, specs: readonly TaskSpec[]): string[] =>
  specs.flatMap(({ name, replication }) => (taskNamed(state, name)?.spec.replication && !replication ? name : []));

/** Undefined if the stack has that definition already. Throws refused. */
export function planRedeployment(
  state: ClusterState,
  stack: string,
  then: StackAtPoint,
  now: number,
): Redeployment | undefined {
  const specs = then.specs.map((spec) => specToDeploy(state, spec, now));
  const present = presentSpecs(state, stack);
  const remove = present.flatMap(({ name }) => (specs.some((spec) => spec.name === name) ? [] : name));
  const plan = planDeployment(state, { name: stack, specs, remove, holders: givingUpVolumes(state, specs) });
  if (!plan.ok) throw new TaskOrgError('refused', `stack ${stack} was not changed: ${plan.reason}`);
  const files = filesOf(state, stack, then.revision);
  const changesFiles = files !== undefined && files.id !== filesOf(state, stack, presentRevision(state, stack))?.id;
  const changesTasks = plan.steps.some(({ action }) => ['create', 'update', 'remove'].includes(action));
  const undoesEdits = specs.some((spec) => !sameValue(spec, withEdits(state, spec)));
  if (!changesTasks && !changesFiles && !undoesEdits) return undefined;
  if (!clusterSupports(state, STACK_EVENTS_VERSION))
    throw new TaskOrgError('refused', `stack ${stack} had other files or images then`, {
      hint: 'upgrade every machine to take those back too, or add --data-only',
    });
  return { specs, remove, steps: plan.steps, files, changesFiles };
}

/** Call this while the stack is stopped. `wasStopped` says whether its owner had stopped it. */
export function startOrders(state: ClusterState, stack: string, { specs }: Redeployment, wasStopped: boolean) {
  // The tasks that were running start when their data is in place. A one-shot service runs again only if it changes.
  const keepStopped = specs.flatMap((spec) => {
    const task = taskNamed(state, spec.name);
    if (task === undefined) return wasStopped ? spec.name : [];
    return task.desired === 'stopped' || (hasEnded(task) && keepsReplicas(state, task.spec, spec)) ? spec.name : [];
  });
  const basis = givingUpVolumes(state, specs).map((task) => ({
    task,
    root: newestBackup(state.dataSets.get(dataSetOf(task, 0)))?.root ?? null,
  }));
  const volumes = Object.entries(stacks.get(state, stack)?.volumeHolders ?? {}).flatMap(([volume, holder]) => {
    const task = specs.find((spec) => holdsVolume(spec, volume))?.name;
    return task === undefined || task === holder ? [] : { volume, task };
  });
  const transfer: Transfer | undefined =
    basis.length + volumes.length > 0 ? { basis, results: [], volumes } : undefined;
  return { keepStopped, transfer };
}

export const isStoppedByOwner = (state: ClusterState, stack: string): boolean =>
  servicesOf(state, stack).length > 0 && isStopped(state, stack);

/** The data that stays as it is, whichever point the stack goes back to. */
export const dataLeftOut = (state: ClusterState, stack: string): string[] =>
  stackTasks(state, stack).flatMap((task) =>
    isOffsiteOnly(task.spec)
      ? `${task.spec.name} is left out: its backups are only off-site`
      : pathsLeftOut(state, task),
  );
