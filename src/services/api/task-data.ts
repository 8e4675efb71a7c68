import { excludedFrom } from '#core/backup/exclusions.ts';
import { backupsOnlyOn } from '#core/backup/history-loss.ts';
import {
  expectedRecoveryMs,
  imageFetchMs,
  lastStartUp,
  leaseWaitMs,
  recoveryMs,
} from '#core/backup/recovery-estimate.ts';
import { copiesOf } from '#core/backup/whole-backups.ts';
import type { WhatIfView } from '#core/master/what-if.ts';
import type { Peer } from '#core/peer/peer.ts';
import { dataSetLocation } from '#core/state/data-location.ts';
import { peerName, withNames } from '#core/state/peer-name.ts';
import type { PeerDriver } from '#driver/peer-driver.ts';
import { checkFailure } from '#model/backup-checks.ts';
import { type DataSetId, type DataSetRecord, dataSetOf, newestBackup, partsOfDataSet } from '#model/backups.ts';
import { type ReplicaFact, standbyPercent } from '#model/facts.ts';
import { summarize } from '#model/history-loss.ts';
import type { NodeId } from '#model/ids.ts';
import type { SlotRecord, TaskRecord } from '#model/records.ts';
import { isOffsiteOnly } from '#model/task-spec.ts';
import type { LastBackup } from '#ports/task-backups.ts';
import { viewHolds, viewThinning } from './backup-marks.ts';
import { viewLostWrites } from './lost-writes.ts';
import { hasMajorityWithout } from './quorum.ts';
import type { TaskDataView } from './schemas-data.ts';
import { inTask } from '#model/data-paths.ts';
import { mountPointsOf } from './mount-points.ts';

// What would survive if a slot's machine died now, from the records and the latest reports of the machines that run replicas.

export type LastLooks = ReadonlyMap<DataSetId, LastBackup>;
export type Sight = Pick<Peer, 'self' | 'state' | 'members' | 'facts'>;

export const isThere =
  (peer: Pick<Peer, 'self' | 'members'>) =>
  (id: NodeId): boolean =>
    id === peer.self || peer.members().get(id)?.status === 'alive';

export const whatIfView = (driver: PeerDriver): WhatIfView => ({
  ...driver.clusterView(),
  voters: driver.peer.consensus().membership.voters,
  hasMajorityWithout: (node) => hasMajorityWithout(driver.peer, node),
});

const checksOf = (comparedAt: number | null, comparedError: string, held: NonNullable<TaskDataView['held']>) => ({
  ...(comparedAt !== null && { comparedAt }),
  ...(comparedError !== '' && { comparedError }),
  ...(held.length > 0 && { held }),
});

const leftOutOf = (directories: readonly string[]): Partial<TaskDataView> =>
  directories.length > 0 ? { leftOutDirectories: [...new Set(directories)] } : {};

function historyOf(task: TaskRecord | undefined): Partial<TaskDataView> {
  const history = task?.spec.backup?.history;
  return { ...(history && { history }), ...(isOffsiteOnly(task?.spec) && { copiesWanted: 0 }) };
}

function outOfReach(peer: Sight, sets: readonly (DataSetRecord | undefined)[]): Partial<TaskDataView> {
  const [state, isAlive] = [peer.state(), isThere(peer)];
  const away = [...state.peers.keys()].filter((id) => !isAlive(id));
  const backups = away.length === 0 ? [] : sets.flatMap((set) => backupsOnlyOn(state, set, (id) => away.includes(id)));
  if (backups.length === 0) return {};
  const holders = away.filter((id) => backups.some((one) => one.holders.includes(id)));
  return { outOfReach: { ...summarize(backups), nodes: holders.map((id) => peerName(state, id)).sort() } };
}

/** A replicated volume is not restored: another in-sync copy takes over, or the task waits. */
function recoveryMsOf(
  peer: Sight,
  set: DataSetId,
  known: DataSetRecord | undefined,
  task: TaskRecord | undefined,
  look: LastBackup | undefined,
): number | null {
  const data = dataSetLocation(peer.state(), set);
  const { slot } = partsOfDataSet(set);
  const leaseMs = task === undefined ? 0 : leaseWaitMs(peer.state(), task, slot);
  const startUp = task && lastStartUp(peer.state(), task, slot);
  const percentOn = (node: NodeId): number => standbyPercent(peer.facts().get(node), set);
  const holders = (data.kind === 'backup' ? (data.newest?.holders ?? []) : data.intact).filter(isThere(peer));
  const record = task?.slots[slot]?.state;
  const current = record?.kind === 'assigned' ? record.node : undefined;
  const successors = data.kind === 'backup' && look?.standbys?.size ? [...look.standbys.keys()] : holders;
  const fetchMs = successors.flatMap((node) =>
    task && node !== current ? imageFetchMs(task.spec, peer.facts().get(node)) : [],
  );
  // Among the machines with the data, placement prefers one with the image.
  const imageMs = fetchMs.length === 0 ? 0 : Math.min(...fetchMs);
  if (data.kind === 'replicated')
    return holders.length < 2 ? null : imageMs + recoveryMs(leaseMs, 'ready', 0, { ...known, startUp });
  const restoreMs = expectedRecoveryMs(known && { ...known, startUp }, leaseMs, look?.standbys, percentOn);
  return restoreMs === null ? null : imageMs + restoreMs;
}

/** `task` undefined: it was removed. */
export function viewSlotData(
  peer: Sight,
  looks: LastLooks,
  set: DataSetId,
  known: DataSetRecord | undefined,
  task: TaskRecord | undefined,
): TaskDataView {
  const newest = newestBackup(known);
  const look = looks.get(set);
  const failure = checkFailure(known?.compared);
  // Nothing has changed since the newest backup when its machine has looked since.
  const recoveryPointAt = newest === undefined ? null : Math.max(newest.at, look?.at ?? 0);
  return {
    recoveryPointAt,
    ...(look?.isFinal && { final: true }),
    ...(look?.isOverdue && { overdue: true }),
    ...(look?.progress && { progress: look.progress }),
    ...copiesOf(
      { state: peer.state(), facts: peer.facts(), isAlive: isThere(peer) },
      newest,
      task === undefined || (known && task.spec.group) ? known?.hostPath?.policy : (task.spec.backup ?? { copies: 0 }),
      known,
    ),
    ...historyOf(task),
    verifiedAt: known?.verified?.at ?? null,
    verifiedError: known?.verified?.error ?? '',
    ...checksOf(
      known?.compared?.at ?? null,
      failure && inTask(failure, mountPointsOf(peer.state(), task)),
      viewHolds(known),
    ),
    ...leftOutOf(
      known?.compared?.leftOutDirectories?.map((one) => inTask(one, mountPointsOf(peer.state(), task))) ?? [],
    ),
    drilledAt: known?.drilled?.at ?? null,
    drilledError: known?.drilled?.error ?? '',
    recoveryMs: known?.hostPath ? null : recoveryMsOf(peer, set, known, task, look),
    branches: known?.branches.length ?? 0,
    ...viewLostWrites(peer.state(), [known]),
    error: withNames(peer.state(), look?.error ?? ''),
  };
}

/** Whether the slot is known to have no data: it never had a machine, or has neither started nor been backed up. */
export function hasNoDataYet(peer: Sight, task: TaskRecord, slot: SlotRecord, replica?: ReplicaFact): boolean {
  const set = dataSetOf(task.spec.name, slot.slot);
  if (peer.state().dataSets.has(set) || dataSetLocation(peer.state(), set).kind === 'replicated') return false;
  if (slot.state.kind === 'pending') return slot.generation.g === 0 || slot.state.neverHeld === true;
  // Only the lack of a backup tells a first start from a later one, so the policy must have applied from the beginning.
  const isFirstStart = task.spec.backup !== undefined && task.specVersion === 1 && slot.restore === undefined;
  if (task.decisions.some(({ what, cause }) => what === 'closed' && cause?.kind !== 'cannot-run')) return false;
  return isFirstStart && replica?.startedAt === null && replica.exitCode === null && replica.restarts === 0;
}

/** `excluded`, if the task's constraints leave no second machine for its data. */
function leftAlone(peer: Sight, { spec }: TaskRecord): Pick<TaskDataView, 'excluded'> {
  const state = peer.state();
  const excluded = excludedFrom({ state, facts: peer.facts() }, dataSetOf(spec.name, 0));
  const names = excluded.flatMap((id) => (state.peers.get(id)?.witness ? [] : peerName(state, id))).sort();
  return names.length > 0 && state.peers.size - excluded.length < 2 ? { excluded: names } : {};
}

/** Of all its slots that have data the worst; null for a task without backup. */
export function viewTaskData(peer: Sight, looks: LastLooks, task: TaskRecord): TaskDataView | null {
  if (task.spec.backup === undefined || task.slots.length === 0) return null;
  const withData = task.slots.filter((slot) => !hasNoDataYet(peer, task, slot));
  const views = (withData.length > 0 ? withData : task.slots).map((s) => {
    const set = dataSetOf(task.spec.name, s.slot);
    return viewSlotData(peer, looks, set, peer.state().dataSets.get(set), task);
  });
  const worst = <T>(of: (v: TaskDataView) => T | null, pick: (...all: number[]) => number): number | null => {
    const all = views.map(of);
    return all.includes(null) ? null : pick(...(all as number[]));
  };
  const sets = task.slots.map(({ slot }) => peer.state().dataSets.get(dataSetOf(task.spec.name, slot)));
  const progress = views.find((v) => v.progress)?.progress;
  return {
    recoveryPointAt: worst((v) => v.recoveryPointAt, Math.min),
    ...(views.every((v) => v.final) && { final: true }),
    ...(views.some((v) => v.overdue) && { overdue: true }),
    ...(progress && { progress }),
    copies: Math.min(...views.map((v) => v.copies)),
    copiesWanted: Math.max(...views.map((v) => v.copiesWanted)),
    ...leftAlone(peer, task),
    ...historyOf(task),
    ...outOfReach(
      peer,
      withData.map(({ slot }) => peer.state().dataSets.get(dataSetOf(task.spec.name, slot))),
    ),
    verifiedAt: worst((v) => v.verifiedAt, Math.min),
    verifiedError: views.map((v) => v.verifiedError).find((e) => e !== '') ?? '',
    ...checksOf(
      worst((v) => v.comparedAt ?? null, Math.min),
      views.find((v) => v.comparedError)?.comparedError ?? '',
      views.flatMap((v) => v.held ?? []),
    ),
    ...leftOutOf(views.flatMap((v) => v.leftOutDirectories ?? [])),
    ...viewThinning(sets, task),
    drilledAt: worst((v) => v.drilledAt, Math.min),
    drilledError: views.map((v) => v.drilledError).find((e) => e !== '') ?? '',
    recoveryMs: worst((v) => v.recoveryMs, Math.max),
    branches: views.reduce((sum, v) => sum + v.branches, 0),
    ...viewLostWrites(peer.state(), sets),
    error: views.map((v) => v.error).find((e) => e !== '') ?? '',
  };
}
