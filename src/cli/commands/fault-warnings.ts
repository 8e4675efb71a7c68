import { describeFault } from '../../model/machine-faults.ts';
import type { FaultView, TaskView } from '../../services/api/schemas.ts';
import { note } from '../../terminal/output.ts';

const MAX_WARNINGS = 10;

/** Prints cause and remedy in full, because a table's column cuts them short. */
export function warnOfFaults(
  machines: readonly { readonly name: string; readonly faults?: readonly FaultView[] }[],
): void {
  const lines = new Set(
    machines.flatMap(({ name, faults = [] }) => faults.map((fault) => `warning: ${name}: ${describeFault(fault)}`)),
  );
  for (const line of [...lines].slice(0, MAX_WARNINGS)) note(line);
  if (lines.size > MAX_WARNINGS) note(`warning: ${lines.size - MAX_WARNINGS} more; see task-org node ls --no-trunc`);
}

export const warnOfTaskFaults = (tasks: readonly TaskView[]): void =>
  warnOfFaults(
    tasks.flatMap(({ slots }) =>
      slots.flatMap(({ node, fault }) => (fault ? [{ name: node ?? '', faults: [fault] }] : [])),
    ),
  );
