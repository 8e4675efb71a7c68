import { type Static, Type } from 'typebox';
import { taskDesire, taskRemove, taskSubmit, taskUpdate } from '#core/state/apply-tasks.ts';
import { addEvent, putTask } from '#core/state/change.ts';
import type { Change, ClusterState } from '#core/state/types.ts';
import { definitionVersion, EDITED_MEANWHILE } from '#core/state/definition-version.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { OK, refused } from '#core/state/results.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { encodeCbor } from '#model/cbor.ts';
import { logHasReached } from '#model/cluster-version.ts';
import type { Command, CommandMeta } from '#model/commands.ts';
import { wallMs } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { Closed, Str, Whole } from '#model/record-schemas.ts';
import { hasEnded, type TaskRecord } from '#model/records.ts';
import { submissionId } from '#model/submission-id.ts';
import { TaskSpec } from '#model/task-spec.ts';
import { DOCKER_RESTARTS_VERSION } from '#model/task-stack.ts';
import { applyTransfer, Transfer, transferRefusal } from '#features/data/project-volumes/core.ts';
import { keepsReplicas } from '#features/applications/rolling-updates/model.ts';
import {
  DeploymentId,
  RevisionStep,
  STACK_LIMITS,
  StackName,
  type StackRecord,
  StackSource,
  StackSpecs,
  stacks,
  stackTasks,
  stagedParts,
} from '../model.ts';
import { AdoptionStep, adoptionRefusal, applyAdoption, completedUnderDocker, markFinished } from './adoption.ts';
import { addRevision, closeRevision, presentRevision, recordEvent, revisionRefusal } from './revisions.ts';
import { dataOwnersAfter } from './removal.ts';
import { enforcesNetworks } from './stack-networks.ts';
import { type Deployment, hasExitedReplicas, type PlanStep, planDeployment } from './plan.ts';

// A stack changes in one log entry. Specs that do not fit in it are staged first, and staged parts have no effect by themselves.

const PartNumber = Whole(0, STACK_LIMITS.services);

export const stagePart = defineCommand({
  name: 'stack.stage',
  schema: Closed({ id: DeploymentId, part: PartNumber, specs: StackSpecs }),
  apply: (change, { id, part, specs }) => {
    if (stagedParts.all(change.state).size - expiredParts(change).length >= STACK_LIMITS.stagedParts)
      return refused('limit', 'too many large deployments are under way; try again in ten minutes');
    for (const key of expiredParts(change)) stagedParts.delete(change, key);
    stagedParts.put(change, `${id}.${part}`, { at: change.at, specs });
    return OK;
  },
});

const expiredParts = ({ state, at }: Change): string[] =>
  [...stagedParts.all(state)]
    .filter(([, part]) => Math.abs(at - part.at) > STACK_LIMITS.stagedMs)
    .map(([key]) => key)
    .sort();

export const DeployBody = Closed({
  name: StackName,
  id: DeploymentId,
  source: StackSource,
  parts: PartNumber,
  specs: StackSpecs,
  recreate: Type.Boolean(),
  remove: Type.Array(StackName, { maxItems: STACK_LIMITS.services }),
  transfer: Type.Optional(Transfer),
  noDeps: Type.Optional(Type.Literal(true)),
  graceMs: Type.Optional(TaskSpec.properties.stopGraceMs),
  keepStopped: Type.Optional(Type.Array(StackName, { maxItems: STACK_LIMITS.services })),
  /** Refused unless this is the `definitionVersion` of the stack's tasks. */
  basis: Type.Optional(Str(32)),
  adoption: Type.Optional(AdoptionStep),
  revision: Type.Optional(RevisionStep),
});
export type DeployBody = Static<typeof DeployBody>;

const partKeysOf = ({ id, parts }: DeployBody): string[] => Array.from({ length: parts }, (_, part) => `${id}.${part}`);

/** Returns the plan of a deployment with its staged parts, or why `deployStack` would refuse it. */
export function checkDeployment(state: ClusterState, body: DeployBody) {
  const { name, transfer } = body;
  if (body.basis !== undefined && body.basis !== definitionVersion(stackTasks(state, name)))
    return refused('stale', EDITED_MEANWHILE);
  const parts = partKeysOf(body).flatMap((key) => stagedParts.get(state, key) ?? []);
  if (parts.length < body.parts) return refused('stale', 'a part of the deployment was lost; deploy again');
  const refusal =
    revisionRefusal(state, name, body.revision) ??
    adoptionRefusal(state, name, body.adoption) ??
    (transfer && transferRefusal(state, transfer));
  if (refusal !== undefined) return refusal;
  const specs = [...parts.flatMap((part) => part.specs), ...body.specs];
  const plan = planDeployment(state, { ...body, holders: transfer?.basis.map(({ task }) => task), specs });
  return plan.ok ? { ...plan, specs } : plan;
}

export function dropStagedParts(change: Change, body: DeployBody): void {
  for (const key of [...partKeysOf(body), ...expiredParts(change)]) stagedParts.delete(change, key);
}

export const deployStack = defineCommand({
  name: 'stack.deploy',
  schema: DeployBody,
  begins: (state, { name: stack, id, adoption }) => {
    if (stacks.get(state, stack)?.deployment === id) return undefined;
    return adoption?.step === 'copy' ? { kind: 'adopt', stack, driver: adoption.node } : { kind: 'rollout', stack };
  },
  apply: (change, body) => {
    const { name, id, source, transfer, keepStopped, adoption } = body;
    const before = stacks.get(change.state, name);
    if (before?.deployment === id) return OK;
    const plan = checkDeployment(change.state, body);
    if (!plan.ok) return plan;
    dropStagedParts(change, body);
    closeRevision(change, name);
    // A controller's deployment has no revision, and its stack has no history.
    const changesTasks = plan.steps.some(({ action }) => ['create', 'update', 'remove'].includes(action));
    if (changesTasks && body.revision !== undefined) recordEvent(change, name, { kind: 'deployment' });
    if (transfer !== undefined) applyTransfer(change, transfer);
    if (adoption !== undefined) applyAdoption(change, name, adoption, plan.specs);
    const enforces = enforcesNetworks(change.state, name);
    const keepFiles = !body.recreate && logHasReached(change.state, 9);
    const completed = adoption === undefined ? [] : completedUnderDocker(change.state, plan.specs, keepStopped);
    for (const step of plan.steps) {
      const hasCompleted = completed.includes(step.spec.name);
      const staysStopped = keepStopped?.includes(step.spec.name) === true && !hasCompleted;
      // An update would run ended replicas again.
      const amends = step.action === 'update' && isAmendment(change.state, step.task, step.spec);
      if (staysStopped && step.action === 'update' && !(amends && hasEnded(step.task)))
        markStopped(change, step.spec.name);
      const restart = step.action === 'restart' || (amends && (body.recreate || hasExitedReplicas(step.task)));
      carryOut({ ...change, isChecked: true }, step, { keepFiles, staysStopped, restart });
      if (staysStopped && step.action === 'create') markStopped(change, step.spec.name);
      if (hasCompleted && step.spec.backup === undefined) markFinished(change, step.spec.name);
      if (body.graceMs !== undefined) orderGrace(change, step, body.graceMs);
    }
    const removed = plan.steps.flatMap((step) => (step.action === 'remove' ? step.task : []));
    const deployed = plan.steps.flatMap((step) => (step.action === 'remove' ? [] : step.spec.name));
    const revision = presentRevision(change.state, name) + 1;
    if (body.revision !== undefined) addRevision(change, name, revision, body.revision);
    const dataOwners = dataOwnersAfter(change, name, removed);
    stacks.put(change, name, {
      name,
      revision,
      deployment: id,
      updatedAt: change.at,
      source,
      dataOwners,
      ...(body.noDeps && { noDeps: { index: change.index, tasks: deployed } }),
      ...(enforces && { enforcesNetworks: true }),
      ...holdersAfter(before, transfer),
      ...(before?.holderDeletedAt !== undefined && { holderDeletedAt: before.holderDeletedAt }),
    });
    const counts = [...Map.groupBy(plan.steps, (step) => step.action)].map(
      ([action, all]) => `${action} ${all.length}`,
    );
    addEvent(change, 'stack.deployed', name, `stack ${name}, revision ${revision}: ${counts.join(', ')}`);
    return OK;
  },
});

/** Unlike a stop, this records no decision, of which a command has one for each task. */
function markStopped(change: Change, name: string): void {
  const task = taskNamed(change.state, name);
  if (task === undefined || task.desired === 'stopped') return;
  const slots = task.slots.map((slot) => {
    if (slot.state.kind === 'pending') return { ...slot, state: { ...slot.state, reason: 'stopped' } };
    // The holder of an adoption is assigned, and its volume gets no last backup until that ends.
    return slot.state.kind === 'assigned' && logHasReached(change.state, 12)
      ? { ...slot, state: { kind: 'pending', reason: 'stopped' } as const }
      : slot;
  });
  putTask(change, task, { ...task, desired: 'stopped', slots });
}

/** Whether the update by itself neither replaces running replicas nor starts ended ones. */
const isAmendment = (state: ClusterState, task: TaskRecord, spec: TaskSpec): boolean =>
  logHasReached(state, DOCKER_RESTARTS_VERSION) &&
  task.spec.replicas === spec.replicas &&
  keepsReplicas(state, task.spec, spec);

function orderGrace(change: Change, step: PlanStep, graceMs: number): void {
  const task = step.task && change.state.tasks.get(step.task.id);
  if (task !== undefined && task.specVersion !== step.task?.specVersion)
    putTask(change, task, { ...task, stopOrder: { graceMs, specVersion: task.specVersion } });
}

/** The plan has ruled out every refusal of these commands. */
function carryOut(
  change: Change,
  { action, task, spec }: PlanStep,
  { keepFiles, staysStopped, restart }: Readonly<Record<'keepFiles' | 'staysStopped' | 'restart', boolean>>,
): void {
  const meta = { by: change.by, at: change.at };
  if (action === 'create') {
    const nonce = `stack.${change.index}`;
    const expiresAt = wallMs(change.at + 1);
    const submission = { id: submissionId(spec, nonce, expiresAt), spec, nonce, expiresAt, from: change.by };
    taskSubmit(change, { type: 'task.submit', ...meta, submission });
    return;
  }
  const target = { ...meta, taskId: task.id };
  if (action === 'remove') taskRemove(change, { type: 'task.remove', ...target });
  if (action === 'remove' || action === 'unchanged') return;
  if (action === 'update') taskUpdate(change, { type: 'task.update', ...target, spec });
  if (staysStopped) return;
  if (action === 'update' && (task.desired === 'stopped' || restart)) {
    // One command records one decision per task: here, the start.
    const updated = change.state.tasks.get(task.id) as TaskRecord;
    putTask(change, updated, {
      ...updated,
      decisions: updated.decisions.filter(({ index }) => index !== change.index),
    });
  }
  taskDesire(change, {
    type: 'task.desire',
    ...target,
    desired: 'running',
    restart,
    ...(keepFiles && { keepFiles }),
  });
}

function holdersAfter(
  before: StackRecord | undefined,
  transfer: Transfer | undefined,
): Pick<StackRecord, 'volumeHolders'> {
  const moved = new Map(transfer?.volumes.map(({ volume, task }) => [volume, task]));
  // Sorted, because the order of a record's keys differs between peers.
  const earlier = Object.entries(before?.volumeHolders ?? {})
    .filter(([volume]) => !moved.has(volume))
    .sort(([a], [b]) => (a < b ? -1 : 1));
  const all = [...earlier, ...moved].slice(-STACK_LIMITS.movedVolumes);
  return all.length === 0 ? {} : { volumeHolders: Object.fromEntries(all) };
}

/**
 * The commands that deploy a stack, to be proposed in order. Pure, so a leader controller can return them. `id` names this
 * deployment in the whole cluster: it is applied once `stacks.get(state, name).deployment` equals it, and repeating it is harmless.
 * `last` makes the final command, for a feature that applies the deployment as part of its own.
 */
export function deploymentCommands(
  meta: CommandMeta,
  deployment: Deployment & {
    readonly id: string;
    readonly source: string;
    readonly transfer?: Transfer | undefined;
    readonly basis?: string | undefined;
    readonly adoption?: AdoptionStep | undefined;
    readonly revision?: RevisionStep | undefined;
  },
  last = (body: DeployBody): Command => deployStack.create(meta, body),
): Command[] {
  const { name, id, recreate = false, transfer, keepStopped = [], noDeps, graceMs, basis, adoption } = deployment;
  const head = {
    name,
    id,
    source: deployment.source.slice(0, 1024),
    recreate,
    remove: [...(deployment.remove ?? [])],
    ...(transfer && { transfer }),
    ...(keepStopped.length > 0 && { keepStopped: [...keepStopped] }),
    ...(noDeps && { noDeps }),
    ...(graceMs !== undefined && { graceMs }),
    ...(basis !== undefined && { basis }),
    ...(adoption && { adoption }),
    ...(deployment.revision && { revision: deployment.revision }),
  };
  const staged: TaskSpec[][] = [];
  let specs: TaskSpec[] = [];
  let sizeBytes = 0;
  const reserveBytes = (value: unknown): void => {
    const { length } = encodeCbor(value);
    if (specs.length > 0 && sizeBytes + length > LIMITS.taskSpecBytes) {
      staged.push(specs);
      specs = [];
      sizeBytes = 0;
    }
    sizeBytes += length;
  };
  for (const spec of deployment.specs) {
    reserveBytes(spec);
    specs.push(spec);
  }
  reserveBytes(head);
  return [
    ...staged.map((batch, part) => stagePart.create(meta, { id, part, specs: batch })),
    last({ ...head, parts: staged.length, specs }),
  ];
}
