import type { Slowness } from '#model/slowness.ts';

/** The lines of `why`, for the command line and the page. `hasSlots`: the task has several replicas. */
export function describeSlowness({ findings, unmeasured }: Slowness, hasSlots: boolean): string[] {
  const lines = findings.flatMap(({ slot, explanation, remedy, next }) => [
    `slow${hasSlots ? ` (slot ${slot})` : ''}: ${explanation}`,
    `    ${remedy}${next === undefined ? '' : `: ${next}`}`,
  ]);
  if (unmeasured.length > 0) lines.push(`not measured: ${unmeasured.map((one) => one.explanation).join('; ')}`);
  return lines.length > 0 ? lines : ['no cause of slowness was found'];
}
