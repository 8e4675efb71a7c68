import stringWidth from 'string-width';

const GAP = 3;
/** A longer cell overflows its column, so that one huge value does not pad every row. */
const MAX_COLUMN_WIDTH = 256;

const displayWidth = (text: string): number => (/^[ -~…]*$/.test(text) ? text.length : stringWidth(text));

/** Aligns single-line cells in columns, in time linear in their number. */
export function formatTable(rows: readonly (readonly string[])[]): string {
  const widths: number[] = [];
  for (const row of rows)
    for (const [i, cell] of row.entries())
      widths[i] = Math.min(MAX_COLUMN_WIDTH, Math.max(widths[i] ?? 0, displayWidth(cell)));
  const pad = (cell: string, i: number): string =>
    cell + ' '.repeat(Math.max(0, (widths[i] ?? 0) - displayWidth(cell)) + GAP);
  return rows.map((row) => row.map(pad).join('').trimEnd()).join('\n');
}
