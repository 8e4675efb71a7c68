import type { NodeFacts } from '../../model/facts.ts';
import { describeFault } from '../../model/machine-faults.ts';

/** A machine's condition in one line: `ok`, or what keeps it from running tasks. Empty when its facts are missing or stale. */
export function nodeCondition(facts: NodeFacts | undefined, status: string, cutOff?: string): string {
  if (facts === undefined || status !== 'alive') return '';
  const faults = [
    ...(cutOff === undefined ? [] : [cutOff]),
    ...(facts.faults ?? []).map(describeFault),
    ...facts.problems,
  ];
  const blocked = facts.copies.filter((c) => c.state === 'failed' && c.startedAt === null);
  if (blocked[0] !== undefined)
    faults.push(`cannot start ${blocked.length} ${blocked.length === 1 ? 'replica' : 'replicas'}: ${blocked[0].error}`);
  return faults.join('; ') || 'ok';
}
