import { activeVolume, replicatedVolumes } from '#core/state/replicated-volumes.ts';
import { needOfTasks } from '#model/needs.ts';
import { keptForOf } from '#model/kept-backups.ts';
import { copiesOf } from '#core/backup/whole-backups.ts';
import type { WhatIf } from '#core/master/what-if.ts';
import type { Peer } from '#core/peer/peer.ts';
import { dataSetsOf } from '#core/state/apply-data.ts';
import { isInUse } from '#core/state/host-path-data.ts';
import { lastHolder } from '#core/state/apply-slots.ts';
import { dataLocation } from '#core/state/data-location.ts';
import {
  type BackupRecord,
  type BranchRecord,
  type DataSetId,
  dataSetOf,
  type DataSetRecord,
  type Drill,
  newestBackup,
  partsOfDataSet,
  snapshotsOf,
} from '#model/backups.ts';
import { expectNoTestStack } from './expect-no-test-stack.ts';
import { hasCode, TaskOrgError } from '#model/errors.ts';
import { formatGeneration } from '#model/generation.ts';
import { volumesOf } from '#model/image-volumes.ts';
import { offsiteOnlyError } from '#model/offsite-only.ts';
import type { TaskRecord } from '#model/records.ts';
import { ownDataVolumes } from '#model/task-mounts.ts';
import { isOffsiteOnly } from '#model/task-spec.ts';
import { isInTestStack } from '#model/test-stacks.ts';
import { UNDO_POINT_MS } from '#model/undo-points.ts';
import type { FeatureViews } from './feature-views.ts';
import { isPartOf } from './find-task.ts';
import type { BackupView, DrillView, VolumeView, WhatIfView } from './schemas-data.ts';
import { isThere, type LastLooks, viewSlotData } from './task-data.ts';
import { isOnlyThere } from './host-path-text.ts';
import { hostPathFields, viewHostPaths } from './views-host-paths.ts';
import { dataOwner, findTask, named, nodeName } from './views.ts';

// Backups, branches and data sets as people and programs see them, and found by what they type.

/** The data of one slot, of a living task or of a removed one. */
export interface SlotData {
  readonly id: DataSetId;
  readonly set: DataSetRecord | undefined;
  readonly task: TaskRecord | undefined;
  readonly slot: number;
}

function slotData(peer: Peer, id: DataSetId): SlotData {
  const { taskName, slot } = partsOfDataSet(id);
  const taskId = peer.state().taskNames.get(taskName);
  const task = taskId === undefined ? undefined : peer.state().tasks.get(taskId);
  return { id, set: peer.state().dataSets.get(id), task: task?.slots[slot] === undefined ? undefined : task, slot };
}

/** With `history: offsite`, a removed task leaves a replicated volume and no data set. */
const volumesInUse = (peer: Peer): DataSetId[] =>
  ([...replicatedVolumes.all(peer.state()).keys()] as DataSetId[]).filter((id) => activeVolume(peer.state(), id));

/** Data sets, and slots of living tasks that have data but no backup yet. */
export function allSlotData(peer: Peer): SlotData[] {
  const ids = new Set([...peer.state().dataSets.keys(), ...volumesInUse(peer)]);
  for (const { spec, slots, imageVolumes } of peer.state().tasks.values())
    if (
      !isInTestStack(spec) &&
      (spec.backup !== undefined || ownDataVolumes(spec).length > 0 || imageVolumes !== undefined)
    )
      for (const { slot } of slots) ids.add(dataSetOf(spec.name, slot));
  const byName = new Intl.Collator('en', { numeric: true });
  return [...ids].sort(byName.compare).map((id) => slotData(peer, id));
}

/** Of a task (name, id, part of an id; also a removed one's name), all slots; of `TASK.SLOT`, that one. Throws not_found. */
export function findSlots(peer: Peer, text: string): SlotData[] {
  const state = peer.state();
  const slotsOf = ({ spec, slots }: TaskRecord): SlotData[] => {
    if (isInTestStack(spec)) expectNoTestStack(state, spec.stack);
    return slots.map((s) => slotData(peer, dataSetOf(spec.name, s.slot)));
  };
  // Data is kept by name, so every exact name wins over a task id.
  const namedId = state.taskNames.get(text);
  if (namedId !== undefined) return slotsOf(findTask(peer, namedId));
  const one = slotData(peer, text as DataSetId);
  if (one.set !== undefined || one.task !== undefined || activeVolume(state, one.id)) return [one];
  const left = volumesInUse(peer).filter((id) => partsOfDataSet(id).taskName === text);
  const removed = new Set([...dataSetsOf(state, text).map(({ id }) => id), ...left]);
  if (removed.size > 0) return [...removed].map((id) => slotData(peer, id));
  try {
    return slotsOf(findTask(peer, text));
  } catch (error) {
    if (!hasCode(error, 'not_found')) throw error;
  }
  throw new TaskOrgError('not_found', `no task ${text}, and no data of one`, { hint: 'task-org volume ls lists them' });
}

/** The one slot that is meant. Throws invalid_input where there are several. */
export function findSlot(peer: Peer, text: string): SlotData {
  const found = findSlots(peer, text);
  const [one] = found;
  if (one === undefined) throw new TaskOrgError('not_found', `task ${text} has no replicas`);
  if (found.length === 1) return one;
  throw new TaskOrgError('invalid_input', `${text} has ${found.length} replicas, each with data of its own`, {
    hint: `name one of them: ${one.id}`,
  });
}

/** A backup or branch by its id, or a unique start or end of it; undefined text: the newest. */
export function findBackup({ id, set, task }: SlotData, text: string | undefined): BackupRecord {
  const all = snapshotsOf(set);
  const newest = newestBackup(set);
  if (text === undefined) {
    if (newest !== undefined) return newest;
    if (task !== undefined && isOffsiteOnly(task.spec)) throw offsiteOnlyError(task.spec.name);
    throw new TaskOrgError('not_found', `${id} has no backup yet`, { hint: 'task-org backup now TASK' });
  }
  const exact = all.find((b) => b.root === text);
  const hits = all.filter((b) => isPartOf(text, b.root));
  const found = exact ?? (hits.length === 1 ? hits[0] : undefined);
  if (found !== undefined) return found;
  const group = task?.spec.group;
  const hint = group ? `name its group's owner ${group} instead` : `task-org backup ls ${id}`;
  throw hits.length > 1
    ? new TaskOrgError('invalid_input', `${text} is the start or end of ${hits.length} ids`, { hint })
    : new TaskOrgError('not_found', `${id} has no backup or branch ${text}`, { hint });
}

function branchFields(branch: BranchRecord): Partial<BackupView> {
  const { setAsideAt, isUndoPoint, replacedBy, pinned, differs, isSeen } = branch;
  return {
    ...(setAsideAt !== undefined && { setAsideAt }),
    ...(isUndoPoint && { isUndoPoint }),
    ...(replacedBy && { replacedBy }),
    ...(isUndoPoint && !pinned && setAsideAt !== undefined && { expiresAt: setAsideAt + UNDO_POINT_MS }),
    ...(differs && { differs }),
    ...(isSeen && { isSeen }),
  };
}

export function viewBackups(peer: Peer, { id, set, task, slot }: SlotData): BackupView[] {
  if (set === undefined) return [];
  const { taskName } = partsOfDataSet(id);
  const cluster = { state: peer.state(), facts: peer.facts(), isAlive: isThere(peer) };
  const all = [...set.backups.toReversed(), ...set.branches.toReversed()];
  const view = (b: BackupRecord | BranchRecord): BackupView => {
    const { copies, copiesWanted } = copiesOf(cluster, b, task?.spec.backup ?? set.hostPath?.policy, set);
    return {
      id: b.root,
      set: id,
      task: taskName,
      slot,
      kind: 'reason' in b ? 'branch' : 'backup',
      pinned: b.pinned !== undefined,
      ...keptForOf(b.pinned),
      newest: b === newestBackup(set),
      ...(b === newestBackup(set) && b.chosen && all.some(({ at }) => at > b.at) && { restored: true }),
      at: b.at,
      ...(b.restoredAt !== undefined && { restoredAt: b.restoredAt }),
      ...('reason' in b && branchFields(b)),
      ...(b.spanMs !== undefined && { spanMs: b.spanMs }),
      source: nodeName(peer, b.source),
      holders: b.holders.map((h) => nodeName(peer, h)).sort(),
      copies,
      copiesWanted,
      underReplicated: copies < copiesWanted,
      files: b.files,
      sizeBytes: b.sizeBytes,
      newBytes: b.newBytes,
      ...(b.leftOut !== undefined && { leftOut: b.leftOut }),
      ...(b.held && { held: b.held.reason }),
      generation: named(peer, formatGeneration(b.generation)),
      reason: 'reason' in b ? named(peer, b.reason) : '',
    };
  };
  return all.map(view);
}

export function viewVolume(
  peer: Peer,
  looks: LastLooks,
  views: FeatureViews,
  { id, set, task, slot }: SlotData,
): VolumeView {
  const slotState = task?.slots[slot]?.state;
  const hostPath = set?.hostPath;
  const newest = newestBackup(set);
  return {
    id,
    task: partsOfDataSet(id).taskName,
    slot,
    removed: task === undefined && !(hostPath && isInUse(peer.state(), hostPath)),
    ...(hostPath && { hostPath: { path: hostPath.path, node: nodeName(peer, hostPath.node) } }),
    volumes: (task === undefined ? [] : volumesOf(task)).map(({ name, path }) => ({ name, path })),
    node: slotState?.kind === 'assigned' ? nodeName(peer, slotState.node) : null,
    files: newest?.files ?? 0,
    sizeBytes: newest?.sizeBytes ?? 0,
    backups: set?.backups.length ?? 0,
    ...viewSlotData(peer, looks, id, set, task),
    ...(task && views.slotFields(task, slot)),
    ...views.volumeFields(id, task),
  };
}

export const viewDrill = (peer: Peer, set: DataSetId, { root, by, error, ...rest }: Drill): DrillView => ({
  set,
  backup: root,
  node: nodeName(peer, by),
  ...rest,
  ok: error === '',
  error: named(peer, error),
});

/** The slots that ran last on the named machine, have stopped, and left data there that has no backup. */
function idleWithoutBackup(peer: Peer, looks: LastLooks, node: string): DataSetId[] {
  const state = peer.state();
  const id = state.peerNames.get(node);
  return [...state.tasks.values()].flatMap((task) => {
    const idle = task.slots.filter((slot) => task.desired === 'stopped' || slot.state.kind !== 'assigned');
    const here = idle.filter((slot) => id !== undefined && lastHolder(task, slot) === id);
    if (here.length === 0) return [];
    const isLost =
      dataLocation(state, task).leftBehind.length > 0 || viewHostPaths(peer, looks, task, here).some(isOnlyThere);
    return isLost ? here.map(({ slot }) => dataSetOf(task.spec.name, slot)) : [];
  });
}

export function viewWhatIf(
  peer: Peer,
  looks: LastLooks,
  node: string,
  found: WhatIf,
  views?: FeatureViews,
): WhatIfView {
  return {
    node,
    majority: found.hasMajority,
    items: found.losses.map((l) => {
      const id = dataSetOf(l.task.spec.name, l.slot);
      const isPerMachine = l.task.spec.managed && l.task.spec.mode === 'global' && l.to === null;
      const onHost = hostPathFields(viewHostPaths(peer, looks, l.task, l.task.slots.slice(l.slot, l.slot + 1)));
      const { containerData } = views?.slotFields(l.task, l.slot) ?? {};
      const needBytes = needOfTasks([l.task]).memoryBytes;
      const owner = l.data === 'none' && l.task.spec.group !== undefined ? dataOwner(peer, l.task) : undefined;
      return {
        task: l.task.spec.name,
        ...(l.task.spec.stack !== undefined && { stack: l.task.spec.stack }),
        slot: l.slot,
        runsOn: l.to === null ? null : nodeName(peer, l.to),
        reason: isPerMachine ? 'needs no replacement: each machine runs its own' : named(peer, l.reason),
        rejections: isPerMachine ? [] : l.rejections.map((r) => named(peer, r.reason)),
        data: l.data === 'none' && onHost.hostPaths ? 'only-there' : l.data,
        ...onHost,
        ...(containerData && { containerData }),
        ...(owner && { dataOwner: owner.spec.name }),
        recoveryPointAt: viewSlotData(peer, looks, id, peer.state().dataSets.get(id), l.task).recoveryPointAt,
        ...(isOffsiteOnly(l.task.spec) && { isOffsiteOnly: true }),
        expectedMs: l.expectedMs,
        ...(needBytes > 0 && { needBytes }),
        ...(l.replacement !== undefined && { replacement: l.replacement }),
      };
    }),
    yields: found.yields.map(({ task, slot, from, yieldsTo, to, reason }) => ({
      task: task.spec.name,
      slot,
      node: nodeName(peer, from),
      yieldsTo,
      runsOn: to === null ? null : nodeName(peer, to),
      reason: named(peer, reason),
    })),
    ...(found.outcomes && {
      plans: found.outcomes.map(({ endpoint: _, tasks: _tasks, reason, replicas, ...rest }) => ({
        ...rest,
        reason: named(peer, reason),
        replicas: replicas.map(({ task: _task, node, ...one }) => ({ ...one, node: node && nodeName(peer, node) })),
      })),
    }),
    onlyThere: [...new Set([...found.onlyThere, ...idleWithoutBackup(peer, looks, node)])],
  };
}
