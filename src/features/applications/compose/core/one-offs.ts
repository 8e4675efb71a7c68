import { Type } from 'typebox';
import type { ControllerContext, LeaderController } from '#core/peer/controllers.ts';
import { checkDataSetLimit } from '#core/state/apply-data.ts';
import { taskDesire, taskSubmit } from '#core/state/apply-tasks.ts';
import { defineCommand, defineRecord, featureRefusal } from '#core/state/descriptors.ts';
import { replicationRefusal } from '#core/state/replication-refusal.ts';
import { OK, type Refusal, refused } from '#core/state/results.ts';
import { taskNamed } from '#core/state/task-named.ts';
import type { ApplyHook, Change, ClusterState } from '#core/state/types.ts';
import { ownSpec, volumeHolds } from '#core/state/volume-holds.ts';
import type { Command } from '#model/commands.ts';
import { sameGeneration } from '#model/generation.ts';
import { type TaskId, taskId, wallMs } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { Closed, GenerationSchema, Str, TaskIdSchema } from '#model/record-schemas.ts';
import { hasEnded, type TaskRecord } from '#model/records.ts';
import { ONE_OFFS_SINCE } from '#model/task-one-off.ts';
import { TaskSpec } from '#model/task-spec.ts';
import { noteOtherVersion } from '#features/applications/rolling-updates/core.ts';
import { STACK_LIMITS, stacks, stackTasks } from '../model.ts';
import { beginHold, holdRefusal, releaseHold, usersOf, volumesOnlySpec } from './volume-holds.ts';

// The tasks of `compose run`. README.md says why each runs at most once.

/** For how long a repeated request is recognised, even if its task has been removed. */
const REMEMBERED_MS = 5 * 60_000;

/** By task id: the one start that may run the task's container. */
export const oneOffStarts = defineRecord({
  prefix: 'one-off-start',
  schema: Closed({ generation: GenerationSchema, nonce: Str(64) }),
});

export const claimStart = defineCommand({
  name: 'stack.claim-start',
  schema: Closed({ taskId: TaskIdSchema, generation: GenerationSchema, nonce: Str(64) }),
  apply: (change, { taskId: id, ...claim }) => {
    const earlier = oneOffStarts.get(change.state, id);
    if (earlier !== undefined) return earlier.nonce === claim.nonce ? OK : refused('refused', 'it was started before');
    const slot = change.state.tasks.get(id)?.slots[0];
    if (slot?.state.kind !== 'assigned' || !sameGeneration(slot.generation, claim.generation))
      return refused('stale', 'it is no longer assigned to this machine');
    oneOffStarts.put(change, id, claim);
    return OK;
  },
});

export interface OneOff {
  readonly id: TaskId;
  readonly spec: TaskSpec;
  /** The service that `spec.group` names, if it does not run and has to hold its volumes. */
  readonly holder?: TaskSpec;
}

const holderId = (id: TaskId): TaskId => taskId(`${id.slice(0, 56)}.volumes`);

/** Every reason why `createOneOff` could not submit its tasks. */
export function oneOffRefusal(state: ClusterState, { id, spec, holder }: OneOff): Refusal | undefined {
  const { name, stack = '', group } = spec;
  if (spec.oneOff === undefined || spec.backup !== undefined || (holder !== undefined && holder.name !== group))
    return refused('refused', `${name} is not a one-off task`);
  if (state.taskNames.has(name) || name === group) return refused('name_in_use', `a task called ${name} exists`);
  if (stackTasks(state, stack).length + 2 > STACK_LIMITS.services)
    return refused('limit', `a stack has at most ${STACK_LIMITS.services} tasks; remove ended one-off tasks`);
  if (
    state.tasks.size + 2 > LIMITS.tasks ||
    state.verdicts.size + 2 > LIMITS.rememberedSubmissions ||
    (stacks.get(state, stack) === undefined && stacks.all(state).size >= STACK_LIMITS.stacks)
  )
    return refused('limit', 'the cluster has reached its limit of tasks, submissions or stacks');
  const owner = group === undefined ? undefined : taskNamed(state, group);
  if (owner !== undefined && owner.spec.stack !== stack)
    return refused('name_in_use', `a task called ${group} exists outside stack ${stack}`);
  if (group !== undefined && owner === undefined && holder === undefined)
    return refused('stale', `${group} was removed meanwhile`);
  if (holder !== undefined && owner?.rollout !== undefined) return refused('stale', `${group} is being updated`);
  const standIn = holder && volumesOnlySpec(holder);
  return (
    (standIn && (replicationRefusal(standIn, owner?.spec) ?? checkDataSetLimit(state, standIn))) ??
    featureRefusal(state, id, spec)
  );
}

export const createOneOff = defineCommand({
  name: 'stack.run',
  schema: Closed({ id: TaskIdSchema, spec: TaskSpec, holder: Type.Optional(TaskSpec) }),
  apply: (change, body) => {
    const { state, by, at } = change;
    const { id, spec, holder } = body;
    if (state.tasks.has(id) || state.verdicts.has(id)) return OK;
    const refusal = oneOffRefusal(state, body);
    if (refusal !== undefined) return refusal;
    for (const task of stackTasks(state, spec.stack ?? ''))
      if (!task.spec.oneOff) noteOtherVersion(change, task, ownSpec(state, task), spec);
    const owner = taskNamed(state, spec.group ?? '');
    if (owner?.spec.volumesOnly)
      taskDesire(change, { type: 'task.desire', by, at, taskId: owner.id, desired: 'running', restart: false });
    else if (holder !== undefined && owner !== undefined) beginHold(change, owner, holder);
    else if (holder !== undefined) createHolder(change, holderId(id), holder);
    submit(change, id, spec);
    return OK;
  },
});

function submit(change: Change, id: TaskId, spec: TaskSpec): void {
  const { by, at } = change;
  const submission = { id, spec, nonce: id, expiresAt: wallMs(at + REMEMBERED_MS), from: by };
  taskSubmit({ ...change, isChecked: true }, { type: 'task.submit', by, at, submission });
}

function createHolder(change: Change, id: TaskId, spec: TaskSpec): void {
  const { stack: name = '' } = spec;
  submit(change, id, volumesOnlySpec(spec));
  volumeHolds.put(change, id, { spec });
  // `down -v` finds the data through the stack's record.
  if (stacks.get(change.state, name) === undefined)
    stacks.put(change, name, { name, revision: 1, deployment: id, updatedAt: change.at, source: '', dataOwners: [] });
}

export const oneOffHook: ApplyHook = {
  since: ONE_OFFS_SINCE,
  run: (change) => {
    for (const id of change.tasks)
      if (!change.state.tasks.has(id)) for (const table of [oneOffStarts, volumeHolds]) table.delete(change, id);
  },
  checkTask: (state, id) => holdRefusal(state, state.tasks.get(id)),
};

/** It was started, and has since lost its machine or its group's owner. */
function wasInterrupted(state: ClusterState, task: TaskRecord): boolean {
  const [slot] = task.slots;
  const start = oneOffStarts.get(state, task.id);
  if (slot === undefined || start === undefined || task.desired === 'stopped' || hasEnded(task)) return false;
  return slot.state.kind !== 'assigned' || !sameGeneration(slot.generation, start.generation);
}

/** A replica is listed until its last backup is recorded. */
const hasReplica = (ctx: ControllerContext, { id }: TaskRecord): boolean =>
  [...ctx.facts].some(
    ([node, { copies: replicas }]) =>
      ctx.isAlive(node) && replicas.some((c) => c.taskId === id && c.state !== 'finished' && c.state !== 'failed'),
  );

function decide(ctx: ControllerContext): Command[] {
  const { state } = ctx;
  const meta = { by: ctx.self, at: ctx.wall };
  const tasksIn = (ids: Iterable<string>): TaskRecord[] =>
    [...ids].sort().flatMap((id) => state.tasks.get(taskId(id)) ?? []);
  const stops = tasksIn(oneOffStarts.all(state).keys())
    .filter((task) => wasInterrupted(state, task))
    .map(({ id }): Command => ({ type: 'task.desire', ...meta, taskId: id, desired: 'stopped', restart: false }));
  const releases = tasksIn(volumeHolds.all(state).keys()).flatMap((holder): Command[] => {
    const users = usersOf(state, holder);
    // Users of a holder that was stopped by hand would wait for it for ever.
    if (holder.desired === 'stopped' && users.length > 0)
      return users.map(({ id }) => ({ type: 'task.desire', ...meta, taskId: id, desired: 'stopped', restart: false }));
    if (users.length > 0 || (holder.desired === 'stopped' && hasReplica(ctx, holder))) return [];
    return [releaseHold.create(meta, { taskId: holder.id, step: holder.desired === 'running' ? 'stop' : 'end' })];
  });
  return [...stops, ...releases];
}

export const oneOffController: LeaderController = {
  name: 'one-offs',
  isActive: (state) => oneOffStarts.all(state).size > 0 || volumeHolds.all(state).size > 0,
  create: () => (ctx) => ({ commands: decide(ctx) }),
};
