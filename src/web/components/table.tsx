import type { ComponentChildren } from 'preact';
import { useState } from 'preact/hooks';
import type { Query } from '../state/query.ts';
import { can } from '../state/session.ts';
import { Empty, Loaded } from './layout.tsx';

export interface RowActions<T> {
  nameOf(row: T): string;
  /** The buttons of one row, or of the selected rows. */
  of(rows: readonly T[], inRow: boolean): ComponentChildren;
}

interface Props<T> {
  rows: readonly T[];
  /** By heading. */
  columns: Record<string, (row: T) => ComponentChildren>;
  /** Required where rows have actions, so that an open dialog stays with its row. */
  id?: (row: T) => string | number;
  empty?: ComponentChildren;
  pageSize?: number;
  /** An operator gets these in each row, and can select rows. */
  actions?: RowActions<T>;
  /** On a phone a row takes two lines: the first column, and below it only these, without their labels. */
  onPhone?: readonly string[];
}

export function Pager({ page, pages, onChange }: { page: number; pages: number; onChange: (page: number) => void }) {
  if (pages < 2) return null;
  return (
    <div class="actions">
      <small>
        Page {page} of {pages}
      </small>
      <button type="button" disabled={page <= 1} onClick={() => onChange(page - 1)}>
        Previous
      </button>
      <button type="button" disabled={page >= pages} onClick={() => onChange(page + 1)}>
        Next
      </button>
    </div>
  );
}

export function Table<T>({ rows, columns, id, empty = 'None.', pageSize = 50, onPhone, ...props }: Props<T>) {
  const [wanted, setPage] = useState(1);
  const [ticked, setTicked] = useState<readonly unknown[]>([]);
  if (rows.length === 0) return <Empty>{empty}</Empty>;
  const pages = Math.ceil(rows.length / pageSize);
  const page = Math.min(wanted, pages);
  const shown = rows.slice((page - 1) * pageSize, page * pageSize);
  const actions = can('operator') ? props.actions : undefined;
  // An action never reaches a row that a search or another page hides.
  const selected = shown.filter((row) => ticked.includes(id?.(row)));
  const select = (chosen: readonly T[]): void => setTicked(chosen.map((row) => id?.(row)));
  const checkbox = (label: string, own: readonly T[]) => {
    const isChecked = own.every((row) => selected.includes(row));
    const others = selected.filter((row) => !own.includes(row));
    const toggle = (): void => select(isChecked ? others : [...others, ...own]);
    return <input type="checkbox" aria-label={label} checked={isChecked} onChange={toggle} />;
  };
  return (
    <>
      <table class={onPhone ? 'table two-lines' : 'table'}>
        <thead>
          <tr>
            {Object.keys(columns).map((name, i) => (
              <th key={name} scope="col">
                {i === 0 && actions && checkbox('Select all', shown)}
                {name}
              </th>
            ))}
            {actions && <th scope="col">Actions</th>}
          </tr>
        </thead>
        <tbody>
          {shown.map((row, i) => (
            <tr key={id?.(row) ?? i}>
              {Object.entries(columns).map(([name, cell], column) => (
                <td key={name} data-label={name} class={onPhone?.includes(name) ? 'on-phone' : undefined}>
                  <div>
                    {column === 0 && actions && checkbox(`Select ${actions.nameOf(row)}`, [row])}
                    {cell(row)}
                  </div>
                </td>
              ))}
              {actions && <td data-label="Actions">{actions.of([row], true)}</td>}
            </tr>
          ))}
        </tbody>
      </table>
      {actions && selected.length > 0 && (
        <fieldset class="chips selection" aria-label="Selection">
          <strong>{selected.length} selected</strong>
          <button type="button" onClick={() => select(selected.length < shown.length ? shown : [])}>
            Select {selected.length < shown.length ? 'all' : 'none'}
          </button>
          {actions.of(selected, false)}
        </fieldset>
      )}
      <Pager page={page} pages={pages} onChange={setPage} />
    </>
  );
}

/** A table that appears once `query` has answered. */
export function LoadedTable<T>({ query, ...table }: Props<T> & { query: Query<unknown> }) {
  return <Loaded query={query}>{() => <Table {...table} />}</Loaded>;
}
