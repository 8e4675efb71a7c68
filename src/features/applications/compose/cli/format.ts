import { Option } from 'commander';
import { TaskOrgError } from '#model/errors.ts';
import { print, printTable } from '#terminal/output.ts';

// The part of Docker's `--format` templates that inserts fields. Conditions, loops and functions other than `json` are refused.

const FIELD = /\{\{\s*(json\s+)?\.(\w*)\s*\}\}/g;

export const templateOption = (): Option =>
  new Option('--format <format>', "table, json (one object a line), or fields such as '{{.Name}}'").default(
    'table',
    'table',
  );

export const isTemplate = (format: string | undefined): format is string =>
  format !== undefined && format !== 'table' && format !== 'json';

/** Prints a line for each row, or a table if the template begins with `table`. `titles` has every field. Throws invalid_input. */
export function printTemplate(
  template: string,
  titles: Readonly<Record<string, string>>,
  rows: readonly object[],
): void {
  const isTable = /^table\s/.test(template);
  const text = (isTable ? template.slice('table'.length).trim() : template)
    .replaceAll('\\t', '\t')
    .replaceAll('\\n', '\n');
  const isKnown = ([, json, field = '']: RegExpExecArray): boolean =>
    field === '' ? json !== undefined : Object.hasOwn(titles, field);
  const fields = [...text.matchAll(FIELD)];
  if (fields.length === 0 || !fields.every(isKnown) || text.replace(FIELD, '').includes('{{'))
    throw new TaskOrgError(
      'invalid_input',
      `--format ${template}: expected table, json, or text with {{.Field}} and {{json .Field}}`,
      {
        hint: `fields: ${Object.keys(titles).join(', ')}; for anything else, pipe --format json into jq`,
      },
    );
  if (!isTable) {
    for (const row of rows) print(fill(text, row));
    return;
  }
  const columns = text.split('\t').map((cell) => ({
    title: cell.replace(FIELD, (_all, _json, field: string) => titles[field] ?? ''),
    value: (row: object) => fill(cell, row),
  }));
  printTable(columns, rows, false);
}

function fill(text: string, row: object): string {
  return text.replace(FIELD, (_all, json: string | undefined, field: string) => {
    const value: unknown = field === '' ? row : Reflect.get(row, field);
    return json === undefined && typeof value !== 'object' ? String(value) : JSON.stringify(value);
  });
}
