import { expect, test } from 'vitest';
import { disruptionOf } from './disruption.ts';

const life = (...spans: [number, number][]) => ({
  ...{ task: 'a', slot: 0, generation: '1', host: 1, replica: 'a' },
  spans: spans.map(([fromMs, toMs]) => ({ fromMs, toMs })),
});

test.each([
  ['a short freeze', [life([0, 6000], [6900, 20_000])], 0, 900, true],
  ['a long freeze', [life([0, 6000], [7100, 20_000])], 0, 1100, false],
  ['a freeze before the span', [life([0, 100], [4000, 20_000])], 0, 0, true],
  ['a freeze that does not end', [life([0, 17_000])], 0, 3000, false],
  ['a quick failover', [life([0, 6000]), life([6500, 20_000])], 1, 500, false],
  ['no ticks', [], 0, 15_000, false],
])('%s', (_what, lives, failovers, longestPauseMs, isPassed) => {
  expect(disruptionOf(lives, { fromMs: 5000, toMs: 20_000 })).toEqual({ failovers, longestPauseMs, isPassed });
});
