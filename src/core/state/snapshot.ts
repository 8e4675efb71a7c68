import type { DataSetId, DataSetRecord } from '#model/backups.ts';
import type { LogIndex, NodeId, TaskId } from '#model/ids.ts';
import type {
  ClusterEvent,
  ClusterRecord,
  Decision,
  InvitationRecord,
  PeerRecord,
  SlotRecord,
  SubmissionVerdict,
  TaskRecord,
} from '#model/records.ts';
import { indexSlot, reindexData } from './change.ts';
import { Heap } from '../heap.ts';
import {
  CLUSTER_KEY,
  dataKey,
  decisionKey,
  eventKey,
  invitationKey,
  peerKey,
  settingKey,
  slotKey,
  splitKey,
  type TaskMeta,
  taskKey,
  taskMeta,
  VERSION_KEY,
  verdictKey,
} from './keys.ts';
import type { ClusterState, StatePut } from './types.ts';
import { clusterVersion, requireSupported, UpgradeRequired, VERSION_SETTING } from '#model/cluster-version.ts';
import { KERNEL_CATALOG } from './catalog.ts';
import { tableOf } from './descriptors.ts';

// Converts the replicated state to the key-value pairs of the store and of snapshots, and back. Indexes are rebuilt.

/** The order is total, so two peers that built the heap differently still forget in the same order. */
const isForgottenBefore = (a: SubmissionVerdict, b: SubmissionVerdict): boolean =>
  a.forgetAt < b.forgetAt || (a.forgetAt === b.forgetAt && a.id < b.id);

export function createState(catalog = KERNEL_CATALOG): ClusterState {
  return {
    catalog,
    tables: new Map(),
    cluster: undefined,
    peers: new Map(),
    invitations: new Map(),
    tasks: new Map(),
    taskNames: new Map(),
    dataSets: new Map(),
    verdicts: new Map(),
    settings: new Map(),
    events: [],
    applied: 0 as LogIndex,
    assignments: new Map(),
    openSlots: new Map(),
    pendingSlots: new Map(),
    closedSlots: new Map(),
    dataSetsByHolder: new Map(),
    peerNames: new Map(),
    forgetting: new Heap(isForgottenBefore),
  };
}

/** All durable pairs: the kernel's, then the features', each in key order. Equals the result of replaying every put. */
export function* dumpState(state: ClusterState): Generator<StatePut> {
  if (state.cluster !== undefined) yield { key: CLUSTER_KEY, value: state.cluster };
  for (const id of sorted(state.dataSets)) yield { key: dataKey(id), value: state.dataSets.get(id) };
  // One task id may be a prefix of another, so ids are sorted with the slash that follows them in a key.
  const taskIds = [...state.tasks.keys()].sort((a, b) => compare(`${a}/`, `${b}/`));
  for (const id of taskIds)
    for (const d of state.tasks.get(id)?.decisions ?? []) yield { key: decisionKey(id, d), value: d };
  for (const event of state.events) yield { key: eventKey(event), value: event };
  for (const id of sorted(state.invitations)) yield { key: invitationKey(id), value: state.invitations.get(id) };
  for (const id of sorted(state.peers)) yield { key: peerKey(id), value: state.peers.get(id) };
  for (const key of sorted(state.settings)) yield { key: settingKey(key), value: state.settings.get(key) };
  for (const id of taskIds)
    for (const slot of state.tasks.get(id)?.slots ?? []) yield { key: slotKey(id, slot.slot), value: slot };
  for (const id of sorted(state.tasks)) yield { key: taskKey(id), value: taskMeta(state.tasks.get(id) as TaskRecord) };
  for (const id of sorted(state.verdicts)) yield { key: verdictKey(id), value: state.verdicts.get(id) };
  if (state.cluster?.version !== undefined) yield { key: VERSION_KEY, value: state.cluster.version };
  for (const prefix of sorted(state.tables)) {
    const table = tableOf(state, prefix);
    for (const id of sorted(table)) yield { key: `${prefix}/${id}`, value: table.get(id) };
  }
}

const compare = (a: string, b: string): number => (a < b ? -1 : a > b ? 1 : 0);
const sorted = <K extends string>(map: ReadonlyMap<K, unknown>): K[] => [...map.keys()].sort(compare);

/**
 * Inverse of dumpState. Accepts pairs in any order, skips `null` values and does not copy the others. Throws
 * UpgradeRequired for an unknown kind of record, because a partial state would be unsafe.
 */
export function restoreState(pairs: Iterable<StatePut>, applied: LogIndex, catalog = KERNEL_CATALOG): ClusterState {
  const state = createState(catalog);
  state.applied = applied;
  const metas = new Map<TaskId, TaskMeta>();
  const slots = new Map<string, SlotRecord[]>();
  const decisions = new Map<string, Decision[]>();
  for (const { key, value } of pairs) {
    if (value === null) continue;
    const { prefix: kind, id } = splitKey(key);
    const owner = id.slice(0, Math.max(0, id.lastIndexOf('/')));
    switch (kind) {
      case 'cluster':
        state.cluster = value as ClusterRecord;
        break;
      case 'data':
        state.dataSets.set(id as DataSetId, value as DataSetRecord);
        reindexData(state, undefined, value as DataSetRecord);
        break;
      case 'peer':
        state.peers.set(id as NodeId, value as PeerRecord);
        state.peerNames.set((value as PeerRecord).name, id as NodeId);
        break;
      case 'invitation':
        state.invitations.set(id, value as InvitationRecord);
        break;
      case 'setting':
        state.settings.set(id, value as string);
        break;
      case 'verdict':
        state.verdicts.set(id as TaskId, value as SubmissionVerdict);
        if ((value as SubmissionVerdict).verdict !== 'accepted') state.forgetting.push(value as SubmissionVerdict);
        break;
      case 'event':
        state.events.push(value as ClusterEvent);
        break;
      case 'task':
        metas.set(id as TaskId, value as TaskMeta);
        break;
      case 'slot':
        append(slots, owner, value as SlotRecord);
        break;
      case 'decision':
        append(decisions, owner, value as Decision);
        break;
      case 'version':
        break;
      default:
        if (!catalog.records.has(kind))
          throw new UpgradeRequired(`the state holds a record of an unknown kind: ${key}`);
        tableOf(state, kind).set(id, value);
    }
  }
  restoreVersion(state);
  state.events.sort((a, b) => a.index - b.index);
  for (const [id, meta] of metas) restoreTask(state, id, meta, slots.get(id) ?? [], decisions.get(id) ?? []);
  return state;
}

/** Version 7 stored the entry that raises the cluster version as a plain setting. */
function restoreVersion(state: ClusterState): void {
  const version = Number(state.settings.get(VERSION_SETTING));
  state.settings.delete(VERSION_SETTING);
  if (state.cluster !== undefined && version > clusterVersion(state)) state.cluster = { ...state.cluster, version };
  requireSupported(clusterVersion(state));
}

function restoreTask(
  state: ClusterState,
  id: TaskId,
  meta: TaskMeta,
  slots: SlotRecord[],
  decisions: Decision[],
): void {
  const task: TaskRecord = {
    ...meta,
    slots: slots.sort((a, b) => a.slot - b.slot),
    decisions: decisions.sort((a, b) => a.index - b.index || a.slot - b.slot),
  };
  state.tasks.set(id, task);
  state.taskNames.set(task.spec.name, id);
  for (const slot of task.slots) indexSlot(state, task, slot);
}

function append<T>(map: Map<string, T[]>, key: string, item: T): void {
  const list = map.get(key);
  if (list === undefined) map.set(key, [item]);
  else list.push(item);
}
