import type { NodeId } from '../../model/ids.ts';
import type { MemberView } from './types.ts';

// The time that timeouts add for a member whose answers have been late. README.md has the reasons.

/** One late answer counts for at most this much. */
const MAX_SAMPLE_MS = 2000;
/** Repeated late answers add up to this multiple of their lateness. */
const MARGIN = 5;
const HALF_LIFE_MS = 30_000;
const NEGLIGIBLE_MS = 20;

/** The allowance after an answer that came `sinceMs` after the previous one, and `lateMs` late. */
export function nextDelayMs(delayMs: number, sinceMs: number, lateMs: number): number {
  const decayed = delayMs * 2 ** (-sinceMs / HALF_LIFE_MS);
  const sample = Math.min(lateMs, MAX_SAMPLE_MS);
  const next = Math.max(decayed, Math.min(decayed + sample, MARGIN * sample));
  return next < NEGLIGIBLE_MS ? 0 : next;
}

/** The allowance for the fastest majority of the voters, this peer included. One slow voter, even the master, does not raise it. */
export function majorityDelayMs(views: ReadonlyMap<NodeId, MemberView>, voters: readonly NodeId[]): number {
  const delays = voters.map((id) => views.get(id)?.delayMs ?? 0);
  return delays.sort((a, b) => a - b)[Math.floor(voters.length / 2)] ?? 0;
}
