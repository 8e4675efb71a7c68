import type { MonoMs, NodeId } from '#model/ids.ts';
import { forgetRuntimes, trackRuntimes } from './machine-fault.ts';
import type { MasterState } from './master-state.ts';
import type { MasterContext } from './types.ts';
import { trackFaults } from './reported-faults.ts';

// Marks the tasks that the master must evaluate again when a machine's membership, record or facts (self-report)
// change.

/** Call when a machine's membership status or record may have changed. */
export function evaluateNode(master: MasterState, ctx: MasterContext, id: NodeId, now: MonoMs): void {
  const condition = master.condition(ctx, id, now);
  const trialUntil = condition.kind === 'ok' ? undefined : condition.trialUntil;
  const until = (condition.kind === 'unsure' ? condition.until : undefined) ?? trialUntil;
  if (until !== undefined) master.wakes.set(`n${id}`, until);
  const peer = ctx.state.peers.get(id);
  const state = `${condition.kind} ${until} ${peer?.availability} ${peer?.maintenance} ${peer?.witness} ${JSON.stringify(peer?.labels)}`;
  master.leadershipDirty = true;
  if (master.nodeStates.get(id) === state) return;
  master.touchSlotsOn(id);
  // A closed slot may be waiting for this machine to hand over its data.
  for (const { taskId } of ctx.state.closedSlots.values()) master.dirtyTasks.add(taskId);
  if (peer === undefined) {
    master.nodeStates.delete(id);
    master.fleet.forget(id);
    forgetRuntimes(master, id);
    master.faultsSince.delete(id);
  } else master.nodeStates.set(id, state);
  if (condition.kind === 'ok') master.capacityFreed = true;
}

export function evaluateFacts(master: MasterState, ctx: MasterContext, id: NodeId, now: MonoMs): void {
  const facts = ctx.facts.get(id);
  if (facts === undefined) return;
  trackRuntimes(master, facts, now);
  if (facts.tieBreaker !== undefined) master.leadershipDirty = true;
  if (master.fleet.headChanged(facts)) {
    trackFaults(master, facts, now);
    master.capacityFreed = true;
    master.leadershipDirty = true;
  }
  const provisional = facts.copies.filter((c) => c.generation.provisional !== undefined);
  if (provisional.length > 0) master.provisionals.set(id, provisional);
  else master.provisionals.delete(id);
  // Any machine's report may decide whether a provisional replica (one started without a majority) is adopted.
  if (master.provisionals.size > 0)
    for (const list of master.provisionals.values()) for (const fact of list) master.dirtyTasks.add(fact.taskId);
  for (const fact of facts.copies) {
    if (fact.state === 'failed' && fact.startedAt === null && ctx.state.tasks.has(fact.taskId))
      master.dirtyTasks.add(fact.taskId);
  }
  for (const [source, move] of master.drains)
    if (master.fleet.holderOf(move.text) === id) master.dirtyNodes.add(source);
}

/** Lets the next replica leave a drained machine once the previous one is up elsewhere, has ended or has timed out. */
export function stepDrain(master: MasterState, ctx: MasterContext, source: NodeId, now: MonoMs): void {
  const move = master.drains.get(source);
  if (move === undefined) return;
  const state = ctx.state.tasks.get(move.taskId)?.slots[move.slot]?.state;
  const target = state?.kind === 'assigned' ? state.node : undefined;
  const replicas = target === undefined || target === source ? [] : (ctx.facts.get(target)?.copies ?? []);
  const successor = replicas.find((c) => c.taskId === move.taskId && c.slot === move.slot && c.state === 'running');
  // The successors take no turn on their machines, so only this wait paces them.
  const arrived = successor !== undefined && successor.health !== 'starting';
  const over = state === undefined || state.kind === 'finished' || state.kind === 'failed';
  if (!arrived && !over && now < move.until) return;
  master.drains.delete(source);
  master.touchSlotsOn(source);
}
