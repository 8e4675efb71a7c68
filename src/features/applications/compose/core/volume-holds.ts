import { Type } from 'typebox';
import { taskDesire, taskRemove } from '#core/state/apply-tasks.ts';
import { addEvent, putTask } from '#core/state/change.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { membersOf } from '#core/state/groups.ts';
import { OK, type Refusal, refused } from '#core/state/results.ts';
import type { Change, ClusterState } from '#core/state/types.ts';
import { type VolumeHold, volumeHolds } from '#core/state/volume-holds.ts';
import { Closed, TaskIdSchema } from '#model/record-schemas.ts';
import { isActive, type SlotRecord, type TaskRecord } from '#model/records.ts';
import { OWNER_COMMAND } from '#model/task-mounts.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { nextSpecVersion } from '#model/task-update.ts';

import { STACK_LIMITS, stacks } from '../model.ts';

// Makes the volumes of a service that does not run available to one-off tasks. README.md has the rules.

/** One-off tasks in the holder's group that run or are about to. */
export const usersOf = (state: ClusterState, holder: TaskRecord): TaskRecord[] =>
  membersOf(state, holder.spec.name).filter((task) => task.spec.oneOff && isActive(task));

/** Keeps what decides placement, data and backups, and the references that keep secrets and images in use. */
export function volumesOnlySpec(spec: TaskSpec): TaskSpec {
  const { service: _, healthCheck: _check, dependsOn: _order, address: _address, allGpus: _gpus, ...kept } = spec;
  const { cpuset: _cores, reservations: _reserved, macAddress: _mac, containerName: _name, ...rest } = kept;
  return {
    ...rest,
    volumesOnly: true,
    replicas: 1,
    cpus: 0,
    memoryBytes: 0,
    gpus: 0,
    ports: [],
    labels: {},
    ...(spec.runtime === 'docker' && { imageHealthCheck: 'off', networks: [{ name: 'none', aliases: [] }] }),
    ...(spec.runtime === 'process' && { command: OWNER_COMMAND, args: [], workdir: '' }),
    ...(spec.backup && { backup: { ...spec.backup, before: [], after: [] } }),
  };
}

/** Not an update: it makes no revision, and `releaseHold` undoes it. */
export function beginHold(change: Change, task: TaskRecord, spec: TaskSpec): void {
  const [slot] = task.slots;
  const { state } = slot ?? {};
  const ended = state?.kind === 'finished' || state?.kind === 'failed' ? state : undefined;
  const before = { specVersion: task.specVersion, desired: task.desired, ...(ended && { ended }) };
  volumeHolds.put(change, task.id, { spec: task.spec, before });
  const generation = slot?.generation ?? { epoch: change.state.cluster?.epoch ?? 0, g: change.index };
  const pending = { kind: 'pending', reason: 'a one-off task needs its volumes' } as const;
  const keepsMachine = slot !== undefined && task.desired === 'running' && ended === undefined;
  putTask(change, task, {
    ...task,
    spec: volumesOnlySpec(spec),
    specVersion: nextSpecVersion(task),
    desired: 'running',
    slots: [keepsMachine ? slot : { ...slot, slot: 0, generation, state: pending }],
  });
  addEvent(change, 'task.updated', spec.name, `task ${spec.name} holds its volumes for a one-off task`);
}

/** The first one stops the holder, which takes its last backup. The second one ends the hold. */
export const releaseHold = defineCommand({
  name: 'stack.release-hold',
  leaderOnly: true,
  schema: Closed({ taskId: TaskIdSchema, step: Type.Enum(['stop', 'end']) }),
  apply: (change, { taskId, step }) => {
    const { state, by, at } = change;
    const task = state.tasks.get(taskId);
    const hold = volumeHolds.get(state, taskId);
    if (task === undefined || hold === undefined) return OK;
    if (usersOf(state, task).length > 0) return refused('stale', `${task.spec.name} is in use again`);
    if (step === 'stop')
      return taskDesire(change, { type: 'task.desire', by, at, taskId, desired: 'stopped', restart: false });
    if (task.desired !== 'stopped') return refused('stale', `${task.spec.name} has not stopped`);
    volumeHolds.delete(change, taskId);
    if (hold.before === undefined) removeHolder(change, task);
    else restore(change, task, hold.spec, hold.before);
    return OK;
  },
});

function removeHolder(change: Change, { id, spec }: TaskRecord): void {
  taskRemove(change, { type: 'task.remove', by: change.by, at: change.at, taskId: id });
  const stack = stacks.get(change.state, spec.stack ?? '');
  if (stack === undefined || spec.backup === undefined) return;
  const dataOwners = [...new Set([...stack.dataOwners, spec.name])].slice(-STACK_LIMITS.dataOwners);
  stacks.put(change, stack.name, { ...stack, dataOwners });
}

function restore(change: Change, task: TaskRecord, spec: TaskSpec, before: NonNullable<VolumeHold['before']>): void {
  const { specVersion, desired, ended } = before;
  const state = ended ?? ({ kind: 'pending', reason: desired === 'running' ? 'started' : 'stopped' } as const);
  const slots = task.slots.slice(0, spec.replicas).map((slot): SlotRecord => ({ ...slot, state }));
  putTask(change, task, { ...task, spec, specVersion, highestSpecVersion: nextSpecVersion(task) - 1, desired, slots });
  addEvent(change, 'task.updated', spec.name, `task ${spec.name} no longer holds its volumes for a one-off task`);
}

/** Why a task cannot be changed or started now. */
export function holdRefusal(state: ClusterState, holder: TaskRecord | undefined): Refusal | undefined {
  // Not by its spec: a deployment's plan asks with the new one in place.
  if (holder === undefined || volumeHolds.get(state, holder.id) === undefined) return undefined;
  const [user] = usersOf(state, holder);
  return refused(
    'refused',
    user === undefined
      ? 'what a one-off task wrote to its volumes is still being backed up; try again in a moment'
      : `the one-off task ${user.spec.name} uses its volumes; wait for it, or run task-org stop ${user.spec.name}`,
  );
}
