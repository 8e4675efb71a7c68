// The meanings of `pull_policy`.

const UNIT_MS: Readonly<Record<string, number>> = { s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000, w: 604_800_000 };
const NAMED_INTERVALS: Readonly<Record<string, string>> = { daily: 'every_1d', weekly: 'every_1w' };

/** How long a pulled image counts as current. Undefined: the policy does not depend on time. */
export function refreshIntervalMs(policy = ''): number | undefined {
  const text = /^every_((?:\d+[wdhms])+)$/.exec(NAMED_INTERVALS[policy] ?? policy)?.[1];
  return text
    ?.match(/\d+\D/g)
    ?.reduce((sum, part) => sum + Number.parseInt(part, 10) * (UNIT_MS[part.slice(-1)] ?? 0), 0);
}
