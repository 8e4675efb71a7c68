import type { ReplicaLife, Span } from './overlap.ts';

export const LONGEST_FREEZE_MS = 1000;

/** What the ticks of one task's replicas show for a span in which it should have run undisturbed. Pauses up to 100 ms are not seen. */
export function disruptionOf(lives: readonly ReplicaLife[], { fromMs, toMs }: Span) {
  const failovers = lives.filter(({ spans }) => (spans[0]?.fromMs ?? 0) > fromMs).length;
  const spans = lives.flatMap((life) => life.spans).sort((a, b) => a.fromMs - b.fromMs);
  let [tickedAt, longestPauseMs] = [fromMs, 0];
  for (const span of [...spans, { fromMs: toMs, toMs }]) {
    longestPauseMs = Math.max(longestPauseMs, Math.min(span.fromMs, toMs) - tickedAt);
    tickedAt = Math.max(tickedAt, span.toMs);
  }
  return { failovers, longestPauseMs, isPassed: failovers === 0 && longestPauseMs <= LONGEST_FREEZE_MS };
}
