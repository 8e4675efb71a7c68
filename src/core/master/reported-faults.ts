import type { NodeFacts } from '#model/facts.ts';
import { sameGeneration } from '#model/generation.ts';
import type { MonoMs, NodeId } from '#model/ids.ts';
import type { MachineFault } from '#model/machine-faults.ts';
import { faultFor } from '#model/fault-impact.ts';
import { withCompanions } from './groups.ts';
import { type MasterState, nameOf, type Pass } from './master-state.ts';
import { whyBoundToMachine } from '../scheduling/machine-bound.ts';
import { moveCauseOf } from '#model/released/causes.ts';
import { type Explanation, explainMove } from '../state/causes.ts';
import { dataLocation } from '../state/data-location.ts';
import type { TaskSlot } from '../state/types.ts';

// Decides whether the master moves a slot off a machine that reports a fault, such as a full disk.

export interface FaultVerdict extends Explanation {
  readonly isStorage: boolean;
  /** Why the slot does not move. */
  readonly stays?: string;
}

/** Call when a machine's faults may have changed. */
export function trackFaults(master: MasterState, { nodeId, faults }: NodeFacts, now: MonoMs): void {
  const before = master.faultsSince.get(nodeId);
  if (before === undefined && faults === undefined) return;
  master.touchSlotsOn(nodeId);
  if (faults === undefined) master.faultsSince.delete(nodeId);
  else master.faultsSince.set(nodeId, new Map(faults.map(({ kind }) => [kind, before?.get(kind) ?? now])));
}

interface Assignment extends TaskSlot {
  readonly node: NodeId;
}

/**
 * How much longer a slot stays because this fault has moved it before. A task that fills its disk would otherwise fill every
 * machine's in turn, and one whose hand-over fails would be stopped and resumed without end.
 */
function pauseLeftMs({ master, ctx }: Pass, { task, slot, node }: Assignment, fault: MachineFault): number {
  const assigned = task.decisions.findLast(
    (d) =>
      d.what === 'assigned' && d.slot === slot.slot && d.generation && sameGeneration(d.generation, slot.generation),
  );
  const cause = assigned && moveCauseOf(assigned, ctx.state.peers);
  if (assigned === undefined || cause?.kind !== 'fault' || cause.fault !== fault.kind) return 0;
  // Only a storage fault can be caused by the task, and so follow it to another machine.
  if (cause.node !== node && !fault.affects.includes('storage')) return 0;
  // The absolute value bounds the pause when clocks differ.
  return master.config.faultMovePauseMs - Math.abs(ctx.wall - assigned.at);
}

/** Undefined while no fault of the machine affects the task or its group, or it is too early to act on one. */
export function faultVerdict(pass: Pass, at: Assignment): FaultVerdict | undefined {
  const { master, ctx, now } = pass;
  const since = master.faultsSince.get(at.node);
  if (since === undefined) return undefined;
  const { task } = at;
  const active = ctx.facts.get(at.node)?.faults?.filter(({ recovering }) => !recovering);
  const tasks = withCompanions(ctx.state, task);
  const specs = tasks.map(({ spec }) => spec);
  const fault = specs.map((spec) => faultFor(active, spec)).find((one) => one !== undefined);
  if (fault === undefined) return undefined;
  const settledAt = (since.get(fault.kind) ?? now) + master.config.faultSettleMs;
  if (now < settledAt) {
    master.wakes.setEarlier(`t${task.id}`, settledAt);
    return undefined;
  }
  const verdict = {
    ...explainMove({ kind: 'fault', fault: fault.kind, node: at.node }, nameOf(ctx, at.node), fault.cause),
    isStorage: fault.affects.includes('storage'),
  };
  if (task.spec.mode === 'global') return { ...verdict, stays: 'the task runs on every machine' };
  if (specs.some(({ oneOff }) => oneOff)) return { ...verdict, stays: 'a one-off task must not be interrupted' };
  const bound = tasks.map(whyBoundToMachine).find((why) => why !== undefined);
  if (bound !== undefined) return { ...verdict, stays: bound };
  const unprotected = tasks.find((one) => dataLocation(ctx.state, one).leftBehind.length > 0)?.spec.name;
  if (unprotected !== undefined) return { ...verdict, stays: `the volumes of ${unprotected} have no backup` };
  const leftMs = pauseLeftMs(pass, at, fault);
  if (leftMs <= 0) return verdict;
  master.wakes.setEarlier(`t${task.id}`, now + leftMs);
  const pause = `it was moved for the same fault less than ${master.config.faultMovePauseMs / 60_000} minutes ago`;
  return { ...verdict, stays: `${pause}, so it stays for now; to move it: task-org migrate ${task.spec.name}` };
}
