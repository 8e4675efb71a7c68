import type { DecisionView, SlotView } from '../../services/api/schemas.ts';

/** Decisions carry the master's clock, and the master may notice a loss before this peer. */
const SKEW_MS = 2000;
const MAX_STEPS = 40;

export interface Step {
  readonly at: number;
  readonly text: string;
  readonly task?: string;
}

/** A machine that this peer saw die. */
export interface Loss {
  readonly node: string;
  readonly at: number;
  readonly steps: readonly Step[];
  /** When it came back. */
  readonly endedAt?: number;
}

export interface Failover extends Loss {
  readonly replicas: number;
  readonly recovered: number;
}

export interface TaskHistory {
  readonly name: string;
  readonly slots: readonly Pick<SlotView, 'slot' | 'node' | 'state' | 'generation' | 'startedAt' | 'restarts'>[];
  readonly decisions: readonly Pick<DecisionView, 'at' | 'slot' | 'what' | 'node' | 'generation'>[];
}

const isPlacement = ({ what }: { what: string }): boolean => what === 'assigned' || what === 'provisional';

/** Follows each replica that the lost machine ran to its next machine. */
export function traceFailover(loss: Loss, tasks: readonly TaskHistory[]): Failover {
  const steps = [...loss.steps];
  let replicas = 0;
  let recovered = 0;
  for (const { name, slots, decisions } of tasks) {
    for (const slot of slots) {
      const own = decisions.filter((one) => one.slot === slot.slot);
      const placed = own.findLastIndex(
        (one) => isPlacement(one) && one.node === loss.node && one.at < (loss.endedAt ?? Infinity),
      );
      if (placed < 0) continue;
      const later = own.slice(placed + 1);
      const left = later.find((one) => isPlacement(one) || one.what === 'closed');
      if (left ? left.at < loss.at - SKEW_MS || left.at > (loss.endedAt ?? Infinity) : slot.state !== 'lost') continue;
      replicas++;
      const note = (at: number, text: string) =>
        steps.push({ at, task: name, text: slots.length > 1 ? `(replica ${slot.slot}) ${text}` : text });
      if (left?.what === 'closed') note(left.at, `is taken from ${loss.node}`);
      const next = later.find(isPlacement);
      if (!next) continue;
      note(next.at, `is assigned to ${next.node}`);
      if (slot.state !== 'running' && slot.state !== 'finished') continue;
      recovered++;
      if (slot.generation === next.generation && slot.restarts === 0 && slot.startedAt !== null)
        note(slot.startedAt, `runs on ${slot.node}`);
    }
  }
  return { ...loss, replicas, recovered, steps: steps.sort((a, b) => a.at - b.at).slice(0, MAX_STEPS) };
}
