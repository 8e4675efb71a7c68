import type { OutageReport } from '../../model/outage.ts';

export const formatPhaseTime = (ms: number): string => `${(ms / 1000).toFixed(ms < 10_000 ? 2 : 1)} s`;

/** One sentence without a subject. */
export function describeOutage({ kind, phases }: Pick<OutageReport, 'kind' | 'phases'>, previous: string): string {
  const total = formatPhaseTime(phases.reduce((sum, { ms }) => sum + ms, 0));
  const since = kind === 'failover' ? `${previous} was last heard` : `it was taken from ${previous}`;
  const state = phases.some(({ phase }) => phase === 'healthy') ? 'healthy' : 'running';
  const parts = phases.map(({ phase, ms }) => `${phase} ${formatPhaseTime(ms)}`).join(', ');
  return `${state} again ${total} after ${since}: ${parts}`;
}
