import { Type } from 'typebox';
import type { ControllerContext, LeaderController } from '#core/peer/controllers.ts';
import { addEvent, putTask } from '#core/state/change.ts';
import { defineCommand, defineRecord, whyBarred } from '#core/state/descriptors.ts';
import type { ApplyHook } from '#core/state/types.ts';
import { OK, refused } from '#core/state/results.ts';
import { matchesConstraint, parseConstraint } from '#model/constraint.ts';
import { type NodeId, taskId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { Closed, SlotNumber, TaskIdSchema, Whole } from '#model/record-schemas.ts';
import type { SlotRecord, TaskRecord } from '#model/records.ts';
import { causeField } from '#core/state/causes.ts';
import { IDLE_TEXTS, isIdleBecause } from '#model/released/causes.ts';

// Global mode. Placement allows one replica per machine; this controller keeps as many slots as there are matching machines.
// A surplus slot is retired in place rather than renumbered, so the other replicas keep running and keep their data.

/** An index by task id, so that clusters without global tasks never scan their tasks. */
export const globalTasks = defineRecord({ prefix: 'global-task', schema: Closed({}) });

export const indexGlobalTasks: ApplyHook = {
  since: 8,
  run: (change) => {
    for (const id of change.tasks) {
      if (change.state.tasks.get(id)?.spec.mode !== 'global') globalTasks.delete(change, id);
      else if (globalTasks.get(change.state, id) === undefined) globalTasks.put(change, id, {});
    }
  },
};

const isRetired = ({ state }: SlotRecord): boolean => state.kind === 'finished' && isIdleBecause(state, 'retired');

export const resizeGlobalTask = defineCommand({
  name: 'task.resize-global',
  leaderOnly: true,
  schema: Closed({
    taskId: TaskIdSchema,
    add: Whole(0, LIMITS.replicasPerTask),
    retire: Type.Array(SlotNumber, { maxItems: LIMITS.replicasPerTask }),
  }),
  apply: (change, body) => {
    const task = change.state.tasks.get(body.taskId);
    if (task?.spec.mode !== 'global' || task.desired !== 'running') return refused('stale', 'the task has changed');
    const pending = { kind: 'pending', reason: 'a machine has no replica' } as const;
    const revived = task.slots.filter(isRetired).slice(0, body.add);
    const slots = task.slots.map((slot): SlotRecord => {
      if (revived.includes(slot)) return { ...slot, state: pending };
      if (!body.retire.includes(slot.slot)) return slot;
      const node = 'node' in slot.state ? slot.state.node : change.by;
      const why = { error: IDLE_TEXTS.retired, ...causeField(change.state, { kind: 'retired' } as const) };
      return { ...slot, state: { kind: 'finished', node, exitCode: 0, ...why, at: change.at } };
    });
    // The log index is above every generation that this slot number ever had.
    const generation = { epoch: change.state.cluster?.epoch ?? 0, g: change.index };
    for (let i = revived.length; i < body.add && slots.length < LIMITS.replicasPerTask; i++)
      slots.push({ slot: slots.length, generation, state: pending });
    slots.length = slots.findLastIndex((slot) => !isRetired(slot)) + 1;
    putTask(change, task, { ...task, spec: { ...task.spec, replicas: slots.length }, amended: true, slots });
    const count = slots.filter((slot) => !isRetired(slot)).length;
    addEvent(change, 'task.scaled', task.spec.name, `global task ${task.spec.name} now has ${count} replicas`);
    return OK;
  },
});

/** A machine that is down keeps the replica that it has, but gets no new one. */
function wantsReplica(ctx: ControllerContext, { spec }: TaskRecord, id: NodeId, hasReplica: boolean): boolean {
  const peer = ctx.state.peers.get(id);
  const facts = ctx.facts.get(id);
  if (peer === undefined || peer.witness || peer.availability !== 'active') return false;
  if (facts === undefined || !ctx.isAlive(id)) return hasReplica;
  const machine = { id, name: peer.name, os: facts.os, arch: facts.arch, labels: { ...facts.labels, ...peer.labels } };
  return (
    (hasReplica || (facts.runtimes.includes(spec.runtime) && whyBarred(ctx.state, spec, id) === undefined)) &&
    spec.constraints.map(parseConstraint).every((one) => one.ok && matchesConstraint(one.constraint, machine))
  );
}

function resizeOf(ctx: ControllerContext, task: TaskRecord): { add: number; retire: number[] } {
  const active = task.slots.filter((slot) => !isRetired(slot));
  const holders = new Set(active.flatMap(({ state }) => ('node' in state ? state.node : [])));
  const machines = new Set([...ctx.state.peers.keys()].filter((id) => wantsReplica(ctx, task, id, holders.has(id))));
  // One slot always stays, so that `why` can explain that no machine matches.
  const wanted = Math.min(Math.max(1, machines.size), LIMITS.replicasPerTask);
  const misplaced = active.filter(({ state }) => 'node' in state && !machines.delete(state.node));
  const missing = wanted - (active.length - misplaced.length);
  const surplus = missing < 0 ? active.filter(({ state }) => state.kind === 'pending').slice(missing) : [];
  return { add: Math.max(0, missing), retire: [...misplaced, ...surplus].map(({ slot }) => slot) };
}

export const globalModeController: LeaderController = {
  name: 'global-mode',
  isActive: (state) => globalTasks.all(state).size > 0,
  create: () => (ctx) => ({
    commands: [...globalTasks.all(ctx.state).keys()].sort().flatMap((id) => {
      const task = ctx.state.tasks.get(taskId(id));
      if (task?.desired !== 'running') return [];
      const { add, retire } = resizeOf(ctx, task);
      if (add === 0 && retire.length === 0) return [];
      return resizeGlobalTask.create({ by: ctx.self, at: ctx.wall }, { taskId: task.id, add, retire });
    }),
  }),
};
