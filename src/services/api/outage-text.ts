import type { SlotView } from './schemas.ts';

/** A successor that runs but has not passed its health check does not serve yet, although its `state` is `running`. */
export function describeRecovery({ state, slots }: { state: string; slots: readonly SlotView[] }): string | undefined {
  const slot = state === 'running' ? slots.find(({ outage, health }) => outage && health === 'starting') : undefined;
  if (slot?.outage === undefined) return undefined;
  const { kind, previousNode, seconds } = slot.outage;
  const since = kind === 'failover' ? `${previousNode} was last heard` : `it was taken from ${previousNode}`;
  return `not healthy yet on ${slot.node}, ${seconds} s after ${since}`;
}
