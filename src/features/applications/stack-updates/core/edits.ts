import { dataSetsOf } from '#core/state/apply-data.ts';
import { closedStacks } from '#core/state/closed-stacks.ts';
import type { RecordTable } from '#core/state/descriptors.ts';
import { membersOf } from '#core/state/groups.ts';
import { type Refusal, refused } from '#core/state/results.ts';
import { taskNamed } from '#core/state/task-named.ts';
import type { Change, ClusterState } from '#core/state/types.ts';
import { logHasReached } from '#model/cluster-version.ts';
import type { ImagePin } from '#model/image-pin.ts';
import { hasEnded, type TaskRecord } from '#model/records.ts';
import { referencesOf } from '#model/task-secrets.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { DOCKER_RESTARTS_VERSION } from '#model/task-stack.ts';
import {
  checkDeployment,
  type DeployBody,
  deployStack,
  draftTask,
  type PlanStep,
  reservedFiles,
  revisionsOf,
} from '#features/applications/compose/core.ts';
import { stacks } from '#features/applications/compose/model.ts';
import { markRevisionFailed, revisionOf } from '#features/applications/rolling-updates/core.ts';
import { keepsReplicas } from '#features/applications/rolling-updates/model.ts';
import { hasSecret } from '#features/applications/secrets/model.ts';
import { portsCollide } from '#features/network/service-network/core.ts';
import { activeUpdates, type Edit, earlierSpecs, editedSpecs, RETRIES_VERSION, type Update } from '../model.ts';
import { withLentPolicy, withoutLentPolicy } from './lent-policies.ts';
import { definitionOf, servicesOf } from './plan.ts';

// An edit is a deployment that an update applies while its stack is stopped. Undoing it is a deployment of the earlier specs.

type Table = RecordTable<TaskSpec>;
type Action = Edit['changes'][number]['action'];

const keysIn = (table: Table, state: ClusterState, stack: string): string[] =>
  [...table.all(state)].flatMap(([key, spec]) => (spec.stack === stack ? key : [])).sort();

export const specsIn = (table: Table, state: ClusterState, stack: string): TaskSpec[] =>
  keysIn(table, state, stack).flatMap((key) => table.get(state, key) ?? []);

export function replaceSpecs(table: Table, change: Change, stack: string, specs: readonly TaskSpec[]): void {
  for (const key of keysIn(table, change.state, stack)) table.delete(change, key);
  for (const spec of specs) table.put(change, `${stack}:${spec.name}`, spec);
}

export const namesWith = (edit: Edit | undefined, ...actions: readonly Action[]): string[] =>
  edit?.changes.flatMap(({ task, action }) => (actions.includes(action) ? task : [])) ?? [];

/** The tasks that the stack's edit creates or changes, as they will be. */
export const editedTasks = (state: ClusterState, stack: string): TaskRecord[] =>
  specsIn(editedSpecs, state, stack).map((spec) => draftTask(spec, taskNamed(state, spec.name)));

/** Whether the step starts another container, or removes one. Other steps, such as a new backup policy, need no update. */
export const changesContainers = (state: ClusterState, { action, task, spec }: PlanStep): boolean =>
  action === 'create' || action === 'remove' || (action === 'update' && !keepsReplicas(state, task.spec, spec));

/** Keeps a deployment for its update. */
export function stageEdit(
  change: Change,
  { name, id, source, revision }: DeployBody,
  steps: readonly PlanStep[],
): Edit {
  const { state } = change;
  const own = steps.flatMap(({ action, task, spec, changed }) =>
    action === 'create' || action === 'update' || action === 'remove' ? { action, task, spec, changed } : [],
  );
  const members = own
    .flatMap(({ action, spec }) => (action === 'update' ? membersOf(state, spec.name) : []))
    .filter(({ spec }) => !spec.oneOff && !own.some((step) => step.spec.name === spec.name))
    .sort((a, b) => (a.spec.name < b.spec.name ? -1 : 1))
    .map((task) => ({ action: 'restart' as const, task, spec: task.spec, changed: [] }));
  const specs = own.flatMap(({ action, spec }) => (action === 'remove' ? [] : spec));
  replaceSpecs(editedSpecs, change, name, specs);
  if (revision?.files) reservedFiles.put(change, name, revision.files);
  const { basis: _, ...step } = revision ?? { by: '', origin: 'api' as const };
  return {
    id,
    source,
    revision: step,
    basis: definitionOf(state, name),
    changes: [...own, ...members].map(({ action, spec, changed }) => ({
      ...{ task: spec.name, service: spec.service ?? '' },
      ...{ action, fields: [...changed], revision: 1 },
    })),
    earlier: {
      source: stacks.get(state, name)?.source ?? source,
      revision: revisionsOf(state, name).find(({ files }) => files)?.revision ?? 0,
    },
  };
}

/** Releases what an update that has ended no longer needs. */
export function releaseEdit(change: Change, stack: string, { edit, rollback }: Update): void {
  if (edit === undefined) return;
  replaceSpecs(editedSpecs, change, stack, []);
  reservedFiles.delete(change, stack);
  if (rollback !== undefined) replaceSpecs(earlierSpecs, change, stack, []);
}

/** Starts only the tasks that it creates. The others start when the update's data replacement ends, or run on. */
function deploymentOf(
  { state, index }: Change,
  stack: string,
  specs: readonly TaskSpec[],
  head: Pick<DeployBody, 'source' | 'remove' | 'revision'>,
): DeployBody {
  const present = servicesOf(state, stack).filter(({ spec }) => !head.remove.includes(spec.name));
  const unchanged = present.filter(({ spec }) => !specs.some(({ name }) => name === spec.name));
  const keepsContainers = (task: TaskRecord): boolean =>
    unchanged.includes(task) ||
    (logHasReached(state, DOCKER_RESTARTS_VERSION) && specs.some((spec) => keepsReplicas(state, task.spec, spec)));
  const keepStopped = present.filter((task) => task.desired === 'stopped' || (keepsContainers(task) && hasEnded(task)));
  return {
    ...{ ...head, name: stack, id: `update.${index}`, parts: 0, recreate: false },
    // The unchanged specs are there for `depends_on.restart`.
    specs: [...specs, ...unchanged.map(({ spec }) => spec)],
    keepStopped: keepStopped.map(({ spec }) => spec.name),
  };
}

/** The deployment that applies the edit, with the images that the master has resolved. */
export function editDeployment(
  change: Change,
  stack: string,
  { edit, lent }: Update & { readonly edit: Edit },
  images: readonly { readonly task: string; readonly pins: ImagePin[] }[],
): DeployBody {
  const specs = specsIn(editedSpecs, change.state, stack).map((spec) => {
    const imagePins = images.find(({ task }) => task === spec.name)?.pins;
    return withLentPolicy({ ...spec, ...(imagePins && { imagePins }) }, lent);
  });
  const { source, revision } = edit;
  return deploymentOf(change, stack, specs, {
    source,
    remove: namesWith(edit, 'remove'),
    ...(revision && { revision }),
  });
}

/** Applies a deployment that has passed `checkDeployment`. Returns the edit with the revisions that its tasks had. */
export function applyEdit(change: Change, { edit, lent }: Update & { readonly edit: Edit }, body: DeployBody): Edit {
  const { state } = change;
  const replaced = namesWith(edit, 'update', 'remove').flatMap((name) => taskNamed(state, name) ?? []);
  const specs = replaced.map(({ spec }) => withoutLentPolicy(spec, lent));
  replaceSpecs(earlierSpecs, change, body.name, specs);
  const changes = edit.changes.map((one) => {
    const task = taskNamed(state, one.task);
    return { ...one, revision: task ? revisionOf(task) : 1 };
  });
  deployStack.apply(change, body);
  return { ...edit, changes };
}

/** Says why the specs from before the edit cannot run again. */
export function whyNotUndoable(state: ClusterState, stack: string, edit: Edit): string | undefined {
  const specs = specsIn(earlierSpecs, state, stack);
  if (specs.length < namesWith(edit, 'update', 'remove').length)
    return 'it was taken down since that update, or a later one had begun to change it';
  const missing = specs.flatMap(referencesOf).find(({ kind, source }) => !hasSecret(state, kind, source));
  return missing && `the ${missing.kind} ${missing.source} from before the update has been removed`;
}

/** A port that an edit gives up stays reserved until its update ends, because a rollback needs the port again. */
export function reservedPortRefusal(state: ClusterState, spec: TaskSpec): Refusal | undefined {
  if (!logHasReached(state, RETRIES_VERSION)) return undefined;
  for (const stack of [...activeUpdates.all(state).keys()].sort()) {
    if (stack === spec.stack || activeUpdates.get(state, stack)?.applied === undefined) continue;
    const reserved = specsIn(earlierSpecs, state, stack).flatMap(({ ports }) => ports);
    const port = spec.ports.find((one) => one.host !== 0 && reserved.some((other) => portsCollide(one, other)));
    if (port !== undefined)
      return refused(
        'refused',
        `port ${port.host}/${port.protocol} is free once the update of stack ${stack} has completed`,
      );
  }
  return undefined;
}

/** A removed task that had only its image's volumes needs a policy again, in order to start from their backup. */
export const removedWithData = (state: ClusterState, stack: string): string[] =>
  specsIn(earlierSpecs, state, stack).flatMap(({ name, backup, group }) =>
    !backup && !group && !state.taskNames.has(name) && dataSetsOf(state, name).length > 0 ? name : [],
  );

/** Plans the deployment of the specs and files from before the edit. The result's `apply` changes the records. */
export function planUndo(
  change: Change,
  stack: string,
  { edit, lent, reason, applied }: Update & { readonly edit: Edit },
): Refusal | { readonly ok: true; apply(): void } {
  const { state } = change;
  const obstacle = whyNotUndoable(state, stack, edit);
  if (obstacle !== undefined) return refused('refused', obstacle);
  const specs = specsIn(earlierSpecs, state, stack).map((spec) => withLentPolicy(spec, lent));
  const { files } = revisionsOf(state, stack).find(({ revision }) => revision === edit.earlier.revision) ?? {};
  const revision = { by: 'rollback', origin: 'api' as const, ...(files && { files }) };
  const head = { source: edit.earlier.source, remove: namesWith(edit, 'create'), revision };
  const body = deploymentOf(change, stack, specs, head);
  // A service that was stopped when the edit removed it returns as stopped.
  body.keepStopped?.push(...namesWith(edit, 'remove').filter((name) => !applied?.tasks.includes(name)));
  // A closed stack refuses every deployment but this one.
  const plan = checkDeployment({ ...state, tables: new Map(state.tables).set(closedStacks.prefix, new Map()) }, body);
  if (!plan.ok) return plan;
  return {
    ok: true,
    apply: () => {
      closedStacks.delete(change, stack);
      for (const step of plan.steps)
        if (step.action === 'update' && changesContainers(state, step)) markRevisionFailed(change, step.task, reason);
      deployStack.apply(change, body);
    },
  };
}
