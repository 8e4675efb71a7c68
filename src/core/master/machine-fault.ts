import type { NodeFacts } from '#model/facts.ts';
import type { MonoMs, NodeId } from '#model/ids.ts';
import type { TaskRecord } from '#model/records.ts';
import type { MasterState, Pass } from './master-state.ts';

// Tracks runtimes (Docker or process) that are down on a live machine, so that the master can move their tasks.

const RUNTIMES = ['docker', 'process'] as const;

/** Records when a runtime stopped answering, and marks the machine's slots for evaluation when one stops or returns. */
export function trackRuntimes(master: MasterState, { nodeId, runtimes, incarnation }: NodeFacts, now: MonoMs): void {
  for (const runtime of RUNTIMES) {
    const key = `${nodeId}/${runtime}`;
    if (runtimes.includes(runtime)) {
      if (master.outages.delete(key)) master.touchSlotsOn(nodeId);
    } else if (master.outages.get(key)?.incarnation !== incarnation) {
      master.outages.set(key, { since: now, incarnation });
      master.touchSlotsOn(nodeId);
    }
  }
}

export function forgetRuntimes(master: MasterState, node: NodeId): void {
  for (const runtime of RUNTIMES) master.outages.delete(`${node}/${runtime}`);
}

/** Describes the outage of the task's runtime on `node` once it has outlasted an ordinary restart of the engine. */
export function runtimeOutage({ master, now }: Pass, task: TaskRecord, node: NodeId): string | undefined {
  const { runtime } = task.spec;
  const outage = master.outages.get(`${node}/${runtime}`);
  if (outage === undefined) return undefined;
  const { runtimeDownMs } = master.config;
  if (now >= outage.since + runtimeDownMs)
    return `its ${runtime} runtime has not answered for ${runtimeDownMs / 1000} s`;
  master.wakes.setEarlier(`t${task.id}`, outage.since + runtimeDownMs);
  return undefined;
}
