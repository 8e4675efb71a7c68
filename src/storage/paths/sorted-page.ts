import { TaskOrgError } from '#model/errors.ts';
import { type FileView, PAGE_ROWS, type SortKey, type Version } from '#model/snapshot-paths.ts';

export interface Paging {
  readonly sort?: SortKey | undefined;
  readonly descending?: boolean | undefined;
  readonly after?: string | undefined;
  readonly limit?: number | undefined;
}

type Row = FileView & Partial<Pick<Version, 'lastSeen'>>;
/** `group` is 0 for a folder and 1 for anything else. */
type Position = { readonly path: string; readonly group: number; readonly value: number };

const VALUES: Record<SortKey, (row: Row) => number> = {
  name: () => 0,
  size: (row) => (row.kind === 'file' ? row.sizeBytes : 0),
  modified: (row) => row.modifiedAt,
  deleted: (row) => -(row.lastSeen?.at ?? 0),
};

/** A cursor holds a whole position, so it stays valid when a newer backup lacks its entry. */
function parseCursor(cursor: string): Position {
  const [, path, group, value] = /^(.*)\/([01]),([^/]+)$/s.exec(cursor) ?? [];
  if (path === undefined || !Number.isFinite(Number(value)))
    throw new TaskOrgError('invalid_input', "after: expected the previous page's next");
  return { path, group: Number(group), value: Number(value) };
}

/** Selects one page from rows that arrive in any order, and holds at most two pages of them. Folders come first. */
export function sortedPage<T extends Row>({ sort = 'name', descending, after, limit = PAGE_ROWS.default }: Paging) {
  // The locale is fixed, because the next page may come from another peer.
  const natural = new Intl.Collator('en', { numeric: true }).compare;
  const ascending = (a: Position, b: Position): number =>
    a.value - b.value || natural(a.path, b.path) || Number(a.path > b.path) - Number(a.path < b.path);
  const compare = (a: Position, b: Position): number =>
    a.group - b.group || (descending ? ascending(b, a) : ascending(a, b));
  const start = after === undefined ? undefined : parseCursor(after);
  const kept: (Position & { readonly row: T })[] = [];
  let firstLeftOut: Position | undefined;
  let total = 0;
  const trim = (): void => {
    firstLeftOut = kept.sort(compare).splice(limit)[0] ?? firstLeftOut;
  };
  return {
    add(row: T): void {
      total++;
      const one = { row, path: row.path, group: Number(row.kind !== 'directory'), value: VALUES[sort](row) };
      if ((start && compare(one, start) <= 0) || (firstLeftOut && compare(one, firstLeftOut) > 0)) return;
      if (kept.push(one) >= 2 * limit) trim();
    },
    result(): { items: T[]; total: number; next?: string } {
      trim();
      const last = firstLeftOut && kept.at(-1);
      const items = kept.map(({ row }) => row);
      return { items, total, ...(last && { next: `${last.path}/${last.group},${last.value}` }) };
    },
  };
}
