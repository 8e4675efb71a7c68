import { whyNotRunnable } from './adoptions.ts';
import { inheritPins } from './apply-image-pins.ts';
import { currentPins, describeVersions, replacesImage, withoutPins } from '#model/image-pin.ts';
import { dataSetOf } from '#model/backups.ts';
import type { ApplyResult } from '#model/commands.ts';
import { type TaskId, type WallMs, wallMs } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import type { SlotRecord, SlotState, Submission, TaskRecord } from '#model/records.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { checkDataSetLimit, dataSetsOf } from './apply-data.ts';
import {
  addEvent,
  type DecisionDraft,
  decided,
  deleteDataSet,
  putDataSet,
  putTask,
  putVerdict,
  WHOLE_TASK,
} from './change.ts';
import type { Change, CommandOf } from './types.ts';
import { replicationRefusal } from './replication-refusal.ts';
import { afterRestart } from './restarts.ts';
import { OK, type Refusal, refused } from './results.ts';
import { sameValue } from './stable.ts';
import { DOCKER_RESTARTS_VERSION, inheritReplicas, isService } from '#model/task-stack.ts';
import { definitionVersion, EDITED_MEANWHILE } from './definition-version.ts';
import { featureRefusal } from './descriptors.ts';
import { nextSpecVersion } from '#model/task-update.ts';
import { logHasReached } from '#model/cluster-version.ts';
import { discardVolumesOf } from './replicated-volumes.ts';
import { awaitFirstBackups, openTrash } from './trash.ts';
import { granteeId, ownGrants } from './host-grants.ts';
import { usersOf, whyFoldersStay } from './groups.ts';
import { dropPins } from './host-pins.ts';
import { SHARED_VOLUMES_SINCE, whySharedTaskStays } from '#model/shared-volumes.ts';
import type { EndCause } from '#model/cause.ts';
import { endText } from '#model/released/causes.ts';
import { addTaskEvent } from './stack-events.ts';
import { causeField, newSlotState } from './causes.ts';

// Applies the commands that submit, refuse, update, stop, start and remove tasks. They create and reset slots (a task's
// numbered instances); `apply-slots.ts` assigns them. A verdict remembers each submission's outcome, so retries are
// safe.

export function taskSubmit(change: Change, { submission }: CommandOf<'task.submit'>): ApplyResult {
  const { id, spec, expiresAt } = submission;
  const settled = settledBefore(change, submission);
  if (settled !== undefined) return settled;
  const { state } = change;
  if (state.verdicts.size >= LIMITS.rememberedSubmissions)
    return refused('limit', `${LIMITS.rememberedSubmissions} submissions are remembered already; try again later`);
  const refuse = (refusal: Refusal): Refusal => rememberRefusal(change, id, refusal, expiresAt);
  if (expiresAt <= change.at) return refuse(refused('refused', 'the submission has expired'));
  if (state.taskNames.has(spec.name)) return refuse(refused('name_in_use', `a task called ${spec.name} exists`));
  if (state.tasks.size >= LIMITS.tasks)
    return refuse(refused('limit', `the cluster holds ${LIMITS.tasks} tasks already`));
  const refusal =
    replicationRefusal(spec) ??
    checkDataSetLimit(state, spec) ??
    (change.isChecked ? undefined : featureRefusal(state, id, spec));
  if (refusal !== undefined) return refuse(refusal);
  const slots = firstSlots(change, submission);
  const record: TaskRecord = {
    id,
    spec,
    specVersion: 1,
    desired: 'running',
    acceptedAt: change.at,
    acceptedIndex: change.index,
    submittedBy: submission.from,
    slots,
    decisions: [],
  };
  putTask(change, undefined, decided(change, record, forTask('accepted', `accepted from ${submission.from}`)));
  putVerdict(change, {
    id,
    verdict: 'accepted',
    code: null,
    index: change.index,
    reason: '',
    forgetAt: forgetAt(change, expiresAt),
  });
  addEvent(change, 'task.accepted', spec.name, `task ${spec.name} accepted`);
  return OK;
}

/**
 * A slot with data starts at generation g = this log index. That is above every generation of an earlier task with the
 * same name, whose data a long-absent machine may still have.
 */
function firstSlots(change: Change, { id, spec }: Submission): SlotRecord[] {
  return Array.from({ length: spec.replicas }, (_, slot): SlotRecord => {
    const known = change.state.dataSets.get(dataSetOf(spec.name, slot));
    if (known !== undefined) putDataSet(change, { ...known, taskId: id });
    return known === undefined && spec.backup === undefined
      ? { slot, generation: { epoch: epochOf(change), g: 0 }, state: newSlotState(change.state) }
      : {
          slot,
          generation: { epoch: epochOf(change), g: change.index },
          state: { ...newSlotState(change.state), neverHeld: true },
        };
  });
}

/** The result for an id that was already decided, so that a retry is safe and does not revive a removed task. */
function settledBefore(change: Change, submission: Submission): ApplyResult | undefined {
  const { id, spec } = submission;
  const task = change.state.tasks.get(id);
  if (task !== undefined) {
    if (wasChanged(task) || sameValue(withoutPins(task.spec), withoutPins(spec))) return OK;
    return refused('already_exists', `another task document was submitted under the id ${id}`);
  }
  const verdict = change.state.verdicts.get(id);
  if (verdict === undefined) return undefined;
  return verdict.verdict === 'removed'
    ? refused('refused', 'the task of this id was removed')
    : refused(verdict.code ?? 'refused', verdict.reason);
}

export function taskRefuse(change: Change, command: CommandOf<'task.refuse'>): ApplyResult {
  if (change.state.tasks.has(command.id)) return refused('already_exists', `task ${command.id} was accepted before`);
  if (change.state.verdicts.has(command.id)) return OK;
  if (change.state.verdicts.size >= LIMITS.rememberedSubmissions)
    return refused('limit', `${LIMITS.rememberedSubmissions} submissions are remembered already`);
  rememberRefusal(change, command.id, refused('refused', command.reason), command.expiresAt);
  return OK;
}

function rememberRefusal(change: Change, id: TaskId, refusal: Refusal, expiresAt: WallMs): Refusal {
  const { code, reason } = refusal;
  putVerdict(change, {
    id,
    verdict: 'refused',
    code,
    index: change.index,
    reason,
    forgetAt: forgetAt(change, expiresAt),
  });
  addEvent(change, 'task.refused', id, reason);
  return refusal;
}

/** When a verdict may be forgotten: after twice the time to expiry, when any late duplicate has expired too. */
function forgetAt(change: Change, expiresAt: WallMs): WallMs {
  return wallMs(change.at + 2 * Math.max(0, expiresAt - change.at));
}

/** Whether the task's spec may differ from the one that was submitted. */
export const wasChanged = ({ specVersion, amended }: TaskRecord): boolean => specVersion > 1 || amended === true;

/**
 * Replaces the spec, reruns ended slots, and removes the highest slots when scaling down. A change to only the backup
 * policy, the replication settings or the owning job leaves the replicas running: none affects how they are created.
 */
export function taskUpdate(change: Change, { taskId, spec: proposed, basis }: CommandOf<'task.update'>): ApplyResult {
  const before = change.state.tasks.get(taskId);
  if (before === undefined) return refused('not_found', `no task ${taskId}`);
  const spec = inheritReplicas(before.spec, inheritPins(before.spec, proposed));
  // A repeat of a command that was already applied succeeds.
  if (basis !== undefined && basis !== definitionVersion([before]))
    return sameValue(before.spec, spec) ? OK : refused('stale', EDITED_MEANWHILE);
  const usedBy = change.state.taskNames.get(spec.name);
  if (usedBy !== undefined && usedBy !== taskId) return refused('name_in_use', `a task called ${spec.name} exists`);
  const unfit =
    renameFault(change, before, spec) ??
    replicationRefusal(spec, before.spec) ??
    checkDataSetLimit(change.state, spec) ??
    (change.isChecked ? undefined : featureRefusal(change.state, taskId, spec));
  if (unfit !== undefined) return unfit;
  const summary = describeUpdate(before, spec);
  const runtimePart = (s: TaskSpec): object => ({
    ...s,
    backup: undefined,
    replication: s.replication !== undefined,
    noReplication: undefined,
    noBackup: undefined,
    job: undefined,
    imagePins: undefined,
  });
  if (sameValue(runtimePart(before.spec), runtimePart(spec)) && !replacesImage(before.spec, spec)) {
    putTask(change, before, decided(change, { ...before, spec, amended: true }, forTask('updated', summary)));
    addEvent(change, 'task.updated', spec.name, `task ${spec.name}: ${summary}`);
    return OK;
  }
  addTaskEvent(change, before.spec, spec);
  const kept = before.slots
    .slice(0, spec.replicas)
    .map((s) => (before.desired === 'running' ? requeue(s, 'updated') : s));
  const slots = [...kept, ...newSlots(change, kept.length, spec.replicas, before.desired)];
  const specVersion = nextSpecVersion(before);
  let after = decided(change, { ...before, spec, specVersion, slots }, forTask('updated', summary));
  for (const hook of change.state.catalog.hooks)
    if (logHasReached(change.state, hook.since)) after = hook.onTaskUpdate?.(change, before, after) ?? after;
  putTask(change, before, after.specVersion === before.specVersion ? after : withoutCompletion(after));
  addEvent(change, 'task.updated', spec.name, `task ${spec.name}: ${summary}`);
  return OK;
}

const withoutCompletion = ({ hasCompleted: _, ...task }: TaskRecord): TaskRecord => task;

/** Data is stored under its task's name, so a rename would lose it or pick up another task's data. */
function renameFault(change: Change, before: TaskRecord, spec: TaskSpec): ApplyResult | undefined {
  const { name, backup } = before.spec;
  if (spec.name === name) return undefined;
  if (usersOf(change.state, name).length > 0)
    return refused('refused', `other tasks mount the volume of ${name} by its name, which cannot change`);
  if (backup !== undefined || spec.backup !== undefined)
    return refused('refused', `the data of task ${name} is kept by its name, which cannot change`);
  return dataSetsOf(change.state, spec.name).length === 0
    ? undefined
    : refused('refused', `data of an earlier task ${spec.name} is kept: ${name} cannot take its name`);
}

/**
 * Slots added by scaling up. An unreachable machine may still hold an earlier slot with the same number, so g starts at
 * this log index: each earlier generation took a log entry, and is therefore lower.
 */
function newSlots(change: Change, from: number, to: number, desired: TaskRecord['desired']): SlotRecord[] {
  const state = desired === 'running' ? newSlotState(change.state) : pending('stopped');
  return Array.from({ length: Math.max(0, to - from) }, (_, i) => ({
    slot: from + i,
    generation: { epoch: epochOf(change), g: change.index },
    state,
  }));
}

function describeUpdate(before: TaskRecord, spec: TaskSpec): string {
  const fields = new Set([...Object.keys(before.spec), ...Object.keys(spec)]) as Set<keyof TaskSpec>;
  const changed = [...fields].filter((f) => !sameValue(before.spec[f], spec[f])).sort();
  return changed.length === 0 ? 'the same document again' : `${changed.join(', ')} changed`;
}

/** Stops, starts or restarts a task. Requesting the current state changes nothing. */
export function taskDesire(change: Change, command: CommandOf<'task.desire'>, reason?: string): ApplyResult {
  const { taskId, desired, restart, repin, graceMs, keepFiles, seeds } = command;
  const before = change.state.tasks.get(taskId);
  if (before === undefined) return refused('not_found', `no task ${taskId}`);
  const { stopOrder: _, ...task } = before;
  const specVersion = restart && desired === 'running' ? nextSpecVersion(before) : before.specVersion;
  const order = graceMs !== undefined && { stopOrder: { graceMs, specVersion } };
  if (desired === 'stopped') {
    // A replica that is still stopping can be killed.
    if (before.desired === 'stopped' && graceMs === 0) putTask(change, before, { ...task, ...order });
    if (before.desired === 'stopped') return OK;
    const slots = before.slots.map(
      (s): SlotRecord =>
        s.state.kind === 'finished' || s.state.kind === 'failed' ? s : { ...s, state: pending('stopped') },
    );
    const stopped = { ...task, ...order, desired, slots };
    putTask(change, before, decided(change, stopped, forTask('stopped', reason ?? 'ordered')));
    addEvent(change, 'task.stopped', before.spec.name, `task ${before.spec.name} stopped`);
    return OK;
  }
  if (before.desired === 'running' && !restart) return OK;
  const obstacle = before.spec.volumesOnly ? undefined : whyNotRunnable(change.state, before.spec.stack);
  if (obstacle !== undefined) return refused('refused', obstacle);
  const why = restart ? 'restarted' : 'started';
  const slots = before.slots.map(
    (s): SlotRecord =>
      s.state.kind === 'pending' && before.desired === 'stopped' ? { ...s, state: pending(why) } : requeue(s, why),
  );
  const seeded = restart && seeds !== undefined ? withSeeds(before.spec, seeds) : before.spec;
  const spec = restart && repin?.image === seeded.image ? { ...seeded, imagePins: repin.pins } : seeded;
  const image = replacesImage(before.spec, spec) ? `, with the image ${describeVersions(currentPins(spec))}` : '';
  addTaskEvent(change, before.spec, spec);
  const kept = restart && keepFiles && afterRestart(before);
  const started = { ...task, ...order, ...kept, ...completionOf(change, before), spec, desired, slots, specVersion };
  const after = replacesImage(before.spec, spec) ? withoutCompletion(started) : started;
  const ordered = restart ? `restart ordered${image}` : 'start ordered';
  putTask(change, before, decided(change, after, forTask('restarted', reason ?? ordered)));
  addEvent(change, `task.${why}`, before.spec.name, `task ${before.spec.name} ${why}`);
  return OK;
}

/** Remembers that a service had completed, which its slots no longer show once it runs again. */
function completionOf({ state }: Change, { spec, slots, decisions }: TaskRecord): Pick<TaskRecord, 'hasCompleted'> {
  if (!isService(spec) || !logHasReached(state, DOCKER_RESTARTS_VERSION)) return {};
  const isFinished = slots.length > 0 && slots.every((slot) => slot.state.kind === 'finished');
  // A stopped task keeps its ended slots through an update.
  const isSameDefinition =
    decisions.findLast(({ what }) => what === 'finished' || what === 'updated')?.what !== 'updated';
  return isFinished && isSameDefinition ? { hasCompleted: true } : {};
}

function withSeeds(spec: TaskSpec, seeds: NonNullable<CommandOf<'task.desire'>['seeds']>): TaskSpec {
  const volumes = spec.volumes.map((mount) => {
    const seed = seeds.find(({ volume }) => volume === mount.name)?.seed;
    return seed === undefined || mount.seed === undefined ? mount : { ...mount, seed };
  });
  return { ...spec, volumes };
}

/** Removes a task. The verdict on its id remains, and so does its data unless `data` is set. */
export function taskRemove(change: Change, command: CommandOf<'task.remove'>, cause?: EndCause): ApplyResult {
  const { taskId, data, trash } = command;
  const before = change.state.tasks.get(taskId);
  const verdict = change.state.verdicts.get(taskId);
  if (before === undefined) return verdict?.verdict === 'removed' ? OK : refused('not_found', `no task ${taskId}`);
  const stays = whySharedTaskStays(before, data === true);
  if (stays !== undefined && logHasReached(change.state, SHARED_VOLUMES_SINCE)) return refused('refused', stays);
  const isInUse = change.isChecked ? undefined : whyFoldersStay(change.state, [before]);
  if (isInUse !== undefined) return refused('refused', isInUse);
  addTaskEvent(change, before.spec, undefined);
  const { name } = before.spec;
  const hasData = (): boolean => before.spec.backup !== undefined || dataSetsOf(change.state, name).length > 0;
  if (data && trash && hasData())
    openTrash(change, { kind: 'task', name, ...(trash.isUnsaved && { unsaved: [name] }) }, [before]);
  if (data) awaitFirstBackups(change, before);
  putTask(change, before, undefined);
  if (data) dropPins(change, name);
  if (data && before.spec.stack === undefined) ownGrants.delete(change, granteeId({ kind: 'task', name }));
  if (data) discardVolumesOf(change, name);
  if (data) for (const set of dataSetsOf(change.state, name)) deleteDataSet(change, set);
  const reason = cause === undefined ? '' : endText(cause);
  putVerdict(change, {
    id: taskId,
    verdict: 'removed',
    code: null,
    index: change.index,
    reason,
    ...causeField(change.state, cause),
    forgetAt: verdict?.forgetAt ?? change.at,
  });
  const how = `${data ? `, with its data${change.trash ? ', to the trash' : ''}` : ''}${reason && `: ${reason}`}`;
  addEvent(change, 'task.removed', name, `task ${name} removed${how}`);
  return OK;
}

const pending = (reason: string): SlotState => ({ kind: 'pending', reason });
/** Makes an ended slot pending, and returns any other unchanged. */
const requeue = (slot: SlotRecord, reason: string): SlotRecord =>
  slot.state.kind === 'finished' || slot.state.kind === 'failed' ? { ...slot, state: pending(reason) } : slot;
const forTask = (what: DecisionDraft['what'], reason: string): DecisionDraft => ({
  slot: WHOLE_TASK,
  what,
  generation: null,
  node: null,
  reason,
  evidence: [],
});
const epochOf = (change: Change): number => change.state.cluster?.epoch ?? 0;
