import { putTask } from '#core/state/change.ts';
import type { ApplyHook, Change } from '#core/state/types.ts';
import { newestBackup } from '#model/backups.ts';
import { replacesImage } from '#model/image-pin.ts';
import type { HeldVersion, TaskRecord, UpdateStatus } from '#model/records.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { nextSpecVersion, taskAt } from '#model/task-update.ts';
import { heldSlots, histories, type Rollout, keepsReplicas, rollouts } from '../model.ts';
import { addRevision, dataSetAt, deleteHistory, disownBackup, keepBackup, revisionOf } from './history.ts';
import { foldersOf } from '#model/task-mounts.ts';
import { mayHaveChangedData } from './recovery.ts';

// How a rollout begins, advances and ends in the records. Each function returns the task's new record for its caller to store.

/** Leases, fencing, data names and replication follow the task's current spec, so versions that differ in them never run side by side. */
const canCoexist = (a: TaskSpec, b: TaskSpec): boolean =>
  a.name === b.name &&
  a.runtime === b.runtime &&
  a.onPartition === b.onPartition &&
  a.group === b.group &&
  foldersOf(a).sort().join() === foldersOf(b).sort().join() &&
  (a.replication === undefined) === (b.replication === undefined);

const onlySlots = (versions: readonly HeldVersion[], keep: (slot: number) => boolean): HeldVersion[] =>
  versions.map((one) => ({ ...one, slots: one.slots.filter(keep) })).filter(({ slots }) => slots.length > 0);

export const withStatus = (task: TaskRecord, status: UpdateStatus['status'], message: string): TaskRecord => ({
  ...task,
  update: { revision: revisionOf(task), status, message },
});

function begin(change: Change, before: TaskRecord, after: TaskRecord): TaskRecord {
  const { id, spec } = after;
  // The holder of an adoption is no version of the service, so nothing may return to it.
  if (before.spec.volumesOnly) return after;
  if (keepsReplicas(change.state, before.spec, spec)) {
    const slots = before.spec.replicas === spec.replicas ? before.slots : after.slots;
    return { ...after, slots, specVersion: before.specVersion, amended: true };
  }
  const alreadyHeld = heldSlots(before);
  const all = before.slots.map(({ slot }) => slot);
  const isLive = (slot: number): boolean => ['assigned', 'closed'].includes(after.slots[slot]?.state.kind ?? '');
  const versions = [
    ...(before.rollout?.held ?? []),
    { specVersion: before.specVersion, spec: before.spec, slots: all.filter((slot) => !alreadyHeld.includes(slot)) },
  ];
  // Going back to a version that some slots still run leaves those replicas alone.
  const resumed = versions.find((one) => keepsReplicas(change.state, one.spec, spec));
  const { specVersion } = resumed ?? after;
  const held = versions.filter((one) => one !== resumed && one.slots.length > 0);
  const update = { revision: revisionOf(before) + 1, status: 'updating', message: '' } as const;
  const unfinished = rollouts.get(change.state, id);
  const fallback = unfinished?.fallback ?? revisionOf(before);
  const isSuccessor = unfinished && mayHaveChangedData(change.state, before, unfinished);
  const summary = after.decisions.at(-1)?.reason ?? '';
  addRevision(change, before, { ...update, at: change.at, specVersion, change: summary, backups: [] }, fallback);
  const needsImage =
    spec.runtime === 'docker' &&
    !resumed &&
    held.some((one) => one.spec.image !== spec.image || replacesImage(one.spec, spec));
  const isRolling = canCoexist(before.spec, spec);
  const batch = isRolling ? [] : all.filter(isLive);
  rollouts.put(change, id, {
    fallback,
    specVersion,
    batch,
    passed: [],
    unsaved: [],
    ...(isSuccessor && { isSuccessor }),
    ...(needsImage && isRolling && { fetched: [] }),
  });
  const task: TaskRecord = {
    ...after,
    specVersion,
    update,
    rollout: { held, draining: [] },
    ...(resumed && { amended: true, highestSpecVersion: nextSpecVersion(before) - 1 }),
  };
  if (!all.some(isLive)) return finish(change, task, 'completed', '');
  return release(change, task, isRolling ? all.filter((slot) => !isLive(slot)) : all);
}

/** Lets slots run the current spec, and keeps the newest backup of what they ran before. */
export function release(change: Change, task: TaskRecord, slots: readonly number[]): TaskRecord {
  const rollout = rollouts.get(change.state, task.id);
  if (rollout === undefined || task.rollout === undefined) return task;
  const unsaved = [...rollout.unsaved];
  for (const slot of slots) {
    const old = taskAt(task, slot);
    const set = dataSetAt(old.spec, slot);
    const ran = histories.get(change.state, task.id)?.findLast((one) => one.specVersion === old.specVersion);
    if (old === task || set === undefined || ran === undefined) continue;
    // Replicas that share their data keep its state from before the first of them.
    if (old.spec.group !== undefined && ran.backups.length > 0) continue;
    const newest = newestBackup(change.state.dataSets.get(set));
    if (newest !== undefined) keepBackup(change, task.id, ran.revision, set, newest.root);
    unsaved.push({ slot, revision: ran.revision });
  }
  rollouts.put(change, task.id, { ...rollout, unsaved });
  return { ...task, rollout: { ...task.rollout, held: onlySlots(task.rollout.held, (slot) => !slots.includes(slot)) } };
}

export function finish(change: Change, task: TaskRecord, status: UpdateStatus['status'], message: string): TaskRecord {
  const { rollout: _, ...rest } = release(change, task, heldSlots(task));
  rollouts.delete(change, task.id);
  return withStatus(rest, status, message);
}

export function withoutFetch({ fetched: _, ...rollout }: Rollout): Rollout {
  return rollout;
}

/** A stop or a restart ends every old replica anyway. After a restart, the new ones are still watched. */
function followTask(change: Change, task: TaskRecord, rollout: Rollout): TaskRecord {
  const { status, message = '' } = task.update ?? {};
  if (task.desired === 'stopped')
    return status === 'rolling-back'
      ? finish(change, task, 'rolled-back', message)
      : finish(change, task, status === 'paused' ? 'failed' : 'completed', message || 'stopped during the update');
  if (task.specVersion === rollout.specVersion) return task;
  const batch = task.slots.map(({ slot }) => slot);
  rollouts.put(change, task.id, { ...withoutFetch(rollout), specVersion: task.specVersion, batch, passed: [] });
  return release(change, status === 'paused' ? withStatus(task, 'updating', '') : task, batch);
}

export const rolloutHook: ApplyHook = {
  since: 8,
  onTaskUpdate: begin,
  run: (change, command) => {
    if (command.type === 'backup.pin') disownBackup(change, command.set, command.root);
    for (const id of change.tasks) {
      const task = change.state.tasks.get(id);
      const rollout = rollouts.get(change.state, id);
      if (task === undefined) {
        rollouts.delete(change, id);
        deleteHistory(change, id);
      } else if (rollout !== undefined) putTask(change, task, followTask(change, task, rollout));
    }
  },
};
