import { type Static, Type } from 'typebox';
import { whyNotRunnable } from '#core/state/adoptions.ts';
import { ownerOf } from '#core/state/apply-data.ts';
import { taskDesire } from '#core/state/apply-tasks.ts';
import { isClosedToClients } from '#core/state/closed-stacks.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { OK, refused } from '#core/state/results.ts';
import { taskNamed } from '#core/state/task-named.ts';
import type { ApplyHook, Change, Claim } from '#core/state/types.ts';
import { logHasReached } from '#model/cluster-version.ts';
import { CONTAINER_FILES_VERSION } from '#model/own-files.ts';
import type { ApplyResult } from '#model/commands.ts';
import { OPERATIONS_VERSION } from '#model/operations.ts';
import { Closed, Null, Whole } from '#model/record-schemas.ts';
import { isActive, type TaskRecord } from '#model/records.ts';
import {
  checkDeployment,
  DeployBody,
  deployStack,
  dropStagedParts,
  removeStack,
} from '#features/applications/compose/core.ts';
import { STACK_LIMITS, StackName, stacks } from '#features/applications/compose/model.ts';
import { noteSighting } from '#features/applications/images/core.ts';
import {
  activeUpdates,
  Commit,
  type Edit,
  earlierSpecs,
  editedSpecs,
  endedUpdates,
  Reason,
  TRIALS_VERSION,
  StoredSchedule,
  stackUpdates,
  UPDATES_VERSION as since,
  type Update,
  UpdateRequest,
  UpdateState,
  updateSchedules,
  isAt,
  Waiting,
} from '../model.ts';
import { ApplyStep, applyVersions } from './apply.ts';
import {
  changesContainers,
  editedTasks,
  removedWithData,
  replaceSpecs,
  reservedPortRefusal,
  specsIn,
  stageEdit,
  whyNotUndoable,
} from './edits.ts';
import { lendPolicies } from './lent-policies.ts';
import {
  isStopped,
  pausedUpdate,
  reversibleUpdate,
  servicesOf,
  stackVersion,
  tasksNamed,
  whyNotRestorable,
} from './plan.ts';
import { dataElsewhere } from './reach.ts';
import { adviseOnElsewhere, describeWaiting } from './text.ts';
import { FailStep, fail, holdOtherVersions, markFailed, PulledStep, revert, save } from './transitions.ts';
import { needsTrial, recordTrial, TriedStep } from './trials.ts';

const UNDER_WAY = refused('refused', 'an update of it is under way; follow it with --status');

/** `elsewhere` lists the tasks of other stacks whose data the update may change. */
export const claimOf = (stack: string, elsewhere: readonly TaskRecord[] = []): Claim & { id: string } => ({
  id: `update:${stack}`,
  kind: 'update',
  stack,
  tasks: elsewhere.map(({ id }) => id),
});

/** `stage` runs once the update is accepted, and returns its edit. */
function begin(
  change: Change,
  stack: string,
  request: UpdateRequest,
  windowEnd?: number,
  stage?: () => Edit,
): ApplyResult {
  const { state, at } = change;
  if (stage === undefined && servicesOf(state, stack).length === 0) return refused('not_found', `no stack ${stack}`);
  if (activeUpdates.get(state, stack) !== undefined) return UNDER_WAY;
  const obstacle = whyNotRunnable(state, stack);
  if (obstacle !== undefined) return refused('refused', obstacle);
  if (stackUpdates.get(state, stack) === undefined && stackUpdates.all(state).size >= STACK_LIMITS.stacks)
    return refused('limit', `the limit of ${STACK_LIMITS.stacks} stacks with updates is reached`);
  return save(change, stack, {
    id: change.index,
    state: 'preparing',
    reason: '',
    startedAt: at,
    changedAt: at,
    request,
    isScheduled: windowEnd !== undefined,
    deadline: windowEnd ?? at + request.waitTimeoutMs,
    attempt: 1,
    changes: [],
    ...(stage && { edit: stage() }),
  });
}

export const beginUpdate = defineCommand({
  name: 'stack-update.begin',
  schema: Closed({ stack: StackName, request: UpdateRequest }),
  apply: (change, { stack, request }) => begin(change, stack, request),
});

/** Begins an update with new files. A deployment that changes no container is applied at once instead. */
export const beginEdit = defineCommand({
  name: 'stack-update.edit',
  schema: Closed({
    deployment: DeployBody,
    request: UpdateRequest,
    commit: Type.Optional(Commit),
    /** The update does not stop the stack after this time, and takes turns with scheduled updates. */
    windowEnd: Type.Optional(Whole()),
  }),
  begins: (state, { deployment }, by) =>
    activeUpdates.get(state, deployment.name) ? undefined : deployStack.begins?.(state, deployment, by),
  apply: (change, { deployment, request, commit, windowEnd }) => {
    const { state } = change;
    const { name: stack, id } = deployment;
    const active = activeUpdates.get(state, stack);
    const isRepeat = [active, ...endedUpdates(state, stack)].some((one) => one?.edit?.id === id);
    if (isRepeat || stacks.get(state, stack)?.deployment === id) return OK;
    if (active !== undefined) return UNDER_WAY;
    const plan = checkDeployment(state, deployment);
    if (!plan.ok) return plan;
    if (!plan.steps.some((step) => changesContainers(state, step))) {
      const idle = servicesOf(state, stack).filter((task) => !isActive(task));
      return deployStack.apply(change, { ...deployment, keepStopped: idle.map(({ spec }) => spec.name) });
    }
    if (isStopped(state, stack))
      return refused(
        'refused',
        `it is stopped, so the new files cannot be tested; run task-org compose -p ${stack} start first`,
      );
    return begin(change, stack, request, windowEnd, () => {
      dropStagedParts(change, deployment);
      return { ...stageEdit(change, deployment, plan.steps), ...(commit && { commit }) };
    });
  },
});

export const rollBackUpdate = defineCommand({
  name: 'stack-update.roll-back',
  schema: Closed({ stack: StackName, withData: Type.Boolean() }),
  begins: (_, { stack }) => claimOf(stack),
  apply: (change, { stack, withData }) => {
    if (activeUpdates.get(change.state, stack) !== undefined) return UNDER_WAY;
    const update = reversibleUpdate(change.state, stack);
    if (update?.applied === undefined)
      return refused(
        'refused',
        servicesOf(change.state, stack).length === 0
          ? (whyNotRunnable(change.state, stack) ?? 'it is down; run task-org up first')
          : 'it has no update to undo, or was changed since; task-org rollback TASK returns one service',
      );
    const obstacle =
      (update.edit && whyNotUndoable(change.state, stack, update.edit)) ??
      (withData ? whyNotRestorable(change.state, update.applied) : undefined);
    if (obstacle !== undefined) return refused('refused', obstacle);
    const { elsewhere, backups, isReadOnlyEdit } = update.applied;
    if (withData && isReadOnlyEdit)
      return refused(
        'refused',
        `its update changed only files that are read, and clients went on writing. Leave out --with-data, or restore the point before the update in task-org history ${stack}`,
      );
    if (withData && elsewhere && backups.length === 0)
      return refused(
        'refused',
        `it has no data of its own, so leave out --with-data. ${adviseOnElsewhere(stack, update.applied)}`,
      );
    markFailed(change, stack, update.changes);
    const rollback = { withData: withData && !update.applied.isRolling, isRetried: false };
    const applied = { ...update.applied, version: stackVersion(change.state, stack) };
    const owners = withData ? backups.flatMap(({ set }) => ownerOf(change.state, set)?.task ?? []) : [];
    const lent = [...lendPolicies(change, [...new Set(owners)]), ...removedWithData(change.state, stack)];
    return save(change, stack, {
      ...update,
      ...(lent.length > 0 && { lent }),
      state: 'reverting',
      reason: 'a rollback was requested',
      applied,
      rollback,
    });
  },
});

export const scheduleUpdates = defineCommand({
  name: 'stack-update.schedule',
  schema: Closed({ stack: StackName, schedule: Null(StoredSchedule) }),
  apply: (change, { stack, schedule }) => {
    const all = updateSchedules.all(change.state);
    if (schedule === null) updateSchedules.delete(change, stack);
    else if (all.has(stack) || all.size < STACK_LIMITS.stacks) updateSchedules.put(change, stack, schedule);
    else return refused('limit', `the limit of ${STACK_LIMITS.stacks} schedules is reached`);
    return OK;
  },
});

/** Begins a scheduled update, unless its window has passed, the stack is down, or an earlier update is paused. */
export const fireSchedule = defineCommand({
  name: 'stack-update.fire',
  leaderOnly: true,
  schema: Closed({ stack: StackName, dueAt: Whole(), nextAt: Null(Whole()) }),
  apply: (change, { stack, dueAt, nextAt }) => {
    const schedule = updateSchedules.get(change.state, stack);
    if (schedule?.nextAt !== dueAt) return refused('stale', 'the schedule was changed meanwhile');
    updateSchedules.put(change, stack, { ...schedule, nextAt });
    const { cron: _cron, timezone: _timezone, nextAt: _nextAt, windowMs, ...request } = schedule;
    if (change.at < dueAt + windowMs && pausedUpdate(change.state, stack) === undefined)
      begin(change, stack, request, dueAt + windowMs);
    return OK;
  },
});

const Step = Type.Union([
  ApplyStep,
  PulledStep,
  FailStep,
  Closed({ action: Type.Literal('progress'), reason: Reason }),
  Closed({ action: Type.Literal('served'), reason: Reason }),
  Closed({ action: Type.Literal('open') }),
  Closed({ action: Type.Literal('revert') }),
  Closed({ action: Type.Literal('restart'), task: StackName }),
  Closed({ action: Type.Literal('retry') }),
  Closed({ action: Type.Literal('lend') }),
  Closed({ action: Type.Literal('back-up'), newBackup: Type.Enum(['due', 'taken']) }),
  Closed({ action: Type.Literal('postpone'), reason: Reason, isAfterError: Type.Optional(Type.Literal(true)) }),
  Closed({ action: Type.Literal('end'), state: UpdateState, reason: Reason }),
  TriedStep,
  Closed({ action: Type.Literal('wait'), waiting: Waiting }),
]);
export type Step = Static<typeof Step>;

function recordPulled(change: Change, step: Static<typeof PulledStep>): ApplyResult {
  noteSighting(change, step.reference, step.fingerprints);
  return holdOtherVersions(change, step);
}

export function advance(change: Change, stack: string, update: Update, step: Step): ApplyResult {
  const { by, at } = change;
  const { applied, rollback: _, ...begun } = update;
  const served = (reason: string) => applied && { applied: { served: reason, ...applied } };
  switch (step.action) {
    case 'apply':
      return needsTrial(change.state, stack, update) && update.passed === undefined
        ? refused('refused', 'the new version has not passed its trial')
        : applyVersions(change, stack, update, step);
    case 'pulled':
      return recordPulled(change, step);
    case 'tried':
      return recordTrial(change, stack, update, step);
    case 'wait':
      return save(change, stack, {
        ...update,
        state: 'unchanged',
        reason: describeWaiting(step.waiting),
        waiting: step.waiting,
      });
    case 'progress':
      return save(change, stack, { ...update, reason: step.reason }, false);
    case 'served':
      return save(change, stack, { ...update, ...served(step.reason) }, false);
    case 'lend': {
      const running = servicesOf(change.state, stack).filter(({ desired }) => desired === 'running');
      const lent = [...new Set([...(update.lent ?? []), ...lendPolicies(change, running)])];
      return save(change, stack, { ...update, lent }, false);
    }
    case 'back-up':
      return save(
        change,
        stack,
        { ...update, ...(applied && { applied: { ...applied, newBackup: step.newBackup } }) },
        false,
      );
    case 'open':
      return save(change, stack, { ...update, ...served('clients may have written since'), state: 'monitoring' });
    case 'fail':
      return fail(change, stack, update, step);
    case 'revert':
      return revert(change, stack, update);
    case 'restart': {
      const taskId = taskNamed(change.state, step.task)?.id;
      const kept = logHasReached(change.state, CONTAINER_FILES_VERSION) && { keepFiles: true as const };
      return taskId
        ? taskDesire(change, { type: 'task.desire', by, at, taskId, desired: 'running', restart: true, ...kept })
        : OK;
    }
    case 'retry': {
      // If no further attempt is applied, a rollback of the previous update would take these specs for its own.
      replaceSpecs(earlierSpecs, change, stack, []);
      const deadline = Math.max(update.deadline, at + update.request.waitTimeoutMs);
      return save(change, stack, {
        ...begun,
        state: 'preparing',
        reason: `beginning again, as ${update.reason}`,
        changes: [],
        attempt: update.attempt + 1,
        deadline,
      });
    }
    case 'postpone': {
      const { action: _action, ...why } = step;
      return save(change, stack, { ...update, ...why, state: 'skipped', isPostponed: true });
    }
    case 'end':
      // A rollback that did not take place can be requested again.
      return save(change, stack, {
        ...(update.state === 'reverting' ? { ...begun, ...(applied && { applied }) } : update),
        state: step.state,
        reason: step.reason,
      });
  }
}

/** The command names the update, attempt and state that it was decided on, so a late or repeated command does nothing. */
export const advanceUpdate = defineCommand({
  name: 'stack-update.advance',
  schema: Closed({ stack: StackName, id: Whole(), attempt: Whole(1), state: UpdateState, step: Step }),
  begins: (state, { stack, step }) => {
    if (step.action !== 'apply') return undefined;
    const changed = tasksNamed(
      state,
      step.images.map(({ task }) => task),
    );
    return claimOf(stack, dataElsewhere(state, [...changed, ...editedTasks(state, stack)]));
  },
  apply: (change, { stack, step, ...target }) => {
    // The tag has moved even if the update was cancelled during the pull.
    if (step.action === 'pulled' && logHasReached(change.state, TRIALS_VERSION)) return recordPulled(change, step);
    const update = activeUpdates.get(change.state, stack);
    return update && isAt(update, target)
      ? advance(change, stack, update, step)
      : refused('stale', 'the update has moved on');
  },
});

export const targetOf = (stack: string, { id, attempt, state }: Update) => ({ stack, id, attempt, state });

/** The state in which `down` leaves an update. From any other state the update pauses, since the data may have changed. */
const AFTER_REMOVAL: Partial<Record<UpdateState, UpdateState>> = { preparing: 'skipped', restarting: 'rolled-back' };

export const updateHook: ApplyHook = {
  since,
  // A new task would start on half-converted data. Below version 12, this check also refuses deployments of other versions.
  checkTask: (state, _id, spec) => {
    if (!isClosedToClients(state, spec)) return reservedPortRefusal(state, spec);
    const end = logHasReached(state, OPERATIONS_VERSION)
      ? `operation cancel update:${spec.stack}`
      : `compose -p ${spec.stack} stop`;
    return refused('refused', `stack ${spec.stack} is being updated; wait for that, or end it with task-org ${end}`);
  },
  hasFailed: (state, { stack = '' }, offered) =>
    stackUpdates.get(state, stack)?.failed.some((group) => group.some((one) => offered.includes(one))) ?? false,
  secretUsers: (state) =>
    [...activeUpdates.all(state).keys()].map((stack) => ({
      name: `the update of stack ${stack}`,
      specs: [editedSpecs, earlierSpecs].flatMap((table) => specsIn(table, state, stack)),
    })),
  // The schedule and the failed versions stay until `down -v`.
  run: (change, command) => {
    if (command.type !== 'feature' || command.name !== removeStack.name) return;
    const { name, data } = command.body as { readonly name: string; readonly data: boolean };
    const update = activeUpdates.get(change.state, name);
    if (update !== undefined)
      advance(change, name, update, {
        action: 'end',
        state: AFTER_REMOVAL[update.state] ?? 'paused',
        reason: 'the stack was taken down',
      });
    // The secrets of those specs are removed with the stack.
    replaceSpecs(earlierSpecs, change, name, []);
    if (data) for (const table of [stackUpdates, updateSchedules]) table.delete(change, name);
  },
};
