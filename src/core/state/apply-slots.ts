import { logHasReached } from '#model/cluster-version.ts';
import type { ApplyResult } from '#model/commands.ts';
import { formatGeneration, type Generation, sameBase, sameGeneration } from '#model/generation.ts';
import type { NodeId } from '#model/ids.ts';
import type { PreviousReplica, SlotRecord, SlotState, TaskRecord } from '#model/records.ts';
import { RESTORE_REPORT_VERSION } from '#model/restore-report.ts';
import { isExclusive } from '#model/task-spec.ts';
import { backupWithRelease, nextBase } from './apply-data.ts';
import { addEvent, type DecisionDraft, decided, putTask, withSlot } from './change.ts';
import { canOwnGroup, groupOwner, splitsGroup } from './groups.ts';
import { recordPin } from './host-pins.ts';
import { peerName } from './peer-name.ts';
import { closeVictims, evictionRefusal, slotLabel } from './preemption.ts';
import { hasLost } from './provisional.ts';
import { OK, type Refusal, refused } from './results.ts';
import { shortLeaseFor } from './short-lease.ts';
import type { Change, ClusterState, CommandOf, TaskSlot } from './types.ts';

// Applies the commands that assign, move, close, release and end slots (the numbered instances of a task). Fencing
// invariant: each generation (assignment number) goes to one machine, once, and only while the slot is not assigned.

type SlotCommand = CommandOf<'slot.assign' | 'slot.move' | 'slot.drop' | 'slot.close' | 'slot.release' | 'slot.end'>;
type Found = TaskSlot & { readonly ok: true; readonly label: string };

/** The only generation that the slot's next assignment may have: above all earlier ones, in the cluster's epoch. */
export function nextGeneration(state: ClusterState, slot: SlotRecord): Generation {
  return { epoch: Math.max(state.cluster?.epoch ?? 0, slot.generation.epoch), g: slot.generation.g + 1 };
}

/** The machine that was given the slot's current generation. Undefined if no record shows that any more. */
export function lastHolder(task: TaskRecord, slot: SlotRecord): NodeId | undefined {
  if ('node' in slot.state) return slot.state.node;
  // A pending slot names no machine. Its last assignment does, unless that was trimmed from the task's history.
  const last = task.decisions.findLast((d) => d.slot === slot.slot && d.what === 'assigned');
  return last?.generation && sameGeneration(last.generation, slot.generation) ? (last.node ?? undefined) : undefined;
}

function find(change: Change, command: SlotCommand): Found | Refusal {
  const task = change.state.tasks.get(command.taskId);
  const slot = task?.slots[command.slot];
  if (task === undefined) return refused('not_found', `no task ${command.taskId}`);
  if (slot === undefined) return refused('not_found', `task ${task.spec.name} has no slot ${command.slot}`);
  return { ok: true, task, slot, label: slotLabel(task, slot.slot) };
}

export function slotAssign(change: Change, command: CommandOf<'slot.assign'>): ApplyResult {
  const found = find(change, command);
  if (!found.ok) return found;
  const { task, slot, label } = found;
  const { node, adopts, reason, cause, evidence } = command;
  if (slot.state.kind === 'assigned')
    return refused(
      'stale',
      `slot ${slot.slot} is assigned with generation ${formatGeneration(slot.generation)}; it must be closed first`,
    );
  const next = nextGeneration(change.state, slot);
  if (command.generation.provisional !== undefined || !sameGeneration(command.generation, next)) {
    return refused(
      'stale',
      `the next generation of slot ${slot.slot} is ${formatGeneration(next)}, not ${formatGeneration(command.generation)}`,
    );
  }
  if (task.desired === 'stopped') return refused('refused', `task ${task.spec.name} is stopped`);
  if (slot.state.kind === 'finished' || slot.state.kind === 'failed')
    return refused('refused', `slot ${slot.slot} has ${slot.state.kind}; it runs again when it is restarted`);
  const unfit = whyUnfit(change.state, node) ?? splitsGroup(change.state, task, node);
  if (unfit !== undefined) return refused('refused', unfit);
  const wrong = adoptionFault(task, slot, adopts);
  if (wrong !== undefined) return refused('refused', wrong);
  const stale = evictionRefusal(change.state, task, command);
  if (stale !== undefined) return stale;
  closeVictims(change, task, command);
  recordPin(change, task.spec, slot.slot, node);
  const adopted = adopts === undefined ? {} : { adopted: adopts };
  const base = nextBase(change.state, task, slot.slot);
  const after: SlotRecord = {
    slot: slot.slot,
    generation: next,
    state: {
      kind: 'assigned',
      node,
      at: change.at,
      ...adopted,
      ...(base === undefined ? {} : { base }),
      ...previousOf(change.state, task, slot),
      ...(command.evicts && { evicts: true }),
    },
    ...(adopts === undefined || task.spec.backup === undefined ? {} : { grewFrom: adopts }),
    ...shortLeaseFor(change.state, task, slot),
  };
  putSlot(change, task, after, {
    what: 'assigned',
    node,
    reason,
    ...(cause && { cause }),
    evidence,
  });
  addEvent(change, 'slot.assigned', label, `${label} goes to ${peerName(change.state, node)}: ${reason}`);
  return OK;
}

/** Describes the slot's previous replica, for the restore report of the next one. */
function previousOf(state: ClusterState, task: TaskRecord, slot: SlotRecord): { readonly previous?: PreviousReplica } {
  const { state: slotState, generation } = slot;
  if (task.spec.backup === undefined || slotState.kind !== 'closed' || !logHasReached(state, RESTORE_REPORT_VERSION))
    return {};
  return {
    previous: { node: slotState.node, generation, ...(slotState.released && { released: slotState.released }) },
  };
}

/** Why `adopts` is refused. A caretaker's provisional replica must be based on the slot's last committed generation. */
function adoptionFault(task: TaskRecord, slot: SlotRecord, adopts: Generation | undefined): string | undefined {
  if (adopts === undefined) return undefined;
  if (isExclusive(task.spec)) return `task ${task.spec.name} is exclusive: it has no provisional replicas`;
  if (adopts.provisional === undefined || !sameBase(adopts, slot.generation))
    return `${formatGeneration(adopts)} is not a provisional replica of ${formatGeneration(slot.generation)}`;
  return hasLost(slot, adopts) ? `${formatGeneration(adopts)} was dropped` : undefined;
}

export function slotMove(change: Change, command: CommandOf<'slot.move'>): ApplyResult {
  const found = find(change, command);
  if (!found.ok) return found;
  const { task, slot } = found;
  const { state } = slot;
  if (state.kind !== 'assigned')
    return refused('refused', `slot ${slot.slot} of ${task.spec.name} runs nowhere now: it is ${state.kind}`);
  const { to } = command;
  const owner = groupOwner(change.state, task.spec);
  if (owner !== undefined && canOwnGroup(owner.spec))
    return slotMove(change, { ...command, taskId: owner.id, slot: 0 });
  const { move: _, ...stays } = state;
  const after =
    to === state.node ? stays : { ...stays, move: { to, ...(command.diskError && { diskError: command.diskError }) } };
  const unfit = to === null || to === state.node ? undefined : whyUnfit(change.state, to);
  if (unfit !== undefined) return refused('refused', unfit);
  putTask(change, task, withSlot(task, withState(slot, after)));
  return OK;
}

export function slotDrop(change: Change, command: CommandOf<'slot.drop'>): ApplyResult {
  const found = find(change, command);
  if (!found.ok) return found;
  const { task, slot, label } = found;
  const { generation, reason, evidence } = command;
  if (generation.provisional === undefined || !sameBase(generation, slot.generation) || hasLost(slot, generation))
    return refused('stale', `${formatGeneration(generation)} is not an open provisional replica of slot ${slot.slot}`);
  const node = holderOf(slot);
  putSlot(change, task, { ...slot, dropped: generation }, { what: 'dropped', generation, node, reason, evidence });
  addEvent(change, 'slot.dropped', label, `${label}: ${formatGeneration(generation)} stops: ${reason}`);
  return OK;
}

/** Why `node` takes no slots. Checked here because the master may have decided before it saw a removal or drain. */
function whyUnfit(state: ClusterState, node: NodeId): string | undefined {
  const peer = state.peers.get(node);
  if (peer === undefined) return `${node} is not a member of the cluster`;
  if (peer.witness) return `${peer.name} is a witness: it votes and runs nothing`;
  return peer.availability === 'drain' ? `${peer.name} is drained` : undefined;
}

export function slotClose(change: Change, command: CommandOf<'slot.close'>): ApplyResult {
  const found = find(change, command);
  if (!found.ok) return found;
  const { task, slot, label } = found;
  if (slot.state.kind !== 'assigned' || !sameGeneration(slot.generation, command.generation))
    return notOpen(slot, command.generation);
  const { node } = slot.state;
  // A drain counts as a planned move, so the data must be handed over even if the drain is cancelled later.
  const isDrained = task.spec.backup !== undefined && change.state.peers.get(node)?.availability === 'drain';
  const move = slot.state.move ?? (isDrained || command.evacuate || command.handOver ? { to: null } : undefined);
  const moved = move === undefined ? {} : { move, ...(command.evacuate && { evacuate: command.evacuate }) };
  const why = { reason: command.reason, ...(command.cause && { cause: command.cause }) };
  const after = withState(slot, { kind: 'closed', node, at: change.at, ...why, ...moved });
  putSlot(change, task, after, { what: 'closed', node, ...why, evidence: command.evidence });
  addEvent(change, 'slot.closed', label, `${label} is taken from ${peerName(change.state, node)}: ${command.reason}`);
  return OK;
}

/** The holder gives up its generation. An assigned slot becomes pending; a closed one is marked as released. */
export function slotRelease(change: Change, command: CommandOf<'slot.release'>): ApplyResult {
  const found = find(change, command);
  if (!found.ok) return found;
  const { task, slot, label } = found;
  if (!isOccupied(slot, command.generation)) return notOpen(slot, command.generation);
  const kept = command.backup === undefined ? OK : backupWithRelease(change, found, command.backup);
  if (!kept.ok) return kept;
  const node = holderOf(slot);
  const { state } = slot;
  const after = withState(
    slot,
    state.kind === 'closed' ? { ...state, released: true } : { kind: 'pending', reason: command.reason },
  );
  putSlot(change, task, after, { what: 'closed', node, reason: `released: ${command.reason}`, evidence: [] });
  addEvent(change, 'slot.released', label, `${label} is free again: ${command.reason}`);
  return OK;
}

/** Records that the run finished or failed for good. Also accepted if the slot was closed meanwhile. */
export function slotEnd(change: Change, command: CommandOf<'slot.end'>): ApplyResult {
  const found = find(change, command);
  if (!found.ok) return found;
  const { task, slot, label } = found;
  const node = holderOf(slot);
  if (node === null || !isOccupied(slot, command.generation)) return notOpen(slot, command.generation);
  const { outcome, exitCode, error } = command;
  const after = withState(slot, { kind: outcome, node, exitCode, error, at: change.at });
  const reason = error === '' ? `exit code ${exitCode ?? 'unknown'}` : error;
  putSlot(change, task, after, { what: outcome, node, reason, evidence: [] });
  addEvent(change, `slot.${outcome}`, label, `${label} ${outcome} on ${peerName(change.state, node)}: ${reason}`);
  return OK;
}

const isOccupied = (slot: SlotRecord, generation: Generation): boolean =>
  (slot.state.kind === 'assigned' || (slot.state.kind === 'closed' && !slot.state.released)) &&
  sameGeneration(slot.generation, generation);

const holderOf = (slot: SlotRecord): NodeId | null =>
  slot.state.kind === 'assigned' || slot.state.kind === 'closed' ? slot.state.node : null;

function notOpen(slot: SlotRecord, generation: Generation): ApplyResult {
  return refused(
    'stale',
    `generation ${formatGeneration(generation)} of slot ${slot.slot} is not open: it is ${slot.state.kind} at ${formatGeneration(slot.generation)}`,
  );
}

const withState = (slot: SlotRecord, state: SlotState): SlotRecord => ({ ...slot, state });

/** A decision about one slot. Its generation defaults to the slot's. */
type SlotDecision = Omit<DecisionDraft, 'slot' | 'generation'> & { readonly generation?: Generation };

function putSlot(change: Change, task: TaskRecord, slot: SlotRecord, { what, ...details }: SlotDecision): void {
  const decision = { slot: slot.slot, what, generation: slot.generation, ...details };
  putTask(change, task, decided(change, withSlot(task, slot), decision));
}
