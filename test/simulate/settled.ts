import type { Peer } from '#core/peer/peer.ts';
import { sameValue } from '#core/state/stable.ts';
import { dumpState } from '#core/state/snapshot.ts';
import type { ClusterState, StatePut } from '#core/state/types.ts';
import { InvariantViolation } from '#chaos/sim/invariant-violation.ts';
import type { LogRules } from '#chaos/sim/log-rules.ts';
import { sameGeneration } from '#model/generation.ts';
import type { Machine } from './world/machine.ts';
import type { World } from './world/world.ts';

// What must hold some time after the faults stopped: the cluster is whole again, and its records are what the log gives.

/** Undefined: everybody up, one leader, all applied alike, every task to be running runs once. Otherwise what is missing. */
export function unsettled(world: World): string | undefined {
  const leader = world.leader();
  const peer = leader?.peer;
  if (!leader || !peer) return 'no leader';
  return notTogether(world, leader, peer) ?? withoutComparison(world) ?? notRunning(world, peer);
}

function notTogether(world: World, leader: Machine, peer: Peer): string | undefined {
  const { applied } = peer.state();
  const view = peer.consensus();
  if (view.commit !== applied || view.lastIndex !== applied)
    return `the leader has applied ${applied} of ${view.lastIndex}`;
  for (const m of world.machines) {
    if (!m.powered || m.frozen) continue;
    if (!m.peer) return `${m.id} has no agent`;
    if (m.epoch !== leader.epoch) return `${m.id} is of epoch '${m.epoch}', ${leader.id} of '${leader.epoch}'`;
    if (m.peer.state().applied !== applied) return `${m.id} has applied ${m.peer.state().applied} of ${applied}`;
    if (m.peer.leader() !== leader.id) return `${m.id} follows ${m.peer.leader()}, not ${leader.id}`;
  }
  return undefined;
}

function withoutComparison(world: World): string | undefined {
  const kept = world.invariants.unsettled();
  return kept.length > 0 ? `kept submissions without a verdict: ${kept.slice(0, 3).join(' ')}` : undefined;
}

function notRunning(world: World, peer: Peer): string | undefined {
  let wanted = 0;
  for (const task of peer.state().tasks.values()) {
    if (task.desired !== 'running') continue;
    for (const slot of task.slots) {
      if (slot.state.kind === 'finished' || slot.state.kind === 'failed') continue;
      if (slot.state.kind !== 'assigned') return `${task.id}/${slot.slot} is ${slot.state.kind}`;
      if (task.spec.onNodeLoss === 'wait' && !world.machine(slot.state.node).powered) continue;
      wanted += 1;
      let runs = false;
      for (const c of world.machine(slot.state.node).replicas.values())
        if (
          c.desired.taskId === task.id &&
          c.desired.slot === slot.slot &&
          sameGeneration(c.desired.generation, slot.state.adopted ?? slot.generation) &&
          !c.condemned &&
          c.interval?.fenced !== true
        )
          runs = true;
      if (!runs) {
        const fact = world
          .machine(slot.state.node)
          .peer?.replicas()
          .find((c) => c.taskId === task.id && c.slot === slot.slot);
        return `${task.id}/${slot.slot} does not run on ${slot.state.node}: ${fact?.state ?? 'unknown there'} ${fact?.error ?? ''}`;
      }
    }
  }
  let replicas = 0;
  for (const m of world.machines) replicas += m.replicas.size;
  return replicas === wanted ? undefined : `${replicas} replicas for ${wanted} slots`;
}

/** All peers' records are what the log gives, and no task is lost or back. Throws otherwise. */
export function checkRecords(world: World): void {
  const dumps = new Map<LogRules, readonly StatePut[]>();
  for (const { id, peer, log } of world.machines) {
    if (!peer) continue;
    const state = peer.state();
    const expected = dumps.get(log) ?? [...dumpState(log.reference)];
    dumps.set(log, expected);
    if (state.applied !== log.reference.applied || !hasRecords(state, expected))
      throw new InvariantViolation(
        'equal records',
        `${id}'s records differ from what the log gives at ${state.applied}: ${firstDifference(state, log.reference)}`,
      );
    for (const [task, name] of log.accepted)
      if (!state.tasks.has(task) && !log.removed.has(task))
        throw new InvariantViolation('no accepted task lost', `${name} (${task}) is not known to ${id}`);
    for (const task of log.removed)
      if (state.tasks.has(task)) throw new InvariantViolation('no removed task back', `${task} is back on ${id}`);
  }
}

function hasRecords(state: ClusterState, expected: readonly StatePut[]): boolean {
  let i = 0;
  for (const { key, value } of dumpState(state)) {
    const other = expected[i++];
    if (other?.key !== key || !sameValue(other.value, value)) return false;
  }
  return i === expected.length;
}

function firstDifference(state: ClusterState, reference: ClusterState): string {
  const there = new Map([...dumpState(state)].map((p) => [p.key, JSON.stringify(p.value)]));
  const here = new Map([...dumpState(reference)].map((p) => [p.key, JSON.stringify(p.value)]));
  for (const key of new Set([...here.keys(), ...there.keys()]))
    if (here.get(key) !== there.get(key)) return `${key} is ${there.get(key)}, should be ${here.get(key)}`;
  return `applied ${state.applied} of ${reference.applied}`;
}
