import { formatTime, type TimeUnit } from '#model/dates.ts';
import { type FieldIssue, TaskOrgError } from '#model/errors.ts';
import { formatAge } from '#model/human-units.ts';
import { shortList } from '#model/short-list.ts';
import { escapeLine, escapeText } from '#model/terminal-text.ts';
import { cutToWidth, fitTable, formatTable, type Priority } from './table.ts';

// What a person sees: Docker-like tables, JSON on request, plain words. No colour. Only a terminal gets fewer columns.

export interface ListOptions {
  readonly format?: string;
  readonly quiet?: boolean;
  readonly filter?: readonly string[];
  /** Commander's form of --no-trunc. */
  readonly trunc?: boolean;
}

export interface Column<T> {
  readonly title: string;
  readonly value: (row: T) => string;
  /** Longest text before it is cut (unless --no-trunc or --wide). Only a column that has one is cut to fit a terminal. */
  readonly width?: number;
  /** When a terminal is too narrow. By default the first column is the key, and the others are normal. */
  readonly priority?: Priority;
  /** Stands in for other columns, and so appears only in a table that is fitted to a terminal. */
  readonly isSummary?: boolean;
}

export interface Listing<T> {
  readonly items: readonly T[];
  readonly seenBy?: {
    readonly peers: number;
    readonly of: number;
    readonly appliedIndex: number;
    readonly hasQuorum: boolean;
  };
  readonly oldestFactMs?: number;
}

/** Most issues or warnings printed at once. */
const MAX_LISTED = 20;
/** Most dropped columns that the hint names. */
const MAX_HINTED = 3;

export const print = (text: string): void => void process.stdout.write(`${escapeText(text)}\n`);
export const note = (text: string): void => void process.stderr.write(`${escapeText(text)}\n`);

function noteList(prefix: string, lines: readonly string[]): void {
  for (const line of lines.slice(0, MAX_LISTED)) note(prefix + escapeLine(line));
  if (lines.length > MAX_LISTED) note(`${prefix}and at least ${lines.length - MAX_LISTED} more`);
}

export const printWarnings = (warnings: readonly (string | FieldIssue)[]): void =>
  noteList(
    'warning: ',
    warnings.map((one) => (typeof one === 'string' ? one : `${one.path}: ${one.message}`)),
  );

const cut = (text: string, width: number | undefined): string =>
  width !== undefined && text.length > width ? `${text.slice(0, width - 1)}…` : text;

/** `--filter key=value`, repeated: all must hold. A key is a field name, or `label`, matched exactly or by part for names. */
export function applyFilters<T extends object>(items: readonly T[], filters: readonly string[] | undefined): T[] {
  let rows = [...items];
  for (const filter of filters ?? []) {
    const eq = filter.indexOf('=');
    if (eq < 1)
      throw new TaskOrgError('invalid_input', `--filter ${filter}: expected key=value`, {
        hint: 'e.g. --filter status=alive, --filter label=zone=lab',
      });
    const key = filter.slice(0, eq);
    const want = filter.slice(eq + 1);
    rows = rows.filter((row) => {
      if (key === 'label') {
        const [name, value] = want.split('=', 2);
        const labels = (row as { labels?: Record<string, string> }).labels ?? {};
        return name !== undefined && name in labels && (value === undefined || labels[name] === value);
      }
      if (!(key in row))
        throw new TaskOrgError('invalid_input', `--filter ${key}: no such field`, {
          hint: `fields: ${Object.keys(row).join(', ')}`,
        });
      const have = (row as Record<string, unknown>)[key];
      if (key === 'name') return String(have).includes(want);
      return Array.isArray(have) ? have.map(String).includes(want) : String(have) === want;
    });
  }
  return rows;
}

export function printList<T extends object>(
  listing: Listing<T>,
  columns: readonly Column<T>[],
  id: (row: T) => string,
  options: ListOptions,
): void {
  if (options.format !== undefined && options.format !== 'table' && options.format !== 'json')
    throw new TaskOrgError('invalid_input', `--format ${options.format}: expected json or table`);
  const items = applyFilters(listing.items, options.filter);
  if (options.quiet) {
    for (const row of items) print(id(row));
    return;
  }
  if (options.format === 'json') {
    for (const row of items) print(JSON.stringify(row));
    return;
  }
  printTable(columns, items, options.trunc !== false);
  if (listing.seenBy && !listing.seenBy.hasQuorum)
    note('warning: no majority is in reach of this peer; what is shown may be out of date');
}

let layout: 'plain' | 'fitted' | 'wide' = 'plain';

/** For the rest of this process. Only commands that have `--wide` call it, so that no other loses a column. */
export function setWide(isWide: boolean): void {
  layout = isWide ? 'wide' : 'fitted';
}

export function printTable<T>(columns: readonly Column<T>[], items: readonly T[], truncate = true): void {
  const cuts = truncate && layout !== 'wide';
  const cell = (c: Column<T>, row: T, mayCut = cuts): string =>
    cut(escapeLine(c.value(row)), mayCut ? c.width : undefined);
  // A terminal of unknown size has 0 columns.
  const width = cuts && layout === 'fitted' && process.stdout.isTTY ? process.stdout.columns : 0;
  if (!width) {
    const all = columns.filter((c) => !c.isSummary);
    print(formatTable([all.map((c) => escapeLine(c.title)), ...items.map((row) => all.map((c) => cell(c, row)))]));
    return;
  }
  const wanted = columns.filter((c) => !c.isSummary || items.some(c.value));
  const fitted = wanted.map((c, i) => {
    const priority = c.priority ?? (i === 0 ? 'key' : 'normal');
    const mayCut = c.width !== undefined && priority !== 'key';
    return { cells: [escapeLine(c.title), ...items.map((row) => cell(c, row, mayCut))], priority, mayCut };
  });
  const { text, dropped } = fitTable(fitted, width);
  print(text);
  if (dropped.length > 0) note(cutToWidth(`Hint: --wide also shows ${shortList(dropped, MAX_HINTED)}`, width));
}

export function age(epochMs: number | null): string {
  if (epochMs === null) return '';
  // Only a wrong clock gives such a time.
  if (epochMs > Date.now() + 120_000) return 'in the future';
  return `${formatAge(Date.now() - epochMs)} ago`;
}

export function bytes(n: number): string {
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB'];
  let value = n;
  let i = 0;
  while (value >= 1024 && i < units.length - 1) {
    value /= 1024;
    i += 1;
  }
  return `${i === 0 ? value : value.toFixed(1)}${units[i]}`;
}

export { shortId } from '#model/terminal-text.ts';
/** For a column. The zone is attached, so that it is no further field for a script that splits the line at spaces. */
export const time = (epochMs: number, unit: TimeUnit = 'millisecond'): string =>
  formatTime(epochMs, { unit }).replace(' UTC', 'Z');

/** Prints an error the way a person can act on, and gives the exit code. */
export function printError(error: unknown): number {
  if (error instanceof TaskOrgError) {
    note(`Error: ${error.message}`);
    noteList(
      '  ',
      error.details.map((issue) => `${issue.path || '(document)'}: ${issue.message}`),
    );
    if (error.hint) note(`Hint: ${error.hint}`);
    return error.code === 'invalid_input' ? 2 : 1;
  }
  note(`Error: ${error instanceof Error ? error.message : String(error)}`);
  return 1;
}
