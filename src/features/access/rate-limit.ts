import { TaskOrgError } from '../../model/errors.ts';
import { ACCESS_LIMITS } from './model.ts';

const WINDOW_MS = 60_000;
/** Further addresses share one allowance. */
const MAX_ADDRESSES = 4096;

/** Returns a function that counts an attempt, and throws rate_limited once the address has used up this minute's. */
export function createAttemptLimit(nowMs: () => number): (address: string) => void {
  const counts = new Map<string, number>();
  let resetAt = Number.NEGATIVE_INFINITY;
  return (address) => {
    if (nowMs() >= resetAt) {
      counts.clear();
      resetAt = nowMs() + WINDOW_MS;
    }
    const key = counts.has(address) || counts.size < MAX_ADDRESSES ? address : '';
    const count = (counts.get(key) ?? 0) + 1;
    counts.set(key, count);
    if (count > ACCESS_LIMITS.attemptsPerMinute)
      throw new TaskOrgError('rate_limited', 'too many sign-in attempts', {
        retryable: true,
        hint: `try again in ${Math.ceil((resetAt - nowMs()) / 1000)} s`,
      });
  };
}
