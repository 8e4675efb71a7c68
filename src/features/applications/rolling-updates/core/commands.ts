import { type Static, Type } from 'typebox';
import { backupChoose, ownerOf } from '#core/state/apply-data.ts';
import { taskUpdate } from '#core/state/apply-tasks.ts';
import { addEvent, decided, putTask, WHOLE_TASK } from '#core/state/change.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { OK, type Refusal, refused } from '#core/state/results.ts';
import type { Change, Claim, ClusterState } from '#core/state/types.ts';
import { lastingBranches } from '#core/state/undo-points.ts';
import { backupOf, dataSetOf } from '#model/backups.ts';
import { logHasReached } from '#model/cluster-version.ts';
import type { ApplyResult } from '#model/commands.ts';
import { type ImagePin, replacesImage } from '#model/image-pin.ts';
import { LIMITS } from '#model/limits.ts';
import { ChunkIdSchema, Closed, Null, SlotNumber, Str, TaskIdSchema, Whole } from '#model/record-schemas.ts';
import type { SlotRecord, TaskRecord } from '#model/records.ts';
import { replicationIssues } from '#model/task-replication.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import {
  heldSlots,
  histories,
  MAX_MESSAGE,
  NO_DATA_ROLLBACK_VERSION,
  type Revision,
  type Rollout,
  rollouts,
  Slots,
} from '../model.ts';
import { putsDataAtRisk, releasedSlots } from './data-risk.ts';
import { type KeptData, restoreData } from './earlier-recovery.ts';
import { dataSetAt, historyOf, keepBackup, revisionOf, specOf } from './history.ts';
import { planRecovery } from './recovery.ts';
import { finish, release, withoutFetch, withStatus } from './transitions.ts';
import type { TaskId } from '#model/ids.ts';

/** Commands name the revision that they were decided on, so a late one cannot affect a newer update. */
const Target = Type.Object({ taskId: TaskIdSchema, revision: Whole(1) });
const STALE = refused('stale', 'the task was changed meanwhile');

const rolloutOf = (_: ClusterState, { taskId }: { taskId: TaskId }): Claim => ({ kind: 'rollout', tasks: [taskId] });

const duringRollout = <T extends Static<typeof Target>>(
  body: T,
  change: Change,
  run: (task: TaskRecord, rollout: Rollout) => void,
): ApplyResult => {
  const task = change.state.tasks.get(body.taskId);
  const rollout = rollouts.get(change.state, body.taskId);
  if (task === undefined || rollout === undefined || revisionOf(task) !== body.revision) return STALE;
  run(task, rollout);
  return OK;
};

const update = (change: Change, { id }: TaskRecord, spec: TaskSpec): ApplyResult =>
  taskUpdate(change, { type: 'task.update', by: change.by, at: change.at, taskId: id, spec });

const current = (change: Change, task: TaskRecord): TaskRecord => change.state.tasks.get(task.id) ?? task;

/** Stores the task with this command's one decision and event. */
function record(change: Change, task: TaskRecord, type: string, reason: string): void {
  const decisions = task.decisions.filter(({ index }) => index !== change.index);
  const draft = { slot: WHOLE_TASK, what: 'updated', generation: null, node: null, reason, evidence: [] } as const;
  putTask(change, current(change, task), decided(change, { ...task, decisions }, draft));
  addEvent(change, type, task.spec.name, `task ${task.spec.name}: ${reason}`);
}

const Step = Type.Union([
  Closed({ action: Type.Literal('drain'), slots: Slots }),
  Closed({ action: Type.Literal('replace'), slots: Slots }),
  Closed({ action: Type.Literal('complete') }),
  Closed({ action: Type.Literal('fail'), reason: Str(MAX_MESSAGE), unstarted: Type.Optional(Slots) }),
  // What a later master could no longer see. Only earlier releases list slots in `started` and `unstarted`.
  Closed({ action: Type.Literal('observe'), started: Slots, hasServed: Type.Boolean() }),
]);
export type Step = Static<typeof Step>;

export const advanceRollout = defineCommand({
  name: 'rollout.advance',
  leaderOnly: true,
  schema: Closed({ ...Target.properties, step: Step }),
  apply: (change, body) =>
    duringRollout(body, change, (task, rollout) => {
      const { step, revision } = body;
      if (step.action === 'drain') putTask(change, task, withDraining(task, step.slots));
      else if (step.action === 'replace') replace(change, task, rollout, step.slots);
      else if (step.action === 'fail') fail(change, task, rollout, step);
      else if (step.action === 'observe') {
        const started = [...new Set([...(rollout.started ?? []), ...step.started])];
        rollouts.put(change, task.id, { ...rollout, started, ...(step.hasServed && { hasServed: true }) });
      } else {
        const status = task.update?.status === 'rolling-back' ? 'rolled-back' : 'completed';
        const hasRecovered = task.update?.status === 'paused' && logHasReached(change.state, NO_DATA_ROLLBACK_VERSION);
        const done = finish(change, task, status, hasRecovered ? '' : (task.update?.message ?? ''));
        record(change, done, `rollout.${status}`, `revision ${revision} is rolled out`);
      }
    }),
});

const withDraining = (task: TaskRecord, draining: number[]): TaskRecord => ({
  ...task,
  rollout: { held: task.rollout?.held ?? [], draining },
});

function replace(change: Change, task: TaskRecord, rollout: Rollout, batch: number[]): void {
  const passed = [...new Set([...rollout.passed, ...rollout.batch])];
  rollouts.put(change, task.id, { ...withoutFetch(rollout), batch, passed });
  const slots = task.slots.map(
    (one): SlotRecord =>
      batch.includes(one.slot) && 'exitCode' in one.state
        ? { ...one, state: { kind: 'pending', reason: 'updated' } }
        : one,
  );
  const reason = `revision ${revisionOf(task)} replaces ${batch.length === 1 ? `replica ${batch[0]}` : `${batch.length} replicas`}`;
  record(change, release(change, { ...task, slots }, batch), 'rollout.batch', reason);
}

function fail(change: Change, task: TaskRecord, rollout: Rollout, step: Extract<Step, { action: 'fail' }>): void {
  const message = `revision ${revisionOf(task)} failed: ${step.reason}`;
  const recovery =
    task.update?.status === 'updating' ? planRecovery(change.state, task, rollout, step.unstarted) : undefined;
  if (recovery?.action === 'pause') {
    const advice = `${message}. ${recovery.advice}`;
    record(change, withStatus(withDraining(task, []), 'paused', advice), 'rollout.paused', `paused: ${advice}`);
    return;
  }
  if (recovery !== undefined && task.spec.update?.failureAction !== 'pause') {
    // Both lists are empty since version 15.
    const slots = putsDataAtRisk(change.state, task, rollout) ? releasedSlots(task) : [];
    putTask(change, task, withStatus(task, 'failed', step.reason));
    if (revert(change, task, rollout.fallback).ok && revisionOf(current(change, task)) !== revisionOf(task)) {
      beginRollback(change, task, { to: rollout.fallback, slots, restore: recovery.restore }, message);
      return;
    }
  }
  const failed = current(change, task);
  if (heldSlots(failed).length === 0)
    record(change, finish(change, failed, 'failed', message), 'rollout.failed', message);
  else record(change, withStatus(withDraining(failed, []), 'paused', message), 'rollout.paused', `${message}; paused`);
}

interface Rollback {
  readonly to: number;
  /** Slots that leave the failed version at once. */
  readonly slots: readonly number[];
  readonly restore: readonly KeptData[];
}

/** Follows the change of the spec in the same entry, so neither version ever starts on the other's data. */
function beginRollback(change: Change, failed: TaskRecord, { to, slots, restore }: Rollback, why: string): void {
  const reverted = current(change, failed);
  putTask(change, reverted, release(change, reverted, slots));
  restoreData(change, failed.id, restore, revisionOf(failed));
  const begun = rollouts.get(change.state, failed.id);
  if (begun !== undefined) {
    const { isSuccessor: _, ...rollout } = begun;
    // Their next backup would be the old version's data, not the failed revision's.
    const unsaved = rollout.unsaved.filter(({ slot }) => !slots.includes(slot));
    const batch = [...new Set([...rollout.batch, ...slots])];
    rollouts.put(change, failed.id, { ...(slots.length > 0 ? withoutFetch(rollout) : rollout), unsaved, batch });
  }
  const data =
    restore.length === 0
      ? ''
      : `. The data returns to its state before the update. All that revision ${revisionOf(failed)} wrote, including any writes ` +
        'that it acknowledged, is kept as a branch: task-org volume branches';
  const task = withStatus(current(change, failed), begun === undefined ? 'rolled-back' : 'rolling-back', why + data);
  record(change, task, 'rollout.failed', `${why}; rolling back to revision ${to}${data}`);
}

/**
 * The spec after a rollback to `earlier`. The name, the replica count and the owner's choices against protection stay. So do the backup
 * policy and replication, if `earlier` can have them.
 */
export function revertedSpec(now: TaskSpec, earlier: TaskSpec): TaskSpec {
  const { replication: _replication, noReplication: _noReplication, noBackup: _noBackup, ...old } = earlier;
  const { name, replicas, backup, replication, noReplication, noBackup } = now;
  const spec = { ...old, name, replicas, ...(noReplication && { noReplication }), ...(noBackup && { noBackup }) };
  if (backup === undefined) return spec;
  if (replication !== undefined) {
    const policy = old.runtime === now.runtime ? backup : (old.backup ?? { ...backup, before: [], after: [] });
    const replicated: TaskSpec = { ...spec, backup: policy, replication, onPartition: 'stop' };
    if (replicationIssues(replicated).length === 0) return replicated;
  }
  return old.onPartition === now.onPartition && old.runtime === now.runtime && !(replication && old.group)
    ? { ...spec, backup }
    : spec;
}

/** Keeps a later rollback from choosing the present revision. Call it just before the task returns to an earlier spec. */
export const markRevisionFailed = (change: Change, task: TaskRecord, why: string): void =>
  putTask(change, task, withStatus(task, 'failed', why));

/** Marks the present revision as failed, and returns to earlier versions of its image. */
export function revertImage(change: Change, task: TaskRecord, imagePins: ImagePin[], why: string): void {
  const spec = { ...task.spec, imagePins };
  if (replacesImage(task.spec, spec)) markRevisionFailed(change, task, why);
  update(change, task, spec);
}

function revert(change: Change, task: TaskRecord, to: number): ApplyResult {
  const old = specOf(change.state, task, to);
  if (old === undefined) return refused('not_found', `revision ${to} is not in the history`);
  const result = update(change, task, revertedSpec(task.spec, old));
  const label = (one: Revision): Revision =>
    one.revision > revisionOf(task) ? { ...one, change: `rollback to ${to}` } : one;
  if (result.ok) histories.put(change, task.id, historyOf(change.state, current(change, task)).map(label));
  return result;
}

export const reportImage = defineCommand({
  name: 'rollout.fetched',
  schema: Closed({ ...Target.properties, error: Str(MAX_MESSAGE) }),
  apply: (change, body) =>
    duringRollout(body, change, (task, rollout) => {
      const others = rollout.fetched?.filter(({ node }) => node !== change.by);
      if (others)
        rollouts.put(change, task.id, { ...rollout, fetched: [...others, { node: change.by, error: body.error }] });
    }),
});

/** Names the backup that the old replica took as it stopped. Only a slot's first report counts. Only earlier releases set `isExact`. */
export const reportBackup = defineCommand({
  name: 'rollout.saved',
  schema: Closed({
    ...Target.properties,
    slot: SlotNumber,
    root: Null(ChunkIdSchema),
    isExact: Type.Optional(Type.Literal(true)),
  }),
  apply: (change, body) =>
    duringRollout(body, change, (task, rollout) => {
      const owed = rollout.unsaved.find(({ slot }) => slot === body.slot);
      const set = dataSetAt(task.spec, body.slot);
      const isKept = owed && set && body.root && keepBackup(change, task.id, owed.revision, set, body.root);
      const exact = isKept && body.isExact ? { exact: [...(rollout.exact ?? []), body.slot] } : {};
      rollouts.put(change, task.id, { ...rollout, ...exact, unsaved: rollout.unsaved.filter((one) => one !== owed) });
    }),
});

/** Why the data of a revision cannot be restored. */
export function checkKeptData(state: ClusterState, { revision, backups }: Revision): Refusal | undefined {
  if (backups.length === 0) return refused('not_found', `no backup was kept with revision ${revision}`);
  for (const { set, root } of backups) {
    const known = state.dataSets.get(set);
    if (known === undefined || backupOf(known, root) === undefined)
      return refused('not_found', `the backup of ${set} that was kept with revision ${revision} has been removed`);
    if (lastingBranches(state, known).length >= LIMITS.branchesPerSet)
      return refused('limit', `${set} has no room for another branch; see task-org volume discard`);
  }
  return undefined;
}

/**
 * With data, spec and backups change in one entry, so neither version ever starts on the other's data. `untouched`: slots that
 * never left the target revision, and so keep their data.
 */
export const rollBackTask = defineCommand({
  name: 'task.rollback',
  schema: Closed({ ...Target.properties, to: Whole(1), withData: Type.Boolean(), untouched: Type.Optional(Slots) }),
  begins: rolloutOf,
  apply: (change, { taskId, revision, to, withData, untouched = [] }) => {
    const { state, by, at } = change;
    const task = state.tasks.get(taskId);
    const target = task && historyOf(state, task).find((one) => one.revision === to);
    if (task === undefined || target === undefined || revisionOf(task) !== revision) return STALE;
    const spared = untouched.map((slot) => dataSetOf(task.spec.name, slot));
    const backups = withData ? target.backups.filter(({ set }) => !spared.includes(set)) : [];
    if (backups.some(({ set }) => ownerOf(state, set)?.task.desired === 'running')) return STALE;
    const result = (withData ? checkKeptData(state, target) : undefined) ?? revert(change, task, to);
    if (!result.ok) return result;
    for (const { set, root } of backups) backupChoose(change, { type: 'backup.choose', by, at, set, root });
    record(
      change,
      current(change, task),
      'task.rollback',
      `rollback to revision ${to}${withData ? ', with its data' : ''}`,
    );
    return OK;
  },
});

export const scaleTask = defineCommand({
  name: 'task.scale',
  schema: Closed({ taskId: TaskIdSchema, replicas: Whole(0, LIMITS.replicasPerTask) }),
  begins: rolloutOf,
  apply: (change, { taskId, replicas }) => {
    const task = change.state.tasks.get(taskId);
    if (task === undefined) return refused('not_found', `no task ${taskId}`);
    if (task.spec.mode === 'global')
      return refused('refused', 'a global task has one replica per machine; change its constraints');
    const result = update(change, task, { ...task.spec, replicas });
    if (result.ok)
      record(change, current(change, task), 'task.scaled', `scaled from ${task.spec.replicas} to ${replicas}`);
    return result;
  },
});
