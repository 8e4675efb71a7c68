import { formatBytes, formatDuration } from './human-units.ts';
import type { Comparison, RestoreCost } from './restore-needs.ts';
import { shortList } from './short-list.ts';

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

/** What a restore takes on trust, if anything. */
export function describeUnread(costs: readonly RestoreCost[]): string | undefined {
  const bytes = costs.reduce((sum, one) => sum + (one.unreadBytes ?? 0), 0);
  if (bytes === 0) return undefined;
  return `In ${formatBytes(bytes)} of present data, files that look unchanged are kept without being read, so any that a disk has damaged stay as they are.`;
}

export function describeDiffering({ count, paths, seenAs = paths }: Comparison): string {
  const listed = shortList(seenAs, 3, count);
  return count === 1
    ? `${listed} looks unchanged, but differs from its backup or cannot be read. Its present bytes are not kept.`
    : `${listed} look unchanged, but differ from their backup or cannot be read. Their present bytes are not kept.`;
}
