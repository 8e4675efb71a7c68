import stringWidth from 'string-width';

const GAP = 3;
const NARROW_GAP = 2;
/** Text is not cut shorter than this to make room. */
const MIN_TEXT_WIDTH = 16;
/** Enough for a short id or a timestamp. */
const MIN_KEY_WIDTH = 26;
/** A longer cell overflows its column, so that one huge value does not pad every row. */
const MAX_COLUMN_WIDTH = 256;

const displayWidth = (text: string): number => (/^[ -~…]*$/.test(text) ? text.length : stringWidth(text));

/** Aligns single-line cells in columns, in time linear in their number. */
export function formatTable(rows: readonly (readonly string[])[], gap = GAP): string {
  const widths: number[] = [];
  for (const row of rows)
    for (const [i, cell] of row.entries())
      widths[i] = Math.min(MAX_COLUMN_WIDTH, Math.max(widths[i] ?? 0, displayWidth(cell)));
  const pad = (cell: string, i: number): string =>
    cell + ' '.repeat(Math.max(0, (widths[i] ?? 0) - displayWidth(cell)) + gap);
  return rows.map((row) => row.map(pad).join('').trimEnd()).join('\n');
}

/** Ends with an ellipsis if it was wider than `width` terminal cells. */
export function cutToWidth(text: string, width: number): string {
  if (displayWidth(text) <= width) return text;
  let kept = '';
  for (const { segment } of new Intl.Segmenter().segment(text)) {
    if (displayWidth(kept + segment) >= width) break;
    kept += segment;
  }
  return `${kept}…`;
}

/** In the order in which columns get room. A key is what the user copies into the next command, so it is never dropped. */
const PRIORITIES = ['key', 'high', 'normal', 'low'] as const;
export type Priority = (typeof PRIORITIES)[number];

export interface FittedColumn {
  /** The title, and then a cell for each row. */
  readonly cells: readonly string[];
  readonly priority: Priority;
  readonly mayCut: boolean;
}

/** A table of at most `width` cells, unless its keys alone are wider. A long key is cut if a high priority needs the room. `dropped`: the titles of the omitted columns that had content. */
export function fitTable(columns: readonly FittedColumn[], width: number): { text: string; dropped: string[] } {
  const fullWidth = ({ cells }: FittedColumn): number =>
    cells.reduce((max, cell) => Math.max(max, displayWidth(cell)), 0);
  const isRoomy = columns.reduce((sum, column) => sum + fullWidth(column) + GAP, -GAP) <= width;
  const gap = isRoomy ? GAP : NARROW_GAP;
  const widths = new Map<FittedColumn, number>();
  const dropped: string[] = [];
  let free = width + gap;
  for (const priority of PRIORITIES) {
    const peers = columns.filter((column) => column.priority === priority);
    // No column takes the room that a more important one lacked.
    if (dropped.length > 0) free = 0;
    for (const column of peers) {
      const [title = '', ...cells] = column.cells;
      const isEmpty = cells.every((cell) => cell === '');
      if (isEmpty && cells.length > 0 && !isRoomy && (priority === 'normal' || priority === 'low')) continue;
      const limit = priority === 'key' ? MIN_KEY_WIDTH : column.mayCut ? MIN_TEXT_WIDTH : Infinity;
      const least = Math.min(fullWidth(column), Math.max(limit, title.length));
      if (priority === 'key' || least + gap <= free) {
        widths.set(column, least);
        free -= least + gap;
      } else if (!isEmpty) dropped.push(title);
    }
    // Text gets its room before less important columns do.
    for (const column of priority === 'key' ? [] : widths.keys()) {
      const least = widths.get(column) ?? 0;
      const more = Math.max(0, Math.min(free, fullWidth(column) - least));
      widths.set(column, least + more);
      free -= more;
    }
  }
  const shown = columns.filter((column) => widths.has(column));
  const rows = (shown[0]?.cells ?? []).map((_, i) =>
    shown.map((one) => cutToWidth(one.cells[i] ?? '', widths.get(one) ?? 0)),
  );
  return { text: formatTable(rows, gap), dropped };
}
