import type { MonoMs, NodeId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { hostsOf } from '#model/task-mounts.ts';
import { isExclusive } from '#model/task-spec.ts';
import { describeUnlimitedLease, unlimitedHolders } from '../state/unlimited-leases.ts';
import { slotText } from '../lease/keys.ts';
import type { Placement, PlacementRequest } from '../scheduling/types.ts';
import { lastHolder, nextGeneration } from '../state/apply-slots.ts';
import { type MasterState, nameOf, type Pass } from './master-state.ts';
import { causeField, closeCause } from '../state/causes.ts';
import {
  close,
  closeCommand,
  evidenceAbout,
  MAX_EVIDENCE,
  unsavedOn,
  type PendingPlacement,
  waitFor,
} from './tasks.ts';
import type { MasterContext } from './types.ts';
import { placeOnCluster } from './place-on-cluster.ts';
import { claimOf, describeEviction, inPlacementOrder, mayWaitForRoom, residentsOf } from './preemption.ts';
import { groupOutage, unfencedMember, withRunningMembers } from './groups.ts';
import { keepsContainers } from '../state/restarts.ts';
import { isShuttingDown } from '../state/shutdown.ts';
import { dependentsOf, groupMachine, membersOf } from '../state/groups.ts';
import { tieOf } from '../state/folder-sets.ts';
import { dataLocation } from '../state/data-location.ts';
import { whyBoundToMachine } from '../scheduling/machine-bound.ts';
import { awaitedLeader, preferredMachine } from './followers.ts';
import { evacuationLimit } from './evacuation.ts';
import { machineWithUnsavedData } from '../state/unsaved-data.ts';

// Places the slots that `tasks.ts` found in need of a machine, and turns the results into `slot.assign` commands. The
// slots form one batch in order of priority, so that each sees the reservations of those before it.

/** Half of the consensus limit, which leaves room for clients' proposals. */
const MAX_IN_FLIGHT = LIMITS.proposalsInFlight / 2;
/** How soon a slot tries again when a possible victim was being placed or updated. */
const EVICTION_RETRY_MS = 1000;
/** A replica that was stopped because it kept running out of memory gets another try on its machine after this long. */
const OUT_OF_MEMORY_PAUSE_MS = 900_000;

export function placeAll(pass: Pass, toPlace: readonly PendingPlacement[]): void {
  const { master, ctx, now } = pass;
  if (master.evicting && !master.inFlight.has(master.evicting.text)) master.evicting = undefined;
  const ready = toPlace.filter((w) => !waitsForGroup(pass, w));
  if (master.evicting) for (const item of ready) awaitTurn(master, item);
  if (master.evicting || ready.length === 0) return;
  const placements = inPlacementOrder(ctx.state, ready);
  const capacity = Math.min(master.config.placeAtOnce, MAX_IN_FLIGHT - master.inFlight.size);
  for (const item of placements.splice(Math.max(0, capacity))) {
    master.dirtyTasks.add(item.task.id);
    master.unfinished = true;
  }
  const requests = placements.map(
    (item): PlacementRequest => ({
      taskId: item.task.id,
      slot: item.slot.slot,
      ...claimOf(ctx.state, item, mayEvict(pass, item)),
      avoid: hostsOf(item.task.spec).length === 0 ? master.avoidance.of(item.text, now) : new Map(),
      ...targetOf(master, ctx, item, now),
      ...dataPlacesOf(pass, item),
      ...faultRuleOf(pass, item),
      mustFit: roomRuleOf(pass, item),
    }),
  );
  const isReachable = (id: NodeId): boolean => master.condition(ctx, id, now).kind === 'ok';
  const { evictableOn, hasSkipped } = residentsOf(ctx.state, master.fleet, (text) => master.inFlight.has(text));
  const byText = placeOnCluster(ctx, requests, { fleet: master.fleet, isReachable, evictableOn }, master.place);
  for (const item of placements) {
    const placement = byText.get(item.text);
    if (placement === undefined) awaitTurn(master, item);
    else if (placement.ok) proposePlacement(pass, item, placement);
    else {
      waitFor(master, item, placement.reason, placement.rejections);
      const retry = master.avoidance.nextOf(item.text, now);
      if (retry !== undefined) master.wakes.setEarlier(`t${item.task.id}`, retry);
      if (hasSkipped()) master.wakes.setEarlier(`t${item.task.id}`, now + EVICTION_RETRY_MS);
    }
  }
}

const awaitTurn = (master: MasterState, item: PendingPlacement): void =>
  waitFor(master, item, 'waits until an eviction is recorded');

/**
 * Whether the slot may evict lower priorities. Not for `migrate`, where the replica keeps running; not after a failed
 * start, which could evict on every machine in turn; not before a hand-over, after which it may fit elsewhere.
 */
function mayEvict(pass: Pass, { task, slot, need }: PendingPlacement): boolean {
  const { master, ctx, now } = pass;
  const { state } = slot;
  if (state.kind !== 'assigned') return unsavedOn(master, ctx, task, slot, now) === undefined;
  if (need.drain || need.fromFault || state.move?.outOfMemory) return true;
  if (master.condition(ctx, state.node, now).kind === 'lost') return true;
  return groupOutage(pass, task, state.node) !== undefined;
}

/** Why a dependent cannot go to the machine of its hosts. */
function whyAwayFromHosts({ master, ctx, now }: Pass, { task, slot }: PendingPlacement): string | undefined {
  const { node, reason } = groupMachine(ctx.state, task.spec);
  if (node === undefined) return reason;
  if (task.spec.group !== undefined) return undefined;
  const unsaved = machineWithUnsavedData(ctx.state, { task, slot }) ?? unsavedOn(master, ctx, task, slot, now);
  const tie =
    unsaved === undefined
      ? tieOf(ctx.state, task, (id) => master.condition(ctx, id, now).kind === 'ok')
      : { node: unsaved, why: 'its newest data is there' };
  if (tie === undefined || tie.node === node) return undefined;
  return `it stays on ${nameOf(ctx, tie.node)} (${tie.why}), but the volumes that it mounts are on ${nameOf(ctx, node)}`;
}

/** A dependent waits for its hosts' machine, a follower for its leader's, and a host for the end of its dependents' leases. */
function waitsForGroup(pass: Pass, item: PendingPlacement): boolean {
  const { task, slot, dry } = item;
  const isDependent = hostsOf(task.spec).length > 0;
  const member = dry || task.spec.group !== undefined ? undefined : unfencedMember(pass, task);
  const leader = isDependent ? undefined : awaitedLeader(pass, task, slot);
  const reason =
    (isDependent ? whyAwayFromHosts(pass, item) : undefined) ??
    (member && `waits until ${member} has stopped`) ??
    (leader && `it runs with ${leader}; see task-org why ${leader}`);
  if (reason !== undefined) pass.master.wait(task, slot, reason, []);
  return reason !== undefined;
}

function dataPlacesOf({ master, ctx }: Pass, { task, slot, text }: PendingPlacement): Pick<PlacementRequest, 'data'> {
  const data = dataLocation(ctx.state, task, slot).places;
  const ahead = master.ahead.get(text);
  if (data === undefined) return {};
  return { data: ahead === undefined ? data : { ...data, ahead } };
}

/** A slot that can only continue where it was accepts that machine's fault. */
function faultRuleOf(pass: Pass, { task, slot, need }: PendingPlacement): Pick<PlacementRequest, 'faults'> {
  const { master, ctx, now } = pass;
  if (need.fromFault) return { faults: 'refuse' };
  const { state } = slot;
  const resumes =
    unsavedOn(master, ctx, task, slot, now) !== undefined && (evacuationLimit(ctx, task, slot)?.leftMs ?? 0) <= 0;
  const last = state.kind === 'assigned' ? undefined : lastHolder(task, slot);
  const returns =
    last !== undefined && ctx.facts.get(last)?.faults !== undefined && whyBoundToMachine(task) !== undefined;
  return resumes || returns || hostsOf(task.spec).length > 0 ? { faults: 'accept' } : {};
}

/** What an operator orders is done even where memory is short, and a slot may return to the machine that it has run on. */
function roomRuleOf({ master, ctx, now }: Pass, item: PendingPlacement): PlacementRequest['mustFit'] {
  const { state } = item.slot;
  const cause = item.need.cause?.kind;
  if (!mayWaitForRoom(item) || cause === 'operator' || !('node' in state)) return undefined;
  if (cause === 'drain' && !isShuttingDown(ctx.state, state.node)) return undefined;
  if (state.kind !== 'closed' || !state.evicted) return { except: state.node };
  if (cause !== 'out-of-memory') return {};
  const leftMs = OUT_OF_MEMORY_PAUSE_MS - Math.abs(ctx.wall - state.at);
  if (leftMs > 0) master.wakes.setEarlier(`t${item.task.id}`, now + leftMs);
  return leftMs > 0 ? {} : { except: state.node };
}

/** The machine that the slot must (`must`) or should go to, if a group, its data or an operator's move names one. */
function targetOf(
  master: MasterState,
  ctx: MasterContext,
  { task, slot }: PendingPlacement,
  now: MonoMs,
): Pick<PlacementRequest, 'target'> {
  const { state } = slot;
  const withHosts = groupMachine(ctx.state, task.spec).node;
  const keepsPin = task.spec.group === undefined && !('move' in state && state.move?.to === withHosts);
  if (withHosts !== undefined) return { target: { to: withHosts, from: withHosts, must: true, keepsPin } };
  const withData = state.kind === 'assigned' ? undefined : machineWithUnsavedData(ctx.state, { task, slot });
  const unsaved = withData ?? unsavedOn(master, ctx, task, slot, now);
  if (unsaved !== undefined) return { target: { to: unsaved, from: unsaved, must: true } };
  const together = preferredMachine({ master, ctx, now }, task, slot);
  if (together !== undefined) return { target: together };
  // A task that waited for its machine through a reboot starts there again.
  const hasWaited = task.spec.onNodeLoss === 'wait' && closeCause(ctx.state, slot)?.kind === 'lease-released';
  const awaited = hasWaited && state.kind === 'closed' && state.move === undefined ? state.node : undefined;
  if (awaited !== undefined && ctx.state.peers.get(awaited)?.availability === 'active')
    return { target: { to: awaited, from: awaited, must: true } };
  // A stopped or exited service prefers the machine that has its container's files or its volumes without backup.
  const hasLocalFiles = keepsContainers(task.spec) || dataLocation(ctx.state, task, slot).leftBehind.length > 0;
  const stoppedOn = state.kind === 'pending' && hasLocalFiles ? lastHolder(task, slot) : undefined;
  if (stoppedOn !== undefined) return { target: { to: stoppedOn, from: stoppedOn, must: false } };
  // So does a task whose machine gave its lease back for a reboot, if that machine takes tasks again.
  const isReleased = closeCause(ctx.state, slot)?.kind === 'lease-released';
  const group = isReleased ? [task, ...membersOf(ctx.state, task.spec.name)] : [];
  if (state.kind === 'closed' && group.some((one) => dataLocation(ctx.state, one).leftBehind.length > 0))
    return { target: { to: state.node, from: state.node, must: false } };
  if (!('move' in state) || state.move === undefined) return {};
  const must = state.kind === 'assigned' && master.condition(ctx, state.node, now).kind === 'ok';
  return { target: { to: state.move.to, from: state.node, must } };
}

/** A clause for the reason of an assignment that leaves volumes without backup on another machine; otherwise empty. */
function leftBehind(ctx: MasterContext, { task, slot }: PendingPlacement, to: NodeId): string {
  const paths = dataLocation(ctx.state, task, slot).leftBehind;
  const from = paths.length === 0 ? undefined : lastHolder(task, slot);
  if (from === undefined || from === to) return '';
  return `; starts without its data in ${paths.join(', ')}, which has no backup and stays on ${nameOf(ctx, from)}`;
}

function proposePlacement(pass: Pass, item: PendingPlacement, result: Extract<Placement, { ok: true }>): void {
  const { master, ctx, now, out } = pass;
  const { task, slot, need } = item;
  const holder = item.dry || !isExclusive(task.spec) ? undefined : unlimitedHolders(ctx.state)(task, slot.slot);
  if (holder !== undefined) {
    master.fleet.discardReservation(result.node);
    if (result.victims) master.capacityFreed = true;
    const isAway = master.condition(ctx, holder, now).kind !== 'ok';
    waitFor(
      master,
      item,
      isAway ? describeUnlimitedLease(ctx.state, holder) : 'waits until its old replica has stopped',
    );
    return;
  }
  // The scheduler counted its members or its folder set too, but they are assigned after it.
  if (dependentsOf(ctx.state, task.spec.name).length > 0) master.fleet.discardReservation(result.node);
  // A machine that shuts down stops its replicas together, so their moves must not wait for each other.
  if (need.drain && need.about !== null && !isShuttingDown(ctx.state, need.about)) {
    const move = master.drains.get(need.about);
    if (move !== undefined && move.text !== item.text) {
      master.fleet.discardReservation(result.node);
      // The discarded eviction ended the batch, so the slots behind it must be retried.
      if (result.victims) master.capacityFreed = true;
      return;
    }
    const until = now + master.config.drainStepMs;
    master.drains.set(need.about, { text: item.text, taskId: task.id, slot: slot.slot, until });
    master.wakes.set(`n${need.about}`, until);
  }
  if (result.victims) master.evicting = { taskId: task.id, text: item.text };
  if (item.dry) {
    master.fleet.discardReservation(result.node);
    close(pass, item);
    return;
  }
  master.ahead.delete(item.text);
  const generation = nextGeneration(ctx.state, slot);
  if (need.close) out.push(closeCommand(pass, item));
  if (isExclusive(task.spec)) ctx.granter.assigning({ taskId: task.id, slot: slot.slot, generation });
  const evicts = result.victims?.map((v) => ({ taskId: v.task.id, slot: v.slot.slot, generation: v.slot.generation }));
  const choice = result.victims ? describeEviction(ctx.state, result.victims) : result.reason;
  out.push({
    type: 'slot.assign',
    by: master.self,
    at: ctx.wall,
    taskId: task.id,
    slot: slot.slot,
    generation,
    node: result.node,
    ...(evicts && { evicts }),
    reason: `${need.reason}; ${choice}${leftBehind(ctx, item, result.node)}`,
    ...causeField(ctx.state, need.cause),
    evidence: [...evidenceAbout(ctx, need.about), ...result.evidence].slice(0, MAX_EVIDENCE),
  });
  master.markInFlight(task, item.text, generation, result.node, now);
  master.hold(item.text, result.node, task, true);
  for (const member of withRunningMembers(ctx.state, task).slice(1))
    for (const one of member.slots)
      master.hold(slotText({ taskId: member.id, slot: one.slot }), result.node, member, false);
}
