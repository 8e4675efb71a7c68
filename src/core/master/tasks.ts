import { dataSetOf } from '#model/backups.ts';
import type { Command } from '#model/commands.ts';
import type { ReplicaFact } from '#model/facts.ts';
import { formatGeneration } from '#model/generation.ts';
import { assertNever, type MonoMs, monoMs, type NodeId, type TaskId } from '#model/ids.ts';
import type { SlotRecord, TaskRecord } from '#model/records.ts';
import { hostsOf } from '#model/task-mounts.ts';
import { isExclusive } from '#model/task-spec.ts';
import { owesHandOver } from '../backup/hand-over.ts';
import { lastHolder, nextGeneration } from '../state/apply-slots.ts';
import { dataLocation } from '../state/data-location.ts';
import { slotText } from '../lease/keys.ts';
import type { LeaseKey } from '../lease/types.ts';
import { isAddedSlot } from '../state/apply-data.ts';
import { awaitNewestData, awaitPlannedReturn, awaitUnsavedData } from './cold-start.ts';
import { mayCloseAt } from './close-delay.ts';
import { isMisplaced } from './constraints.ts';
import { landed, type MasterState, nameOf, type Pass } from './master-state.ts';
import { provisionalOf, type ProvisionalReplica, REPORT_MS } from './provisional.ts';
import { exclusiveBar } from './recovery.ts';
import { blockedHere, type Adoption, type Fencing, needOf, type Relocation, replicaOf } from './slots.ts';
import { closeLeaseUnlessStopping } from './stop-grace.ts';
import { describeFailoverWait } from './trial-wait.ts';
import type { MasterContext } from './types.ts';
import { isUnrenewed } from './unrenewed.ts';
import { groupOutage, ownerDestination } from './groups.ts';
import { groupMachine } from '../state/groups.ts';
import { faultVerdict } from './reported-faults.ts';
import { evacuationLimit, LEAVING_MS } from './evacuation.ts';
import { describeMove } from '#model/cause.ts';
import type { Rejection } from '../scheduling/types.ts';
import { causeField, closeCause } from '../state/causes.ts';
import { isShuttingDown } from '../state/shutdown.ts';
import type { TaskSlot } from '../state/types.ts';
import { keepsEveryWrite, machineWithUnsavedData, waitsAfterShutdown } from '../state/unsaved-data.ts';

// Evaluates the slots of one task for the master: gathers the inputs of `needOf` (slots.ts) and acts on its result.
// Commands that are ready go to `out`, and slots that need a machine to `toPlace`. A slot with a decision in flight
// is skipped. Closing a slot ends its generation (current assignment); the next assignment gets a higher one.

/** How often to check whether a replica has left its machine. */
const LEAVING_POLL_MS = 20;

/** The most lines of evidence stored with one decision. */
export const MAX_EVIDENCE = 16;

export interface PendingPlacement extends TaskSlot {
  readonly text: string;
  readonly need: Relocation;
  /** Only checks whether a machine would take the slot. If so, the slot is closed but not yet assigned. */
  readonly dry: boolean;
}

export function evaluateTask(pass: Pass, id: TaskId, toPlace: PendingPlacement[]): void {
  const { master, ctx } = pass;
  const task = ctx.state.tasks.get(id);
  const texts = task?.slots.map((s) => slotText({ taskId: id, slot: s.slot })) ?? [];
  for (const old of master.known.get(id)?.slice(texts.length) ?? []) {
    master.inFlight.delete(old);
    master.avoidance.forget(old);
    master.ahead.delete(old);
    master.hold(old, undefined, task, false);
  }
  master.waiting.delete(id);
  if (task === undefined) {
    master.known.delete(id);
    return;
  }
  master.known.set(id, texts);
  for (const [i, slot] of task.slots.entries()) evaluateSlot(pass, task, slot, texts[i] as string, toPlace);
}

const keyOf = (task: TaskRecord, slot: SlotRecord): LeaseKey => ({
  taskId: task.id,
  slot: slot.slot,
  generation: slot.generation,
});

function evaluateSlot(pass: Pass, task: TaskRecord, slot: SlotRecord, text: string, toPlace: PendingPlacement[]): void {
  const { master, ctx, now } = pass;
  const { state } = slot;
  const running = task.desired === 'running';
  const flight = master.inFlight.get(text);
  if (flight !== undefined && (landed(flight, slot) || now >= flight.until || !running)) master.inFlight.delete(text);
  const inFlight = master.inFlight.get(text);
  const holder = state.kind === 'assigned' ? state.node : ownerDestination(pass, task);
  master.hold(text, inFlight?.node ?? (running ? holder : undefined), task, false);
  if (inFlight !== undefined) {
    master.wakes.setEarlier(`t${task.id}`, inFlight.until);
    return;
  }
  if (leaveWithOwner(pass, { task, slot, text }) || awaitPlannedReturn(pass, { task, slot })) return;
  if (awaitUnsavedData(pass, { task, slot })) return;
  const at = state.kind === 'assigned' ? state.node : undefined;
  const facts = at === undefined ? undefined : ctx.facts.get(at);
  const since = at === undefined ? master.masterSince : Math.max(master.masterSince, ctx.members.get(at)?.since ?? 0);
  const provisional = provisionalOf(pass, task, slot);
  if (provisional.length === 0 && awaitNewestData(master, ctx, task, slot, now)) return;
  const leaving = leavingFrom(pass, task, slot);
  if (leaving !== undefined) master.wakes.setEarlier(`t${task.id}`, now + LEAVING_POLL_MS);
  if (provisional.length > 0 && now < since + REPORT_MS) master.wakes.setEarlier(`t${task.id}`, since + REPORT_MS);
  const stopping = closeLeaseUnlessStopping(pass, task, slot);
  const unrenewedOn = isUnrenewed(pass, task, slot) ? at : undefined;
  // A task that waits for its machine must be able to start there again at once.
  if (unrenewedOn !== undefined && task.spec.onNodeLoss !== 'wait')
    master.avoidance.add(text, unrenewedOn, slot.generation, describeMove({ kind: 'unrenewed' }, 'it'), now);
  const need = needOf({
    task,
    slot,
    facts,
    provisional,
    epoch: ctx.state.cluster?.epoch ?? 0,
    barred: exclusiveBar(ctx) !== undefined || now < master.barredUntil(ctx),
    settled: now >= since + REPORT_MS,
    state: ctx.state,
    condition: (id) => master.conditionFor(ctx, { task, slot }, id, now),
    unrenewed: unrenewedOn !== undefined,
    nameOf: (id) => nameOf(ctx, id),
    draining: (id) => isDrainedFrom(ctx, { task, slot }, id),
    outage: at === undefined ? undefined : groupOutage(pass, task, at),
    fault: at === undefined ? undefined : faultVerdict(pass, { task, slot, node: at }),
    isMisplaced: at !== undefined && isMisplaced(pass, { task, slot }, at),
    leaving,
    unsaved: unsavedOn(master, ctx, task, slot, now),
    released: at !== undefined && isExclusive(task.spec) && ctx.granter.isReleased(keyOf(task, slot), at),
  });
  const blocked = at === undefined ? undefined : blockedHere(facts, task, slot);
  if (at !== undefined && blocked !== undefined) master.avoidance.add(text, at, slot.generation, blocked, now);
  switch (need.kind) {
    case 'nothing':
      break;
    case 'wait':
      master.wait(task, slot, need.reason, []);
      break;
    case 'await': {
      const failover = { slot: slot.slot, kind: need.awaits, until: Math.round(ctx.wall + need.until - now) };
      master.wait(task, slot, describeFailoverWait(failover, nameOf(ctx, need.node)), [], failover);
      break;
    }
    case 'place':
      requestPlacement(master, { task, slot, text, need, dry: false }, toPlace);
      break;
    case 'adopt':
      adopt(pass, task, slot, text, need);
      break;
    case 'drop':
      pass.out.push({
        type: 'slot.drop',
        by: master.self,
        at: ctx.wall,
        ...keyOf(task, slot),
        generation: need.generation,
        reason: need.reason,
        evidence: provisional.map((c) => describe(ctx, c)).slice(0, MAX_EVIDENCE),
      });
      master.markInFlight(task, text, undefined, need.about, now, need.generation);
      break;
    case 'fence':
      if (stopping)
        waitFor(master, { task, slot, need }, 'waits until its old replica has stopped or its lease has run out');
      else fence(pass, { task, slot, text, need, dry: false }, toPlace);
      break;
    default:
      assertNever(need, 'need');
  }
}

/** Closes a dependent's slot once one of its hosts has left the machine. The dependent keeps its stop grace. */
function leaveWithOwner(pass: Pass, of: Pick<PendingPlacement, 'task' | 'slot' | 'text'>): boolean {
  const { state } = of.slot;
  if (hostsOf(of.task.spec).length === 0 || state.kind !== 'assigned') return false;
  const { node, reason } = groupMachine(pass.ctx.state, of.task.spec);
  if (node === state.node) return false;
  const need = {
    kind: 'fence',
    reason,
    cause: { kind: 'group' },
    about: state.node,
    close: true,
    only: 'always',
    drain: false,
    // The user of a folder takes its own data along.
    handsOver:
      pass.master.condition(pass.ctx, state.node, pass.now).kind === 'ok' && !isUnrenewed(pass, of.task, of.slot),
  } as const;
  close(pass, { ...of, need, dry: true });
  return true;
}

/** Whether the task must leave `node`. A shutdown counts as a drain for tasks that need no lease or final backup. */
function isDrainedFrom(ctx: MasterContext, { task, slot }: TaskSlot, node: NodeId): boolean {
  const { spec } = task;
  if (spec.backup === undefined && keepsEveryWrite(ctx.state, task, slot.slot)) return false;
  const peer = ctx.state.peers.get(node);
  if (peer?.availability === 'drain') return true;
  if (peer?.maintenance !== 'shutdown' || waitsAfterShutdown(ctx.state, task)) return false;
  return !isExclusive(spec) && spec.backup === undefined && spec.onNodeLoss !== 'wait';
}

/** The live machine on which the previous replica of a slot with data is still stopping. Times out once closed. */
function leavingFrom(pass: Pass, task: TaskRecord, slot: SlotRecord): NodeId | undefined {
  const { master, ctx, now } = pass;
  const { state } = slot;
  if (task.spec.backup === undefined || state.kind === 'assigned' || task.desired === 'stopped') return undefined;
  if (closeCause(ctx.state, slot)?.kind === 'unrenewed') return undefined;
  const limit = evacuationLimit(ctx, task, slot);
  if (limit?.outcome === 'fail-over' && limit.leftMs <= 0) return undefined;
  if (isAddedSlot(slot)) return scaledAwayOn(pass, task, slot);
  const node = dataLocation(ctx.state, task, slot).places?.ranLast;
  if (node === undefined || master.condition(ctx, node, now).kind !== 'ok') return undefined;
  if (state.kind === 'closed' && (state.released || ctx.wall - state.at > task.spec.stopGraceMs + LEAVING_MS))
    return undefined;
  const replica = replicaOf(ctx.facts.get(node), task, slot);
  return replica === undefined || replica.state === 'finished' || replica.state === 'failed' ? undefined : node;
}

/** The machine on which a replica of this slot is still stopping after the task was scaled down, and up again. */
function scaledAwayOn({ master, ctx, now }: Pass, task: TaskRecord, { slot }: SlotRecord): NodeId | undefined {
  if (!ctx.state.dataSets.has(dataSetOf(task.spec.name, slot))) return undefined;
  const isStopping = (fact: ReplicaFact): boolean =>
    fact.taskId === task.id &&
    fact.slot === slot &&
    fact.generation.provisional === undefined &&
    (fact.state === 'running' || fact.state === 'stopping');
  for (const [node, { copies: replicas }] of ctx.facts)
    if (replicas.some(isStopping) && master.condition(ctx, node, now).kind === 'ok') return node;
  return undefined;
}

/** The machine that still owes the slot's final backup. Not a lost one, if the slot may continue from the newest backup. */
export function unsavedOn(
  master: MasterState,
  ctx: MasterContext,
  task: TaskRecord,
  slot: SlotRecord,
  now: MonoMs,
): NodeId | undefined {
  const node = owesHandOver(task, slot);
  if (node !== undefined && node === machineWithUnsavedData(ctx.state, { task, slot })) return node;
  const limit = node === undefined ? undefined : evacuationLimit(ctx, task, slot);
  if (limit !== undefined && limit.leftMs > 0) master.wakes.setEarlier(`t${task.id}`, now + limit.leftMs);
  else if (limit?.outcome === 'fail-over') return undefined;
  return node === undefined || master.conditionFor(ctx, { task, slot }, node, now).kind === 'lost' ? undefined : node;
}

const describe = (ctx: MasterContext, { node, fact }: ProvisionalReplica): string => {
  const { provisional } = fact.generation;
  const by = provisional === undefined ? '' : ` by order of caretaker ${nameOf(ctx, provisional.caretaker)}`;
  const age =
    fact.startedAt === null
      ? ''
      : `, for ${Math.max(0, Math.round((ctx.wall - fact.startedAt) / 1000))} s by its clock`;
  return `${formatGeneration(fact.generation)} is ${fact.state} on ${nameOf(ctx, node)}${by}${age}`;
};

function adopt(pass: Pass, task: TaskRecord, slot: SlotRecord, text: string, need: Adoption): void {
  const { master, ctx, now, out } = pass;
  const generation = nextGeneration(ctx.state, slot);
  const { node, fact } = need.replica;
  const about = evidenceAbout(ctx, need.about);
  const key = { taskId: task.id, slot: slot.slot };
  const meta = { by: master.self, at: ctx.wall, ...causeField(ctx.state, need.cause) };
  if (need.close)
    out.push({
      type: 'slot.close',
      ...meta,
      ...key,
      generation: slot.generation,
      reason: need.reason,
      evidence: about,
    });
  out.push({
    type: 'slot.assign',
    ...meta,
    ...key,
    generation,
    node,
    adopts: fact.generation,
    reason: `${need.reason}; the replica that ${nameOf(ctx, node)} runs is adopted without a restart`,
    evidence: [...about, describe(ctx, need.replica)].slice(-MAX_EVIDENCE),
  });
  master.markInFlight(task, text, generation, node, now);
  master.hold(text, node, task, false);
}

/** Records what a slot waits for and why it needs a machine. An eviction is named first: listings truncate. */
export function waitFor(
  master: MasterState,
  { task, slot, need }: Pick<PendingPlacement, 'task' | 'slot' | 'need'>,
  what: string,
  rejections: readonly Rejection[] = [],
): void {
  const isEvicted = slot.state.kind === 'closed' && slot.state.evicted;
  master.wait(task, slot, isEvicted ? `${need.reason}: ${what}` : `${what} (${need.reason})`, rejections);
}

/** Queues a placement, unless another slot is leaving the same drained machine. `stepDrain` retries it then. */
function requestPlacement(master: MasterState, item: PendingPlacement, toPlace: PendingPlacement[]): void {
  const move = item.need.drain && item.need.about !== null ? master.drains.get(item.need.about) : undefined;
  if (move === undefined || move.text === item.text) toPlace.push(item);
}

function fence(pass: Pass, item: PendingPlacement & { readonly need: Fencing }, toPlace: PendingPlacement[]): void {
  const { master, ctx, now } = pass;
  if (item.need.close) {
    if (item.need.only === 'if-placeable') requestPlacement(master, { ...item, dry: true }, toPlace);
    else closeWhenDue(pass, item);
    return;
  }
  const bar = exclusiveBar(ctx);
  if (bar !== undefined) {
    master.wait(item.task, item.slot, bar, []);
    return;
  }
  const key = keyOf(item.task, item.slot);
  ctx.granter.close(key, lastHolder(item.task, item.slot) ?? null, now);
  // A slot that was never assigned can have a lease only from an earlier epoch.
  const granted = key.generation.g === 0 ? 0 : ctx.granter.mayGrantAt(key);
  if (granted === undefined) return;
  const at = monoMs(Math.max(granted, master.barredUntil(ctx)));
  if (now >= at) {
    requestPlacement(master, item, toPlace);
    return;
  }
  master.wakes.setEarlier(`t${item.task.id}`, at);
  waitFor(master, item, 'waits until the lease of its old replica has run out');
}

function closeWhenDue(pass: Pass, item: PendingPlacement): void {
  const { master, now } = pass;
  const at = item.need.about === null ? now : mayCloseAt(pass, keyOf(item.task, item.slot), item.need.about);
  if (now >= at) {
    close(pass, item);
    return;
  }
  master.wakes.setEarlier(`t${item.task.id}`, at);
  waitFor(master, item, 'waits until the lease of its old replica has run out');
}

/** Closes a slot whose successor cannot be assigned yet. */
export function close(pass: Pass, item: PendingPlacement): void {
  const { master, ctx, now, out } = pass;
  // Renewals are refused from now on, even if the proposal fails. A planned move (`dry`) keeps its lease while it
  // stops.
  if (isExclusive(item.task.spec) && !item.dry)
    ctx.granter.close(keyOf(item.task, item.slot), lastHolder(item.task, item.slot) ?? null, now);
  out.push(closeCommand(pass, item));
  master.markInFlight(item.task, item.text, undefined, undefined, now);
}

/** Such a slot is closed for a hand-over, so that it still waits while its machine is back and not yet ready. */
const isUnsavedAtShutdown = ({ state }: MasterContext, of: TaskSlot): boolean =>
  waitsAfterShutdown(state, of.task) &&
  machineWithUnsavedData(state, of) !== undefined &&
  of.slot.state.kind === 'assigned' &&
  isShuttingDown(state, of.slot.state.node);

export const closeCommand = ({ master, ctx }: Pass, { task, slot, need }: PendingPlacement): Command => ({
  type: 'slot.close',
  by: master.self,
  at: ctx.wall,
  ...keyOf(task, slot),
  reason: need.reason,
  ...causeField(ctx.state, need.cause),
  evidence: evidenceAbout(ctx, need.about),
  ...(need.kind === 'fence' && need.evacuate ? { evacuate: true } : {}),
  ...((need.fromFault || need.handsOver || isUnsavedAtShutdown(ctx, { task, slot })) &&
    task.spec.backup !== undefined && { handOver: true }),
});

export const evidenceAbout = (ctx: MasterContext, node: NodeId | null): readonly string[] =>
  node === null ? [] : ctx.evidenceOf(node).slice(0, MAX_EVIDENCE);
