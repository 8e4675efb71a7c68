import { parseDurationMs } from '../../../model/human-units.ts';

// The meanings of `pull_policy`.

const NAMED_INTERVALS: Readonly<Record<string, string>> = { daily: 'every_1d', weekly: 'every_1w' };

/** How long a pulled image counts as current. Undefined: the policy does not depend on time. */
export function refreshIntervalMs(policy = ''): number | undefined {
  const text = /^every_((?:\d+[wdhms])+)$/.exec(NAMED_INTERVALS[policy] ?? policy)?.[1];
  return parseDurationMs(text?.replace(/(\d+)w/g, (_, weeks: string) => `${Number(weeks) * 7}d`));
}
