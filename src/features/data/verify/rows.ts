import { type FieldIssue, toTaskOrgError } from '#model/errors.ts';
import { escapeLine } from '#model/terminal-text.ts';
import { type Column, note, printList } from '#terminal/output.ts';

// The one table and the exit codes of `task-org verify`.

export interface Row {
  readonly name: string;
  readonly check: 'backup' | 'copies' | 'snapshots';
  /** `unproven`: no damage was found, but the check could not be completed. */
  readonly result: 'ok' | 'failed' | 'unproven';
  readonly detail: string;
  /** The files or objects that are damaged, differ or were left out. */
  readonly findings?: readonly string[];
  readonly next?: string;
}

const COLUMNS: readonly Column<Row>[] = [
  { title: 'NAME', value: ({ name }) => name },
  { title: 'CHECK', value: ({ check }) => check },
  { title: 'RESULT', value: ({ result }) => (result === 'failed' ? 'FAILED' : result) },
  { title: 'DETAIL', value: ({ detail }) => detail },
];

export const describeIssue = ({ path, message }: FieldIssue): string => `${path}: ${message}`;

/** The row of a check that ended with an error. */
export function notChecked(name: string, check: Row['check'], error: unknown): Row {
  const { message, hint } = toTaskOrgError(error);
  return { name, check, result: 'unproven', detail: message, ...(hint && { next: hint }) };
}

/** Prints the rows, and sets the same exit codes as `try --check`. */
export function report(rows: readonly Row[], format = 'table'): void {
  if (rows.length === 0) return;
  printList({ items: rows }, COLUMNS, ({ name }) => name, { format, trunc: false });
  for (const { name, findings = [], next } of rows) {
    for (const finding of findings) note(escapeLine(`${name}: ${finding}`));
    if (next !== undefined) note(escapeLine(`${name}: ${next}`));
  }
  if (rows.some(({ result }) => result === 'failed')) process.exitCode = 1;
  else if (rows.some(({ result }) => result === 'unproven')) process.exitCode = 3;
}
