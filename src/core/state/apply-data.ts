import {
  type BackupRecord,
  baseOf,
  type ChunkId,
  compareBackup,
  type DataBase,
  type DataSetId,
  type DataSetRecord,
  dataSetOf,
  type HostPathRecord,
  newestBackup,
  partsOfDataSet,
  type TakenBackup,
} from '#model/backups.ts';
import { logHasReached } from '#model/cluster-version.ts';
import type { ApplyResult } from '#model/commands.ts';
import { SAFE_ROLLBACK_VERSION } from '#model/first-check.ts';
import { compareGeneration, formatGeneration, type Generation, sameGeneration } from '#model/generation.ts';
import { type NodeId, wallMs } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import type { SlotRecord, TaskRecord } from '#model/records.ts';
import { RETENTION_VERSION } from '#model/retention.ts';
import { isOffsiteOnly, type TaskSpec } from '#model/task-spec.ts';
import { afterRestore, withLossHolds, withoutHold } from './backup-holds.ts';
import { type Retention, withRetention } from './backup-retention.ts';
import { addEvent, deleteDataSet, putDataSet } from './change.ts';
import { seedsOfFeatures } from './descriptors.ts';
import { epochIdOf } from './epoch-id.ts';
import { copyConstraintsOf } from './groups.ts';
import { peerName } from './peer-name.ts';
import { isOpenProvisional } from './provisional.ts';
import { backupsBeingRestored } from './replacement-record.ts';
import { activeVolume, discardVolume, IN_PLACE_VERSION } from './replicated-volumes.ts';
import { isTakenAtRest } from './resting-volumes.ts';
import { OK, type Refusal, refused } from './results.ts';
import { backupsOfEvents } from './stack-events.ts';
import { taskNamed } from './task-named.ts';
import { commitToTrash } from './trash.ts';
import type { Change, ClusterState, CommandOf, TaskSlot } from './types.ts';
import {
  asBackup,
  formerlyHeld,
  hasUndoPoints,
  inOrderOfTime,
  replacementOf,
  withBranch,
  withHoldRenewed,
  withReplaced,
  withUndoPoint,
} from './undo-points.ts';
import { isIdleBecause } from '#model/released/causes.ts';
import { UNDO_POINT_TEXT } from '#model/undo-points.ts';

// Applies the commands that change a data set: one slot's backups, and its branches (saved data that diverged from
// them). Invariant: a slot's generation (assignment number) is never below that of its newest backup, so a backup by
// the current replica can always become the newest.

/** First records version that explains a branch of data with no known generation. */
const KNOWS_UNKNOWN_DATA = 9;
/** First records version that has a data set's `importedAt`. */
const KNOWS_IMPORTS = 11;
/** First records version in which choosing or importing the newest backup again sets later writes aside. */
const RECHOOSES = 11;
/** First records version that has a data set's `constraints`. */
const KNOWS_CONSTRAINTS = 15;

const IMPORTED = 'the newest until an operator imported other data';
const LAST_WRITES = 'the last writes before a restore or a rollback chose another backup';

/** Whether a proposed backup becomes the newest, becomes a branch (with the reason), or is refused. */
type BackupDisposition =
  { readonly newest: BackupRecord } | { readonly branch: string; readonly replacedBy?: ChunkId } | Refusal;

/** The slot that owns the data set. Undefined if the task was removed or scaled below that slot. */
export function ownerOf(state: ClusterState, set: DataSetId): TaskSlot | undefined {
  const { taskName, slot: number } = partsOfDataSet(set);
  const task = taskNamed(state, taskName);
  const slot = task?.slots[number];
  return task === undefined || slot === undefined ? undefined : { task, slot };
}

export const policyOfSet = (state: ClusterState, set: DataSetRecord): HostPathRecord['policy'] | undefined =>
  set.hostPath?.policy ?? ownerOf(state, set.id)?.task.spec.backup;

export function backupCommit(change: Change, command: CommandOf<'backup.commit'>): ApplyResult {
  const { taskId, slot, set, backup, laidIn, volumeId } = command;
  const known = change.state.dataSets.get(set);
  const owner = ownerOf(change.state, set);
  if (laidIn) return recordImport(change, set, taskId, backup);
  if (known !== undefined && isTakenAtRest(change.state, set, backup, volumeId))
    return addNewest(change, owner ? keepOf(owner.task) : { keep: LIMITS.backupsPerSet + 1 }, known, backup);
  const trashed = commitToTrash(change, set, taskId, backup);
  if (trashed !== undefined) return trashed;
  const task = change.state.tasks.get(taskId);
  if (task !== undefined && known !== undefined && continuesDroppedSlot(change.state, task, slot, known, backup))
    return addNewest(change, keepOf(task), known, backup);
  if (owner?.task.id === taskId && owner.slot.slot === slot) return record(change, owner, backup, volumeId);
  if (task !== undefined && dataSetOf(task.spec.name, slot) !== set)
    return refused('refused', `the data of slot ${slot} of task ${task.spec.name} is not called ${set}`);
  if (known === undefined) return refused('not_found', `nothing is kept of ${set}: its task and its data were removed`);
  if (task === undefined && isFinalOfRemovedTask(known, taskId, backup)) {
    const keep = logHasReached(change.state, RETENTION_VERSION) ? LIMITS.backupsPerSet + 1 : known.backups.length;
    return addNewest(change, { keep }, known, backup);
  }
  const reason = task === undefined ? 'its task was removed before' : `task ${task.spec.name} has fewer replicas now`;
  return addBranch(change, known, backup, reason);
}

/** Whether this is the newest backup, taken as a removed task stopped. A later task of that name starts from it. */
function isFinalOfRemovedTask(known: DataSetRecord, taskId: TaskRecord['id'], backup: TakenBackup): boolean {
  const newest = newestBackup(known);
  if (known.taskId !== taskId || backup.generation.provisional !== undefined || newest === undefined) return false;
  return newest.chosen === undefined && compareBackup(backup, newest) > 0;
}

/** Whether scaling up added the slot and it has not been assigned since. It may have existed before, with data. */
export const isAddedSlot = ({ state }: SlotRecord): boolean =>
  state.kind === 'pending' && isIdleBecause(state, 'new') && state.neverHeld !== true;

/** Whether a replica that was scaled away wrote this on top of the newest backup. Scaling up again continues from it. */
function continuesDroppedSlot(
  state: ClusterState,
  task: TaskRecord,
  number: number,
  known: DataSetRecord,
  backup: TakenBackup,
): boolean {
  const { generation, epochId, parent } = backup;
  const slot = task.slots[number];
  const newest = newestBackup(known);
  if (slot !== undefined && !(isAddedSlot(slot) && compareGeneration(generation, slot.generation) < 0)) return false;
  if (!logHasReached(state, 8) || task.spec.backup === undefined || newest === undefined) return false;
  if (known.id !== dataSetOf(task.spec.name, number) || known.taskId !== task.id) return false;
  if (generation.provisional !== undefined) return false;
  if (epochId !== undefined && epochId !== epochIdOf(state.cluster, generation.epoch)) return false;
  if (newest.chosen && sameGeneration(newest.generation, generation)) return false;
  return parent === newest.root && compareBackup(backup, newest) > 0;
}

function takenOverBy(state: ClusterState, task: TaskRecord, { constraints: _, ...set }: DataSetRecord): DataSetRecord {
  const constraints = logHasReached(state, KNOWS_CONSTRAINTS) ? copyConstraintsOf(state, task) : [];
  return { ...set, taskId: task.id, ...(constraints.length > 0 && { constraints }) };
}

export function dataSetOrNew(state: ClusterState, task: TaskRecord, id: DataSetId): DataSetRecord {
  const origin = task.spec.stack !== undefined && logHasReached(state, KNOWS_IMPORTS) && { importedAt: wallMs(0) };
  return state.dataSets.get(id) ?? { id, taskId: task.id, backups: [], branches: [], ...origin };
}

function record(change: Change, owner: TaskSlot, backup: TakenBackup, volumeId?: string): ApplyResult {
  const { task, slot } = owner;
  const id = dataSetOf(task.spec.name, slot.slot);
  const known = dataSetOrNew(change.state, task, id);
  if (newestBackup(known)?.root === backup.root) return OK;
  const disposition = dispositionOf(change.state, owner, backup);
  if ('code' in disposition) return disposition;
  if ('newest' in disposition)
    return addNewest(change, keepOf(task), takenOverBy(change.state, task, known), disposition.newest);
  if (volumeId !== undefined && activeVolume(change.state, id)?.id === volumeId)
    return refused('stale', `the backup came too late, and the replicated volume of ${id} has all of its writes`);
  return addBranch(change, known, backup, disposition.branch, disposition.replacedBy);
}

/**
 * Records the final backup of a replica that releases its slot. The backup becomes the newest or is refused. A branch
 * would not be enough, because the successor must start from it.
 */
export function backupWithRelease(change: Change, owner: TaskSlot, backup: TakenBackup): ApplyResult {
  const newest = newestBackup(change.state.dataSets.get(dataSetOf(owner.task.spec.name, owner.slot.slot)));
  if (newest?.root !== backup.root) {
    const disposition = dispositionOf(change.state, owner, backup);
    if ('code' in disposition) return disposition;
    if ('branch' in disposition) return refused('stale', `the last backup would be a branch: ${disposition.branch}`);
  }
  return record(change, owner, backup);
}

function dispositionOf(state: ClusterState, { task, slot }: TaskSlot, backup: TakenBackup): BackupDisposition {
  const { name, backup: policy } = task.spec;
  if (policy === undefined) return refused('refused', `task ${name} has no backup (any more)`);
  if (backup.generation.epoch === 0 && logHasReached(state, KNOWS_UNKNOWN_DATA))
    return { branch: 'found on a disk that was rolled back, replaced or failing, or in a volume that no backup had' };
  // After two separate recoveries merge, the abandoned epoch may have issued the same generation number.
  const { epochId } = backup;
  if (epochId !== undefined && epochId !== epochIdOf(state.cluster, backup.generation.epoch))
    return { branch: 'written in an epoch of the cluster that was left' };
  const generation = asCommitted(slot, backup.generation);
  const set = state.dataSets.get(dataSetOf(name, slot.slot));
  const order = compareGeneration(generation, slot.generation);
  const replacedBy = order < 0 ? replacementOf(set, generation) : undefined;
  if (replacedBy !== undefined) return { branch: LAST_WRITES, replacedBy };
  if (order !== 0) {
    if (isOpenProvisional(task, slot, generation))
      return refused('refused', 'which of its replicas continues is not decided yet; try again later');
    const [now, then] = [formatGeneration(slot.generation), formatGeneration(backup.generation)];
    if (order > 0 && generation.provisional === undefined)
      return refused('stale', `generation ${then} was never given; ${name}.${slot.slot} is at ${now}`);
    return { branch: `written under generation ${then}, when ${now} had taken its place` };
  }
  const newest = newestBackup(set);
  const candidate = { ...backup, generation };
  // The source's own log may have assigned it this generation while ours assigned it to another machine: a survivor can
  // recover the cluster from entries that were never committed.
  const writer = writerOf(task, slot, newest);
  if (writer !== undefined && writer !== backup.source)
    return { branch: 'written by a machine that another epoch had given the slot to' };
  if (newest === undefined) return { newest: candidate };
  // The slot is not running while an operator chooses, so everything that this generation wrote predates the choice.
  if (newest.chosen && sameGeneration(newest.generation, generation))
    return {
      branch: logHasReached(state, SAFE_ROLLBACK_VERSION)
        ? LAST_WRITES
        : 'an operator chose another backup after it was written',
      replacedBy: newest.root,
    };
  if (compareBackup(candidate, newest) <= 0)
    return { branch: `its number ${backup.sequence} is not above that of the newest backup, ${newest.sequence}` };
  return { newest: candidate };
}

/** The machine that the slot's generation is or was assigned to. Undefined if no record shows that any more. */
function writerOf(task: TaskRecord, slot: SlotRecord, newest: BackupRecord | undefined): NodeId | undefined {
  if ('node' in slot.state) return slot.state.node;
  const given = task.decisions.findLast((d) => d.slot === slot.slot && d.what === 'assigned');
  if (given?.generation && sameGeneration(given.generation, slot.generation)) return given.node ?? undefined;
  return newest && !newest.chosen && sameGeneration(newest.generation, slot.generation) ? newest.source : undefined;
}

/** Maps an adopted provisional generation to the committed generation that it became. */
const asCommitted = (slot: SlotRecord, generation: Generation): Generation =>
  slot.grewFrom !== undefined && sameGeneration(slot.grewFrom, generation) ? slot.generation : generation;

/** A stopping task's final backup evicts no other: the task may have been stopped to restore the oldest. */
function keepOf({ spec: { backup }, desired }: TaskRecord): Retention | undefined {
  if (backup === undefined || desired === 'running') return backup;
  return { keep: (backup.tiers === undefined ? backup.keep : LIMITS.backupsPerSet) + 1 };
}

/** `keep` is undefined if the task no longer has a backup policy. No backup expires then. */
export function addNewest(
  change: Change,
  keep: Retention | undefined,
  known: DataSetRecord,
  backup: BackupRecord,
): ApplyResult {
  if (!change.state.dataSets.has(known.id) && change.state.dataSets.size >= LIMITS.dataSets) return tooManySets();
  const former = newestBackup(known);
  // Data can return to an earlier state. Each root is listed only once among the backups, at its latest position.
  let others = without(known, backup.root);
  // The backup may not descend from the newest one. A caretaker's replica may have started from an older backup, and
  // one machine may have written two histories under one generation after recoveries merged or the log was replayed.
  if (former !== undefined && backup.parent !== former.root) {
    const aside =
      backup.chosen && hasUndoPoints(change.state)
        ? withUndoPoint(change, others, former, { reason: IMPORTED, replacedBy: backup.root })
        : setAside(change, others, former, 'the newest until a replica that had not started from it took over');
    if ('code' in aside) return aside;
    others = aside;
  }
  others = withLossHolds(change, others, {
    former,
    next: backup,
    everyMs: policyOfSet(change.state, known)?.everyMs ?? 0,
  });
  const { pinned, held, instants } = find(known, backup.root) ?? {};
  // A `shrunk` or `rewritten` hold is dropped: the data has returned to the held state.
  const kept = {
    ...(pinned && { pinned }),
    ...(instants && { instants }),
    ...(held?.cause === 'mismatch' && { held }),
  };
  const all = { ...others, backups: [...others.backups, { ...backup, ...kept }] };
  const ofEvents = backupsOfEvents(change.state, ownerOf(change.state, known.id)?.task.spec.stack);
  const needed = [...backupsBeingRestored(change.state), ...formerlyHeld(all), ...ofEvents];
  putDataSet(change, keep === undefined ? all : withRetention(all, keep, needed));
  return OK;
}

/** Turns the newest backup into a branch, because a backup that does not descend from it replaces it. */
function setAside(change: Change, set: DataSetRecord, newest: BackupRecord, reason: string): DataSetRecord | Refusal {
  const { chosen: _chosen, ...former } = withoutHold(newest);
  return withBranch(change, without(set, newest.root), former, { reason });
}

/** With `replacedBy` the branch is an undo point, and else lost writes. */
function addBranch(
  change: Change,
  known: DataSetRecord,
  backup: TakenBackup,
  reason: string,
  replacedBy?: ChunkId,
): ApplyResult {
  if (find(known, backup.root) !== undefined) return OK;
  if (!change.state.dataSets.has(known.id) && change.state.dataSets.size >= LIMITS.dataSets) return tooManySets();
  const isUndoPoint = replacedBy !== undefined && hasUndoPoints(change.state);
  const added = withBranch(change, known, backup, { reason, ...(isUndoPoint && { isUndoPoint, replacedBy }) });
  if ('code' in added) return added;
  putDataSet(change, added);
  const kept = isUndoPoint ? UNDO_POINT_TEXT : 'a branch';
  const source = peerName(change.state, backup.source);
  addEvent(change, 'backup.branched', known.id, `${known.id}: data of ${source} kept as ${kept}: ${reason}`);
  return OK;
}

const find = (set: DataSetRecord, root: string): BackupRecord | undefined =>
  set.backups.find((b) => b.root === root) ?? set.branches.find((b) => b.root === root);
/** Returns the same object if the set does not contain `root`. */
const without = (set: DataSetRecord, root: string): DataSetRecord =>
  find(set, root) === undefined
    ? set
    : {
        ...set,
        backups: set.backups.filter((b) => b.root !== root),
        branches: set.branches.filter((b) => b.root !== root),
      };
const tooManySets = (): Refusal =>
  refused('limit', `data of ${LIMITS.dataSets} slots is kept already; discard what removed tasks have left first`);

const noSuch = (set: DataSetId, root: string): ApplyResult => refused('not_found', `${set} has no backup ${root}`);

/** Refuses the removal of a set that holds project files which are in use. */
export function whyFilesStay(state: ClusterState, set: DataSetId): Refusal | undefined {
  for (const { spec } of state.tasks.values())
    if (spec.volumes.some(({ seed }) => seed !== undefined && dataSetOf(seed, 0) === set))
      return refused('refused', `${set} holds project files that a task mounts; remove its stack first`);
  if (seedsOfFeatures(state).some((seed) => dataSetOf(seed, 0) === set))
    return refused('refused', `${set} holds the files of a chain or an architecture; remove that instead`);
  return undefined;
}

export function backupDrop(
  change: Change,
  { set, roots, all }: Pick<CommandOf<'backup.drop'>, 'set' | 'roots' | 'all'>,
): ApplyResult {
  const known = change.state.dataSets.get(set);
  const isInVolume = activeVolume(change.state, set) !== undefined && logHasReached(change.state, IN_PLACE_VERSION);
  const owner = ownerOf(change.state, set);
  if (known === undefined && all && isInVolume && owner === undefined) {
    discardVolume(change, set);
    return OK;
  }
  if (known === undefined) return refused('not_found', `nothing is kept of ${set}`);
  const refusal = whyFilesStay(change.state, set);
  if (refusal !== undefined) return refusal;
  if (all) {
    deleteDataSet(change, known);
    addEvent(change, 'backup.dropped', set, `all backups of ${set} discarded`);
    return OK;
  }
  const unknown = roots.find((root) => find(known, root) === undefined);
  if (unknown !== undefined) return noSuch(set, unknown);
  const newest = newestBackup(known);
  const left = roots.reduce(without, known);
  // The newest goes last: an older one that an operator once chose would take the place of the volume's data.
  const needsNone = isOffsiteOnly(owner?.task.spec) && isInVolume && left.backups.length === 0;
  if (newest !== undefined && roots.includes(newest.root) && owner !== undefined && !needsNone)
    return refused('refused', `${newest.root} is the newest backup of an existing task: choose another one first`);
  if (left.backups.length + left.branches.length === 0 && left.heldOffsite === undefined) deleteDataSet(change, known);
  else putDataSet(change, left);
  addEvent(change, 'backup.dropped', set, `${roots.length} backup${roots.length === 1 ? '' : 's'} of ${set} discarded`);
  return OK;
}

export function backupChoose(change: Change, { set, root }: CommandOf<'backup.choose'>): ApplyResult {
  const known = change.state.dataSets.get(set);
  if (known === undefined || find(known, root) === undefined) return noSuch(set, root);
  const owner = ownerOf(change.state, set);
  const busy = owner === undefined ? undefined : refuseIfRunning(owner);
  if (busy !== undefined) return busy;
  const newest = newestBackup(known);
  if (newest?.root === root && newest.chosen && !mayHaveNewerWrites(change.state, newest, owner)) return OK;
  return continueFrom(change, set, root, `the newest until an operator chose ${root}`);
}

/** Whether the slot has run since its newest backup was taken or chosen. If so, choosing that backup is not a repeat. */
const mayHaveNewerWrites = (state: ClusterState, newest: BackupRecord, owner: TaskSlot | undefined): boolean =>
  logHasReached(state, RECHOOSES) &&
  owner !== undefined &&
  !(newest.chosen && sameGeneration(newest.generation, owner.slot.generation));

/** Makes a backup the newest, and gives the former newest an undo point with `reason`. The slot must not be assigned. */
export function continueFrom(change: Change, set: DataSetId, root: string, reason: string): ApplyResult {
  const known = change.state.dataSets.get(set);
  const picked = known === undefined ? undefined : find(known, root);
  if (known === undefined || picked === undefined) return noSuch(set, root);
  const owner = ownerOf(change.state, set);
  const newest = newestBackup(known);
  const backup = asBackup(withoutHold(picked));
  const keepsHistory = hasUndoPoints(change.state);
  const place = rankOfChosen(newest, owner?.slot.generation ?? newest?.generation ?? backup.generation);
  let others = without(known, root);
  if (newest !== undefined && newest.root !== root) {
    const cause = { reason, replacedBy: backup.root, ...(picked.held && { endedHold: picked.held }) };
    const aside = keepsHistory
      ? withUndoPoint(change, others, newest, cause)
      : setAside(change, others, newest, reason);
    if ('code' in aside) return aside;
    others = aside;
  }
  const undone = known.branches.find((branch) => branch.root === root);
  if (keepsHistory) others = withHoldRenewed({ ...others, backups: inOrderOfTime(others.backups) }, undone);
  const chosen = { ...backup, ...place, ...(keepsHistory && { restoredAt: change.at }) };
  // An operator who restores did not expect the data to shrink.
  const { lowMark: _lowMark, ...restored } = afterRestore(others);
  putDataSet(change, withReplaced(change.state, { ...restored, backups: [...others.backups, chosen] }, chosen));
  addEvent(change, 'backup.chosen', set, `${set} continues from backup ${root}`);
  return OK;
}

/** Ranks a backup that an operator chose or imported above everything that the slot's last generation wrote. */
function rankOfChosen(
  newest: BackupRecord | undefined,
  { epoch, g }: Generation,
): Pick<BackupRecord, 'generation' | 'sequence' | 'chosen'> {
  const generation = { epoch, g };
  const sequence = newest !== undefined && sameGeneration(newest.generation, generation) ? newest.sequence + 1 : 1;
  return { generation, sequence, chosen: true };
}

function refuseIfRunning({ task, slot }: TaskSlot): Refusal | undefined {
  if (task.desired !== 'running' || hasEnded(slot)) return undefined;
  return refused('refused', `task ${task.spec.name} is running; stop it first: task-org stop ${task.spec.name}`);
}

function recordImport(change: Change, set: DataSetId, taskId: TaskRecord['id'], backup: TakenBackup): ApplyResult {
  const owner = ownerOf(change.state, set);
  if (owner?.task.id !== taskId) return refused('not_found', `no task has the data ${set} now`);
  const { task, slot } = owner;
  if (task.spec.backup === undefined) return refused('refused', `task ${task.spec.name} has no backup`);
  const busy = refuseIfRunning(owner);
  if (busy !== undefined) return busy;
  const known = change.state.dataSets.get(set) ?? { id: set, taskId, backups: [], branches: [] };
  const newest = newestBackup(known);
  if (newest?.root === backup.root)
    return mayHaveNewerWrites(change.state, newest, owner) ? continueFrom(change, set, backup.root, '') : OK;
  const imported = { ...backup, ...rankOfChosen(newest, slot.generation) };
  const replaced = withReplaced(change.state, takenOverBy(change.state, task, known), imported);
  const done = addNewest(change, keepOf(task), replaced, imported);
  if (done.ok) addEvent(change, 'backup.chosen', set, `${set} continues from data that an operator imported`);
  return done;
}

const hasEnded = ({ state }: SlotRecord): boolean => state.kind === 'finished' || state.kind === 'failed';

export function nextBase(state: ClusterState, task: TaskRecord, slot: number): DataBase | undefined {
  if (task.spec.backup === undefined) return undefined;
  const newest = newestBackup(state.dataSets.get(dataSetOf(task.spec.name, slot)));
  return newest === undefined ? undefined : baseOf(newest);
}

/** All data sets under a task's name, including those of slots that it no longer has. */
export function dataSetsOf(state: ClusterState, taskName: string): DataSetRecord[] {
  const sets: DataSetRecord[] = [];
  for (let slot = 0; slot < LIMITS.replicasPerTask; slot++) {
    const set = state.dataSets.get(dataSetOf(taskName, slot));
    if (set !== undefined) sets.push(set);
  }
  return sets;
}

/** Refuses a task that would exceed the limit on data sets. Those of removed tasks are never dropped to fit it. */
export function checkDataSetLimit(state: ClusterState, spec: TaskSpec): Refusal | undefined {
  if (spec.backup === undefined || state.dataSets.size + spec.replicas <= LIMITS.dataSets) return undefined;
  const known = dataSetsOf(state, spec.name).filter((s) => partsOfDataSet(s.id).slot < spec.replicas).length;
  return state.dataSets.size + spec.replicas - known <= LIMITS.dataSets ? undefined : tooManySets();
}
