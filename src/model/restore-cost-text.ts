import { formatBytes, formatDuration } from './human-units.ts';
import type { RestoreCost } from './restore-needs.ts';

/** For the plan of a restore of these data sets, whose tasks stop together. */
export function describeCost(costs: readonly RestoreCost[]): string {
  const bytes = formatBytes(costs.reduce((sum, one) => sum + one.writeBytes, 0));
  const reason = costs.find((one) => !one.inPlace)?.reason;
  const written = reason
    ? `All of the data is written (${bytes}), because ${reason}.`
    : `Only what differs is written (${bytes}).`;
  const ms = Math.max(0, ...costs.map((one) => one.downtimeMs ?? 0));
  const stepMs = ms < 120_000 ? 1000 : 60_000;
  return ms === 0
    ? written
    : `${written} The expected downtime is about ${formatDuration(Math.ceil(ms / stepMs) * stepMs)}.`;
}
