import { type Static, Type } from 'typebox';
import { continueFrom } from '#core/state/apply-data.ts';
import { addEvent, putTask } from '#core/state/change.ts';
import { closedStacks } from '#core/state/closed-stacks.ts';
import { OK, refused } from '#core/state/results.ts';
import { taskNamed } from '#core/state/task-named.ts';
import type { Change, ClusterState } from '#core/state/types.ts';
import type { ApplyResult } from '#model/commands.ts';
import { currentPins, type ImagePin, MAX_PLATFORMS } from '#model/image-pin.ts';
import { normalizeImage } from '#model/image-reference.ts';
import { Closed, Str, Whole } from '#model/record-schemas.ts';
import { isActive } from '#model/records.ts';
import { recordEvent } from '#features/applications/compose/core.ts';
import { StackName } from '#features/applications/compose/model.ts';
import { disownBackup, revertImage, unpinBackup } from '#features/applications/rolling-updates/core.ts';
import {
  type Applied,
  activeUpdates,
  changedTasks,
  isUnderWay,
  Reason,
  stackUpdates,
  UPDATE_LIMITS,
  type Update,
  fitted,
} from '../model.ts';
import { namesWith, planUndo, releaseEdit } from './edits.ts';
import { returnPolicies } from './lent-policies.ts';
import { failedAmong, servicesOf, stackVersion, tasksNamed, whyDataIsUncovered, whyNotRestorable } from './plan.ts';
import { whichDataIsReached } from './reach.ts';
import { describeElsewhere, describeUpdate } from './text.ts';

// How an update advances in the records. README.md has the safety argument.

export const PulledStep = Closed({
  action: Type.Literal('pulled'),
  /** The image's name, as `normalizeImage` returns it. */
  reference: Str(600),
  fingerprints: Type.Array(Str(32), { maxItems: MAX_PLATFORMS }),
  builtAt: Whole(),
});

export const FailStep = Closed({
  action: Type.Literal('fail'),
  reason: Reason,
  /** The task that failed. No task is named if a machine was lost, since that says nothing about the new version. */
  task: Type.Optional(StackName),
});

/** Stores the update. The stack is closed to clients in the states whose writes may be taken back. */
export function save(change: Change, stack: string, next: Update, hasMoved = true): ApplyResult {
  const { lent, ...rest } = { ...next, reason: fitted(next.reason), ...(hasMoved && { changedAt: change.at }) };
  const { state, applied } = rest;
  const keepsPolicies = isUnderWay(rest) && state !== 'monitoring';
  if (!keepsPolicies) returnPolicies(change, lent ?? []);
  const update = { ...rest, ...(keepsPolicies && lent && { lent }) };
  const offline = applied?.offline;
  if ((state === 'starting' || state === 'reverting') && !applied?.isRolling)
    closedStacks.put(change, stack, offline === undefined ? true : { offline });
  else closedStacks.delete(change, stack);
  if (hasMoved) addEvent(change, `update.${state}`, stack, describeUpdate(stack, update));
  if (isUnderWay(update)) {
    activeUpdates.put(change, stack, update);
    return OK;
  }
  activeUpdates.delete(change, stack);
  releaseEdit(change, stack, update);
  if (state === 'completed')
    for (const { set, root } of applied?.elsewhere?.pinned ?? []) unpinBackup(change, set, root);
  // The backups from before this update become manual backups, so that a later update does not release them.
  if (state === 'paused' || state === 'superseded')
    for (const { set, root } of applied?.backups ?? []) disownBackup(change, set, root);
  const { history = [], failed = [] } = stackUpdates.get(change.state, stack) ?? {};
  // Repeated updates that changed nothing replace each other, so that they do not push real updates out of the history.
  const isRepeat = (one: Update): boolean =>
    one.state === state && !applied && one.trial?.outcome !== 'failed' && history.at(-1) === one;
  const earlier = history.filter((one) => one.id !== update.id && !isRepeat(one));
  const proven = state === 'completed' ? fingerprintsOf(update.changes) : [];
  stackUpdates.put(change, stack, {
    history: [...earlier, update].slice(-UPDATE_LIMITS.history),
    failed: failed.filter((group) => !group.every((one) => proven.includes(one))),
  });
  return OK;
}

const fingerprintsOf = (changes: Update['changes']): string[] => changes.flatMap(({ fingerprints }) => fingerprints);

export function markFailed(
  change: Change,
  stack: string,
  changes: readonly { readonly fingerprints: readonly string[] }[],
): void {
  const { history = [], failed = [] } = stackUpdates.get(change.state, stack) ?? {};
  const group = [...new Set(changes.flatMap(({ fingerprints }) => fingerprints.slice(0, 1)))];
  if (changes.length > 0 && failedAmong(change.state, stack, group).length === 0)
    stackUpdates.put(change, stack, { history, failed: [...failed, group].slice(-UPDATE_LIMITS.failedVersions) });
}

/**
 * Holds the pins of every task that runs another version of a tag which a pull has moved. Otherwise `up` and `restart` would deploy
 * the new version without a backup of the stack.
 */
export function holdOtherVersions(
  change: Change,
  { reference, fingerprints, builtAt }: Static<typeof PulledStep>,
): ApplyResult {
  for (const task of [...change.state.tasks.values()].sort((a, b) => (a.id < b.id ? -1 : 1))) {
    const { image, imagePins } = task.spec;
    if (!imagePins || normalizeImage(image) !== reference) continue;
    if (currentPins(task.spec).some(({ fingerprint }) => fingerprints.includes(fingerprint))) continue;
    const spec = { ...task.spec, imagePins: withHold(imagePins, builtAt, change.at) };
    putTask(change, task, { ...task, spec });
  }
  return OK;
}

export const withHold = (pins: readonly ImagePin[], builtAt: number, pulledAt: number): ImagePin[] =>
  pins.map((pin) => ({ ...pin, held: { builtAt: Math.max(builtAt, pin.held?.builtAt ?? 0), pulledAt } }));

/** Says why a failure of the new versions would pause the update. */
export function whyNoRollback(state: ClusterState, update: Update, applied: Applied): string | undefined {
  if (applied.isReadOnlyEdit) return undefined;
  const added = namesWith(update.edit, 'create');
  if (applied.isRolling) {
    const replaced = changedTasks(update).flatMap(({ task }) => (added.includes(task) ? [] : task));
    const data = whichDataIsReached(state, tasksNamed(state, replaced));
    return data && `it may have changed ${data}`;
  }
  // An added service has no earlier data to lose, except in the paths and shares that it is given.
  const started = tasksNamed(state, applied.tasks).filter(
    ({ spec }) => !applied.delayed.includes(spec.name) && (!added.includes(spec.name) || (spec.binds ?? spec.shares)),
  );
  const changedElsewhere = applied.elsewhere && `it may have changed ${describeElsewhere(applied.elsewhere.tasks)}`;
  return applied.served ?? changedElsewhere ?? whyDataIsUncovered(state, started) ?? whyNotRestorable(state, applied);
}

/** Decides between a rollback and a pause. The old versions never start by themselves on data that the new ones may have changed. */
export function fail(
  change: Change,
  stack: string,
  update: Update,
  step: Static<typeof FailStep>,
  mayRetry = true,
): ApplyResult {
  const { applied, changes, attempt } = update;
  if (applied === undefined) return refused('stale', 'nothing was updated');
  const own = changes.filter(({ task }) => task === step.task);
  if (step.task !== undefined) markFailed(change, stack, own.length > 0 ? own : changes);
  const obstacle = whyNoRollback(change.state, update, applied);
  if (obstacle !== undefined)
    return save(change, stack, { ...update, state: 'paused', reason: `${step.reason}. No rollback, as ${obstacle}` });
  const isRetried = mayRetry && step.task === undefined && attempt < UPDATE_LIMITS.attempts;
  const rollback = { withData: !applied.isRolling, isRetried };
  return save(change, stack, { ...update, state: 'reverting', reason: step.reason, rollback });
}

/** Reverts all images or the edit, and with `withData` all data, in a single log entry. */
export function revert(change: Change, stack: string, update: Update): ApplyResult {
  const { state, at } = change;
  const { applied, rollback, changes, edit } = update;
  if (applied === undefined || rollback === undefined) return refused('stale', 'nothing was updated');
  if (!applied.isRolling && (applied.version !== stackVersion(state, stack) || servicesOf(state, stack).some(isActive)))
    return refused('stale', 'the stack was changed meanwhile');
  const obstacle = rollback.withData ? whyNotRestorable(state, applied) : undefined;
  if (obstacle !== undefined) return refused('refused', obstacle);
  const undo = edit && planUndo(change, stack, { ...update, edit });
  if (undo?.ok === false) return undo;
  recordEvent(change, stack, { kind: 'rollback' });
  const why = `written after the update of stack ${stack} at ${new Date(update.startedAt).toISOString()}, which was rolled back`;
  for (const { set, root } of rollback.withData ? applied.backups : []) continueFrom(change, set, root, why);
  undo?.apply();
  for (const { task: name, earlierPins, fingerprints, builtAt } of changes) {
    const task = taskNamed(state, name);
    // In a rolling update, the task's own rollout may have reverted the image, or the user may have deployed a third version.
    if (task?.spec.imagePins?.some(({ fingerprint }) => fingerprints.includes(fingerprint)))
      revertImage({ ...change, isChecked: true }, task, withHold(earlierPins, builtAt, at), update.reason);
  }
  const version = stackVersion(state, stack);
  return save(change, stack, { ...update, state: 'restarting', applied: { ...applied, index: change.index, version } });
}
