import { clusterVersion } from '#model/cluster-version.ts';
import { RECORDS_VERSION } from '#model/wire.ts';
import { formatDuration } from '#model/human-units.ts';
import type { MonoMs, NodeId } from '#model/ids.ts';
import type { SlotRecord, TaskRecord } from '#model/records.ts';
import { isExclusive } from '#model/task-spec.ts';
import { canFence } from '../scheduling/filters.ts';
import { lastHolder } from '../state/apply-slots.ts';
import { dataLocation } from '../state/data-location.ts';
import { whyAwaitsMachine } from '../state/descriptors.ts';
import type { TaskSlot } from '../state/types.ts';
import { type MasterState, nameOf, type Pass } from './master-state.ts';
import type { MasterContext } from './types.ts';
import { describeUnsavedData, machineWithUnsavedData } from '../state/unsaved-data.ts';

// Makes a slot wait for the machine with its newest data. After a site-wide power cut machines boot at different
// speeds, and the one that ran a task has writes that no backup has. Facts (machines' self-reports) are kept in memory
// only, even for dead machines, so missing facts tell a cold start from an ordinary failure. Waiting only delays a
// placement: it cannot affect exclusivity.

export const DEFAULT_POWER_CUT_WAIT_MS = 120_000;
const UPGRADE_WAIT_MS = 24 * 3_600_000;
const RECHECK_MS = 250;

/** Records the machines of which this peer has no facts. Called at the start of a term. */
export function findUnseenNodes(master: MasterState, ctx: MasterContext): void {
  master.unseenNodes.clear();
  for (const id of ctx.state.peers.keys()) if (id !== master.self && !ctx.facts.has(id)) master.unseenNodes.add(id);
}

/** A machine is back once it is alive, has sent facts and has withdrawn any announced shutdown, in any order. */
export function updateUnseenNodes(master: MasterState, ctx: MasterContext, now: MonoMs): void {
  for (const id of master.unseenNodes) {
    const peer = ctx.state.peers.get(id);
    const isUp = ctx.facts.has(id) && master.condition(ctx, id, now).kind === 'ok';
    if (peer !== undefined && (!isUp || peer.maintenance !== undefined)) continue;
    master.unseenNodes.delete(id);
    master.capacityFreed = true;
  }
}

/** Whether a live machine can take the task. An agent that has just returned answers before it can. */
function isReady(master: MasterState, ctx: MasterContext, { spec }: TaskRecord, node: NodeId): boolean {
  const candidate = master.fleet.candidate(ctx, node);
  if (candidate === undefined || !candidate.runtimes.includes(spec.runtime)) return false;
  return !isExclusive(spec) || canFence(candidate, spec);
}

/**
 * Makes a task that is started again wait for its last machine as if it still ran there: until that counts as lost, or
 * its runtime as down. With `onNodeLoss: wait` there is no limit, unless the machine has nothing that a backup lacks.
 */
function awaitLastMachine(master: MasterState, ctx: MasterContext, { task, slot }: TaskSlot, now: MonoMs): boolean {
  const data = dataLocation(ctx.state, task, slot);
  const { onNodeLoss, group } = task.spec;
  const mayWait = onNodeLoss === 'wait' && group === undefined;
  const node = mayWait && data.leftBehind.length > 0 ? lastHolder(task, slot) : data.places?.ranLast;
  // Placement chooses only among in-sync copies, and each of them has the newest data.
  if (node === undefined || data.kind === 'replicated') return false;
  const isBound = mayWait && !slot.saved;
  const condition = master.conditionFor(ctx, { task, slot }, node, now);
  if (condition.kind === 'lost' && (condition.removed || !isBound)) return false;
  if (condition.kind === 'ok') {
    const since = Math.max(master.masterSince, ctx.members.get(node)?.since ?? 0);
    const peer = ctx.state.peers.get(node);
    if (!isBound && (peer?.maintenance === 'shutdown' || now >= since + master.config.runtimeDownMs)) return false;
    if (peer?.availability !== 'active' || isReady(master, ctx, task, node)) return false;
  }
  master.wait(task, slot, `waits for ${nameOf(ctx, node)}, which has its newest data and does not answer`, []);
  master.wakes.setEarlier(`t${task.id}`, now + RECHECK_MS);
  return true;
}

/** Makes a slot wait for a machine that reboots or is switched off on purpose, for as long as a feature says so. */
export function awaitPlannedReturn({ master, ctx, now }: Pass, { task, slot }: TaskSlot): boolean {
  const reason = whyAwaitsMachine(ctx.state, { task, slot }, (id) => master.condition(ctx, id, now).kind === 'ok');
  if (reason === undefined) return false;
  master.wait(task, slot, reason, []);
  master.wakes.setEarlier(`t${task.id}`, now + RECHECK_MS);
  return true;
}

/** Makes a slot wait for a lost machine that has writes which no other has. Its replica, if it still runs, is left alone. */
export function awaitUnsavedData({ master, ctx, now }: Pass, of: TaskSlot): boolean {
  const { task, slot } = of;
  const node = machineWithUnsavedData(ctx.state, of);
  if (node === undefined || task.desired !== 'running' || 'exitCode' in slot.state) return false;
  if (master.conditionFor(ctx, of, node, now).kind !== 'lost') return false;
  const { problem, next } = describeUnsavedData(ctx.state, of, node);
  master.wait(task, slot, `${problem}; ${next}`, []);
  master.wakes.setEarlier(`t${task.id}`, now + RECHECK_MS);
  return true;
}

/** Whether a slot waits for the machine with its newest data. If so, the reason is recorded and a wake-up is set. */
export function awaitNewestData(
  master: MasterState,
  ctx: MasterContext,
  task: TaskRecord,
  slot: SlotRecord,
  now: MonoMs,
): boolean {
  const { backup, name, onNodeLoss } = task.spec;
  const { state } = slot;
  if (task.desired !== 'running') return false;
  if (state.kind === 'pending') return awaitLastMachine(master, ctx, { task, slot }, now);
  if (backup === undefined || master.unseenNodes.size === 0) return false;
  const data = dataLocation(ctx.state, task, slot);
  if (data.kind === 'replicated') return false;
  const node = data.places?.ranLast;
  // A released slot was backed up in full, and `onNodeLoss: wait` waits without a limit anyway.
  const mayFailOver = state.kind === 'assigned' ? onNodeLoss !== 'wait' : state.kind === 'closed' && !state.released;
  // With a forced recovery the operator has decided to continue without the missing machines.
  if (!mayFailOver || slot.generation.epoch < (ctx.state.cluster?.epoch ?? 0)) return false;
  // An upgrade that skips a release stops every peer, and somebody then installs and reboots the machines one by one.
  const isUpgrading = ctx.state.cluster !== undefined && clusterVersion(ctx.state) < RECORDS_VERSION;
  const waitMs = backup.powerCutWaitMs ?? (isUpgrading ? UPGRADE_WAIT_MS : DEFAULT_POWER_CUT_WAIT_MS);
  const until = master.masterSince + waitMs;
  if (node === undefined || !master.unseenNodes.has(node) || now >= until) return false;
  if (ctx.state.catalog.hooks.some((hook) => hook.isOffAndSaved?.(ctx.state, node))) return false;
  const reason =
    `waits up to ${formatDuration(waitMs)} for ${nameOf(ctx, node)}, which has its newest data and is not back since the cluster ` +
    `restarted. To start from the last backup now: task-org backup policy ${name} --power-cut-wait 0s`;
  master.wait(task, slot, reason, []);
  master.wakes.setEarlier(`t${task.id}`, until);
  return true;
}
