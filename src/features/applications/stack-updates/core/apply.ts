import { type Static, Type } from 'typebox';
import { ownerOf } from '#core/state/apply-data.ts';
import { backupPin } from '#core/state/apply-retention.ts';
import { taskUpdate } from '#core/state/apply-tasks.ts';
import { hasUnsavedWrites } from '#core/state/replicated-volumes.ts';
import { type Refusal, refused } from '#core/state/results.ts';
import { STACK_EVENT_LIMITS } from '#core/state/stack-events.ts';
import type { Change, ClusterState } from '#core/state/types.ts';
import { type DataSetId, newestBackup } from '#model/backups.ts';
import { logHasReached } from '#model/cluster-version.ts';
import type { ApplyResult } from '#model/commands.ts';
import { currentPins, ImagePins } from '#model/image-pin.ts';
import { LIMITS } from '#model/limits.ts';
import { OPERATIONS_VERSION } from '#model/operations.ts';
import { Closed, Str } from '#model/record-schemas.ts';
import { isActive, type TaskRecord } from '#model/records.ts';
import { checkDeployment, recordEvent } from '#features/applications/compose/core.ts';
import { STACK_LIMITS, StackName } from '#features/applications/compose/model.ts';
import { keepOwnBackups, revisionOf } from '#features/applications/rolling-updates/core.ts';
import { type Applied, changedTasks, earlierSpecs, Names, type Update } from '../model.ts';
import { applyEdit, editDeployment, namesWith, replaceSpecs } from './edits.ts';
import {
  dataSetsIn,
  definitionOf,
  serviceName,
  servicesOf,
  stackVersion,
  tasksNamed,
  whyNoRoom,
  withOwners,
} from './plan.ts';
import { dataElsewhere, heldBack } from './reach.ts';
import { describeCommit } from './text.ts';
import { save } from './transitions.ts';

// The log entry in which an update keeps the backups of its stack and records the new versions.

export const ApplyStep = Closed({
  action: Type.Literal('apply'),
  /** The `stackVersion` that the images were chosen for. */
  basis: Str(32),
  images: Type.Array(Closed({ task: StackName, pins: ImagePins }), { maxItems: STACK_LIMITS.services }),
  isRolling: Type.Boolean(),
  /** This field exists since version 15. */
  isReadOnlyEdit: Type.Optional(Type.Literal(true)),
  tasks: Names,
  healthy: Names,
  ended: Names,
});

type ApplyStep = Static<typeof ApplyStep>;

/** Pins the newest backups of other stacks' data. Only the user restores them, because other clients go on writing to that data. */
function keepElsewhere(change: Change, tasks: readonly TaskRecord[]): NonNullable<Applied['elsewhere']> {
  const { state, by, at } = change;
  const [backups, pinned]: [Applied['backups'], Applied['backups']] = [[], []];
  for (const set of dataSetsIn(withOwners(state, tasks))) {
    const newest = newestBackup(state.dataSets.get(set));
    if (newest === undefined) continue;
    const backup = { set, root: newest.root };
    backups.push(backup);
    if (!newest.pinned && backupPin(change, { type: 'backup.pin', by, at, ...backup, cause: 'update' }).ok)
      pinned.push(backup);
  }
  return { tasks: tasks.map(({ spec }) => spec.name), backups, pinned };
}

function newestBackups(state: ClusterState, sets: readonly DataSetId[]): Applied['backups'] | Refusal {
  const backups: Applied['backups'] = [];
  for (const set of sets) {
    const known = state.dataSets.get(set);
    const newest = newestBackup(known);
    if (known === undefined || newest === undefined) return refused('not_found', `${set} has no backup`);
    if ([...known.backups, ...known.branches].filter(({ pinned }) => pinned).length >= LIMITS.pinnedBackupsPerSet)
      return refused('limit', `${set} has ${LIMITS.pinnedBackupsPerSet} manual backups; remove one`);
    const obstacle = whyNoRoom(state, [set]);
    if (obstacle !== undefined) return refused('limit', obstacle);
    backups.push({ set, root: newest.root });
  }
  return backups;
}

function pinImages(change: Change, tasks: readonly TaskRecord[], { images }: ApplyStep): Update['changes'] {
  const { by, at } = change;
  return tasks.flatMap((task) => {
    const { name } = task.spec;
    const imagePins = images.find((one) => one.task === name)?.pins;
    if (imagePins === undefined) return [];
    const spec = { ...task.spec, imagePins };
    // Only the pins differ, so the task's update cannot be refused.
    taskUpdate({ ...change, isChecked: true }, { type: 'task.update', by, at, taskId: task.id, spec });
    const pins = currentPins(spec);
    return {
      task: name,
      service: serviceName(task),
      from: currentPins(task.spec)[0]?.id ?? '',
      to: pins[0]?.id ?? '',
      revision: revisionOf(task),
      earlierPins: task.spec.imagePins ?? imagePins,
      fingerprints: pins.map(({ fingerprint }) => fingerprint),
      builtAt: Math.max(0, ...pins.map(({ builtAt }) => builtAt)),
    };
  });
}

/** A stopped service may be started later, and an added one may have data from before a removal. A rollback returns to that too. */
const backupsOfIdle = (change: Change, tasks: readonly TaskRecord[]): Applied['backups'] =>
  tasks.flatMap((task) => {
    const sets = dataSetsIn([task]).filter((set) => !hasUnsavedWrites(change.state, set));
    const backups = newestBackups(change.state, sets);
    if (!Array.isArray(backups)) return [];
    keepOwnBackups(change, task);
    return backups;
  });

/** Keeps the newest backups of the stopped stack, and records the new images or the edit. */
export function applyVersions(change: Change, stack: string, update: Update, step: ApplyStep): ApplyResult {
  const { state } = change;
  const { edit } = update;
  const { isRolling, isReadOnlyEdit, healthy } = step;
  const tasks = servicesOf(state, stack).filter(({ spec }) => step.tasks.includes(spec.name));
  if (step.basis !== stackVersion(state, stack) || (!isRolling && tasks.some(isActive)))
    return refused('stale', 'the stack was changed meanwhile');
  const [added, removed] = [namesWith(edit, 'create'), namesWith(edit, 'remove')];
  // Nothing writes to the data of a removed task, so that needs no rollback.
  const saved = isRolling ? [] : tasks.filter(({ spec }) => !removed.includes(spec.name));
  const backups = newestBackups(state, dataSetsIn(saved));
  if (!Array.isArray(backups)) return backups;
  const deployment = edit && editDeployment(change, stack, { ...update, edit }, step.images);
  const plan = deployment && checkDeployment(state, deployment);
  if (plan?.ok === false) return plan;
  const commit = edit?.commit && describeCommit(edit.commit).slice(0, STACK_EVENT_LIMITS.noteLength).toWellFormed();
  recordEvent(change, stack, commit ? { kind: 'commit', note: commit } : { kind: 'update' });
  for (const task of saved) keepOwnBackups(change, task);
  const stopped = servicesOf(state, stack).filter(
    (task) => !edit && !tasks.includes(task) && step.images.some((one) => one.task === task.spec.name),
  );
  if (!isRolling) backups.push(...backupsOfIdle(change, stopped));
  replaceSpecs(earlierSpecs, change, stack, []);
  const next: Update =
    edit && deployment
      ? { ...update, edit: applyEdit(change, { ...update, edit }, deployment) }
      : { ...update, changes: pinImages(change, [...tasks, ...stopped], step) };
  if (!isRolling) backups.push(...backupsOfIdle(change, tasksNamed(state, added)));
  const names = [...step.tasks, ...added];
  const running = servicesOf(state, stack).filter(({ spec }) => names.includes(spec.name));
  // Any service may have needed a removed one, so all of them have to prove that they still work.
  const changed = removed.length > 0 ? names : changedTasks(next).map(({ task }) => task);
  const { delayed, offline } = isRolling ? { delayed: [], offline: [] } : heldBack(state, running, changed);
  const isGuarded = !isRolling && logHasReached(state, OPERATIONS_VERSION);
  const changers = changedTasks(next).map(({ task }) => task);
  const elsewhere = isGuarded ? dataElsewhere(state, tasksNamed(state, changers)) : undefined;
  const applied = {
    index: change.index,
    version: stackVersion(state, stack),
    definition: definitionOf(state, stack),
    isRolling,
    ...(isReadOnlyEdit && { isReadOnlyEdit }),
    tasks: names,
    healthy,
    // An added service may be a migration.
    ended: [...step.ended, ...added],
    delayed,
    // An edit may have scaled a service down.
    backups: edit ? backups.filter(({ set }) => ownerOf(state, set)) : backups,
    ...(isGuarded && { offline }),
    ...(elsewhere && { elsewhere: keepElsewhere(change, elsewhere) }),
  };
  return save(change, stack, { ...next, state: 'starting', reason: '', applied });
}
