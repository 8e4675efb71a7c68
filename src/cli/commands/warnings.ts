import { describeFault } from '#model/machine-faults.ts';
import type { OffsiteProblemView } from '#model/offsite-views.ts';
import { describeHold } from '#services/api/hold-text.ts';
import { describeLostWrites, stepsForLostWrites } from '#services/api/lost-writes-text.ts';
import type { FaultView, TaskView } from '#services/api/schemas.ts';
import { note, printWarnings } from '#terminal/output.ts';

// The warnings below lists of tasks and machines.

const MAX_WARNINGS = 10;

/** `summary` stands in for the warnings that are left out. */
function warnOfFirst(warnings: readonly string[], summary: (leftOut: number) => string): void {
  for (const warning of warnings.slice(0, MAX_WARNINGS)) note(`warning: ${warning}`);
  if (warnings.length > MAX_WARNINGS) note(`warning: ${summary(warnings.length - MAX_WARNINGS)}`);
}

/** Prints cause and remedy in full, because a table's column cuts them short. */
export function warnOfFaults(
  machines: readonly { readonly name: string; readonly faults?: readonly FaultView[] }[],
): void {
  const lines = machines.flatMap(({ name, faults = [] }) => faults.map((fault) => `${name}: ${describeFault(fault)}`));
  warnOfFirst([...new Set(lines)], (count) => `${count} more; see task-org node ls --no-trunc`);
}

export const warnOfTaskFaults = (tasks: readonly TaskView[]): void =>
  warnOfFaults(
    tasks.flatMap(({ slots }) =>
      slots.flatMap(({ node, fault }) => (fault ? [{ name: node ?? '', faults: [fault] }] : [])),
    ),
  );

export const warnOfOffsite = (problems: readonly OffsiteProblemView[] = []): void =>
  printWarnings(problems.map(({ cause, remedy }) => `${cause}; ${remedy}`));

export function warnOfBackups(tasks: readonly TaskView[]): void {
  const warnings = tasks.flatMap(({ name, data }) => [
    ...(data?.error ? [`backup of ${name}: ${data.error}`] : []),
    ...(data?.comparedError
      ? [`the backup of ${name} differs from its volume: ${data.comparedError}; see task-org verify ${name}`]
      : []),
    ...(data?.held ?? []).map((held) => describeHold(name, held)),
  ]);
  warnOfFirst(warnings, (count) => `${count} more; see task-org backup ls`);
}

export function warnOfLostWrites(tasks: readonly TaskView[]): void {
  for (const { name, data } of tasks) {
    const lost = data?.lostWrites;
    if (lost) note(`warning: ${name}: ${describeLostWrites(lost)}; ${stepsForLostWrites(name, lost)}`);
  }
}
