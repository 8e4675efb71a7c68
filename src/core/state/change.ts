import { type BackupRecord, type DataSetRecord, partsOfDataSet } from '#model/backups.ts';
import type { NodeId, TaskId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import type { ClusterEvent, Decision, PeerRecord, SlotRecord, SubmissionVerdict, TaskRecord } from '#model/records.ts';
import { dataKey, decisionKey, eventKey, peerKey, slotKey, taskKey, taskMeta, verdictKey } from './keys.ts';
import type { Change, ClusterState, SlotRef, SlotText } from './types.ts';
import { updateLinks } from './groups.ts';
import { discardVolume } from './replicated-volumes.ts';

// The write operations for applying a command. Each updates a map, its indexes and the durable puts together. Records
// are replaced and never mutated, because the store writes the puts later.

export const slotText = (taskId: TaskId, slot: number): SlotText => `${taskId}/${slot}`;

/** Events are keyed by log index, so a command has at most one: a later call replaces the earlier event. */
export function addEvent(
  change: Change,
  type: string,
  subject: string,
  message: string,
  details: Pick<ClusterEvent, 'restore'> = {},
): void {
  const event: ClusterEvent = { index: change.index, at: change.at, type, subject, message, ...details };
  if (change.events.pop() !== undefined) change.state.events.pop();
  change.state.events.push(event);
  change.events.push(event);
  change.puts.set(eventKey(event), event);
  while (change.state.events.length > LIMITS.eventsKept)
    change.puts.set(eventKey(change.state.events.shift() as ClusterEvent), null);
}

export function putPeer(change: Change, record: PeerRecord): void {
  const before = change.state.peers.get(record.nodeId);
  if (before !== undefined) change.state.peerNames.delete(before.name);
  change.state.peers.set(record.nodeId, record);
  change.state.peerNames.set(record.name, record.nodeId);
  change.puts.set(peerKey(record.nodeId), record);
  change.peersChanged = true;
}

export function deletePeer(change: Change, record: PeerRecord): void {
  change.state.peers.delete(record.nodeId);
  change.state.peerNames.delete(record.name);
  change.puts.set(peerKey(record.nodeId), null);
  change.peersChanged = true;
}

/** Replaces a task's record, or removes it if `after` is undefined. Writes only the parts that differ. */
export function putTask(change: Change, before: TaskRecord | undefined, after: TaskRecord | undefined): void {
  const id = (after ?? before)?.id;
  if (id === undefined) return;
  change.tasks.add(id);
  if (after === undefined) change.state.tasks.delete(id);
  else change.state.tasks.set(id, after);
  putTaskName(change.state, before, after);
  updateLinks(change.state, before?.spec, after?.spec);
  putTaskMeta(change, id, before, after);
  const slots = Math.max(before?.slots.length ?? 0, after?.slots.length ?? 0);
  const sameDesire = before?.desired === after?.desired;
  for (let i = 0; i < slots; i++) {
    const old = before?.slots[i];
    const now = after?.slots[i];
    if (old === now && sameDesire) continue;
    if (old !== now) change.puts.set(slotKey(id, i), now ?? null);
    unindexSlot(change.state, id, old);
    if (after !== undefined) indexSlot(change.state, after, now);
  }
  putDecisions(change, id, before?.decisions ?? [], after?.decisions ?? []);
}

function putTaskName(state: ClusterState, before: TaskRecord | undefined, after: TaskRecord | undefined): void {
  if (before?.spec.name === after?.spec.name) return;
  if (before !== undefined) state.taskNames.delete(before.spec.name);
  if (after !== undefined) state.taskNames.set(after.spec.name, after.id);
}

/** Slots and decisions are records of their own. */
function hasSameMeta(before: TaskRecord, after: TaskRecord): boolean {
  const fields = Object.keys({ ...before, ...after }) as (keyof TaskRecord)[];
  return fields.every((field) => field === 'slots' || field === 'decisions' || before[field] === after[field]);
}

function putTaskMeta(change: Change, id: TaskId, before: TaskRecord | undefined, after: TaskRecord | undefined): void {
  if (after === undefined) change.puts.set(taskKey(id), null);
  else if (before === undefined || !hasSameMeta(before, after)) change.puts.set(taskKey(id), taskMeta(after));
}

/** `after` is `before` with some decisions removed and new ones appended. */
function putDecisions(change: Change, id: TaskId, before: readonly Decision[], after: readonly Decision[]): void {
  if (before === after) return;
  let kept = 0;
  for (const d of before) {
    if (d === after[kept]) kept++;
    else change.puts.set(decisionKey(id, d), null);
  }
  for (const d of after.slice(kept)) change.puts.set(decisionKey(id, d), d);
}

export function indexSlot(state: ClusterState, task: TaskRecord, slot: SlotRecord | undefined): void {
  if (slot === undefined) return;
  const text = slotText(task.id, slot.slot);
  const ref: SlotRef = { taskId: task.id, slot: slot.slot };
  if (slot.state.kind === 'assigned') {
    const { node } = slot.state;
    const ofNode = state.assignments.get(node) ?? new Map<SlotText, SlotRef>();
    state.assignments.set(node, ofNode.set(text, ref));
    state.openSlots.set(text, ref);
  } else if (task.desired === 'running') {
    if (slot.state.kind === 'pending') state.pendingSlots.set(text, ref);
    else if (slot.state.kind === 'closed') state.closedSlots.set(text, ref);
  }
}

function unindexSlot(state: ClusterState, id: TaskId, slot: SlotRecord | undefined): void {
  if (slot === undefined) return;
  const text = slotText(id, slot.slot);
  state.openSlots.delete(text);
  state.pendingSlots.delete(text);
  state.closedSlots.delete(text);
  if (slot.state.kind !== 'assigned') return;
  const ofNode = state.assignments.get(slot.state.node);
  ofNode?.delete(text);
  if (ofNode?.size === 0) state.assignments.delete(slot.state.node);
}

export type DecisionDraft = Pick<
  Decision,
  'slot' | 'what' | 'generation' | 'node' | 'reason' | 'cause' | 'evidence' | 'restore' | 'outage'
>;
/** `slot` of a decision about the task as a whole. */
export const WHOLE_TASK = -1;

/** Returns the task with the decisions appended to its history, which drops the oldest at its limit. */
export function decided(change: Change, task: TaskRecord, ...drafts: readonly DecisionDraft[]): TaskRecord {
  const added = drafts.map((d): Decision => ({ ...d, at: change.at, index: change.index, by: change.by }));
  return { ...task, decisions: [...task.decisions, ...added].slice(-LIMITS.decisionsPerTask) };
}

export function withSlot(task: TaskRecord, slot: SlotRecord): TaskRecord {
  return { ...task, slots: task.slots.with(slot.slot, slot) };
}

export function putDataSet(change: Change, set: DataSetRecord): void {
  reindexData(change.state, change.state.dataSets.get(set.id), set);
  change.state.dataSets.set(set.id, set);
  change.puts.set(dataKey(set.id), set);
  change.dataSets.add(set.id);
}

export function deleteDataSet(change: Change, set: DataSetRecord): void {
  change.trash?.keep('data', set.id, set);
  reindexData(change.state, change.state.dataSets.get(set.id), undefined);
  change.state.dataSets.delete(set.id);
  change.puts.set(dataKey(set.id), null);
  change.dataSets.add(set.id);
  if (!change.state.taskNames.has(partsOfDataSet(set.id).taskName)) discardVolume(change, set.id);
}

const isStoredOn = (set: DataSetRecord | undefined, node: NodeId): boolean =>
  set !== undefined && [set.backups, set.branches].some((kept) => kept.some((b) => b.holders.includes(node)));

/** Updates the `dataSetsByHolder` index. Skips backups that are in both records, which is usually all but one or two. */
export function reindexData(
  state: ClusterState,
  before: DataSetRecord | undefined,
  after: DataSetRecord | undefined,
): void {
  const id = (after ?? before)?.id;
  if (id === undefined) return;
  for (const list of ['backups', 'branches'] as const) {
    const old: readonly BackupRecord[] = before?.[list] ?? [];
    const now: readonly BackupRecord[] = after?.[list] ?? [];
    if (old === now) continue;
    for (const backup of now) {
      if (old.includes(backup)) continue;
      for (const node of backup.holders) {
        const sets = state.dataSetsByHolder.get(node);
        if (sets === undefined) state.dataSetsByHolder.set(node, new Set([id]));
        else sets.add(id);
      }
    }
    for (const backup of old) {
      if (now.includes(backup)) continue;
      for (const node of backup.holders) {
        if (isStoredOn(after, node)) continue;
        const sets = state.dataSetsByHolder.get(node);
        sets?.delete(id);
        if (sets?.size === 0) state.dataSetsByHolder.delete(node);
      }
    }
  }
}

/** Records the outcome of a submission. Only `refused` and `removed` verdicts expire, and those are final. */
export function putVerdict(change: Change, verdict: SubmissionVerdict): void {
  change.state.verdicts.set(verdict.id, verdict);
  change.puts.set(verdictKey(verdict.id), verdict);
  if (verdict.verdict !== 'accepted') change.state.forgetting.push(verdict);
}

/** Limits the work per command; later commands forget the rest. */
const FORGOTTEN_PER_COMMAND = 64;

/** Deletes expired verdicts by the command's timestamp, so that every peer deletes the same ones at the same index. */
export function forgetVerdicts(change: Change): void {
  for (let i = 0; i < FORGOTTEN_PER_COMMAND; i++) {
    const verdict = change.state.forgetting.first();
    if (verdict === undefined || verdict.forgetAt > change.at) return;
    change.state.forgetting.removeFirst();
    change.state.verdicts.delete(verdict.id);
    change.puts.set(verdictKey(verdict.id), null);
  }
}
