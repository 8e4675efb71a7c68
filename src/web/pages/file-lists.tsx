import { useEffect, useMemo } from 'preact/hooks';
import { queryString } from '#client/query-string.ts';
import type {
  Difference,
  Differences,
  Entries,
  FileView,
  SnapshotView,
  Version,
  Versions,
} from '#features/data/backup-files/schemas.ts';
import { describeFuller, fullerVersions } from '#features/data/backup-files/text.ts';
import { describeKeptFor } from '#model/kept-backups.ts';
import { DownloadFile, dataChanges, describeFile, isPicture, RestoreFiles } from '../components/file-actions.tsx';
import { FileRow, type Row, SelectAll } from '../components/file-rows.tsx';
import { Empty, Loaded, Notice } from '../components/layout.tsx';
import { backupTime } from '../format.ts';
import { call, v1 } from '../state/api.ts';
import { useListPosition } from '../state/list-position.ts';
import { type Query, useQuery } from '../state/query.ts';
import { href, route, useParam } from '../state/router.ts';
import { useStore } from '../state/store.ts';

const PAGE_ROWS = '500';
/** A list opens as thumbnails if it has this many pictures, and they are at least half of its files. */
const MANY_PICTURES = 4;
const COLUMNS = { name: 'Name', size: 'Size', modified: 'Modified' };
const DELETED_COLUMNS = { ...COLUMNS, deleted: 'Last backed up' };

/** A folder or file in one snapshot. `backup` is empty for the present data. */
export interface Place {
  set: string;
  path: string;
  name: string;
  backup: string;
}

/** One page of Contents or Deleted, as parameters of the URL. An entry that is opened from it has them in its parameter `list`. */
export type List = Record<'path' | 'backup' | 'view' | 'q' | 'sort' | 'after', string>;

const given = (values: Record<string, string>): string =>
  queryString(Object.fromEntries(Object.entries(values).filter(([, value]) => value !== '')));

/** A link to this view with other parameters, from the first page on. */
export const linkTo = (changed: Record<string, string>): string =>
  href(...route.value.parts) +
  given({ ...Object.fromEntries(route.value.query), after: '', at: '', list: '', ...changed });

export const linkToEntry = ({ file, backup }: Pick<Row, 'file' | 'backup'>, list?: List): string =>
  linkTo({ path: file.path, backup, view: '', q: '', list: given(list ?? {}).slice(1) });

/** The list from which the shown entry was opened, or else the first page of its folder. */
export function openedFrom({ path, backup }: Place): List {
  const { query } = route.value;
  const own = { path: path.replace(/\/[^/]*$/, ''), backup, sort: query.get('sort') ?? '' };
  const stated = Object.fromEntries(new URLSearchParams(query.get('list') ?? own));
  return { path: '', backup: '', view: '', q: '', sort: '', after: '', ...stated };
}

/** A snapshot never changes, so it is read again only after this page has changed the data. */
export function useFiles<T>(set: string, what: string, query: Record<string, string>): Query<T> {
  const changes = useStore(dataChanges);
  const load = useMemo(
    () => (path: string, signal: AbortSignal) => call<T>('GET', `${path}#${changes}`, undefined, signal),
    [changes],
  );
  return useQuery(v1`/volumes/${set}/${what}` + given(query), { everyMs: Number.POSITIVE_INFINITY, load });
}

export function describeSnapshot(snapshot: SnapshotView): string {
  const { id, kind, newest, keptFor, isUndoPoint } = snapshot;
  const notes = {
    backup: keptFor ? ` (${describeKeptFor(keptFor)})` : '',
    branch: isUndoPoint ? ' (undo point)' : ' (branch)',
    offsite: ` (${id.split('@')[0]})`,
  };
  return newest ? 'Now' : backupTime(snapshot) + notes[kind];
}

const nameIn = ({ path, name }: Place, file: FileView): string => file.path.slice(path.length + 1) || name;

type Columns = Readonly<Record<string, string>>;

/** The parameter `sort` as fields of a query, if the view has that column. */
function orderOf(wanted: string, columns: Columns): { sort: string; descending: string } {
  const sort = wanted.replace(/^-/, '');
  if (!Object.hasOwn(columns, sort)) return { sort: columns.deleted ? 'deleted' : 'name', descending: '' };
  return { sort, descending: sort === wanted ? '' : 'true' };
}

/** The route and the query that read a list. */
function requestFor({ path, backup, view, q, sort, after }: List): [what: string, query: Record<string, string>] {
  const common = { path, after, limit: PAGE_ROWS, match: q.trim() };
  return view === 'deleted'
    ? [view, { ...common, ...orderOf(sort, DELETED_COLUMNS), offsite: route.value.query.get('offsite') ?? '' }]
    : ['entries', { ...common, ...orderOf(sort, COLUMNS), backup }];
}

/** A deleted entry names a backup that has it. */
type ListPage = { items: (FileView & { backup?: string })[]; next?: string };

export function readList(set: string, list: List, signal: AbortSignal): Promise<ListPage> {
  const [what, query] = requestFor(list);
  return call('GET', v1`/volumes/${set}/${what}` + given(query), undefined, signal);
}

function Headings({ columns }: { columns: Columns }) {
  const { sort, descending } = orderOf(useParam('sort')[0], columns);
  // Deletions are sorted by their age, so their times run the other way.
  const arrow = Boolean(descending) === (sort === 'deleted') ? '↑' : '↓';
  const sortBy = (key: string): void =>
    location.replace(linkTo({ sort: key === sort && !descending ? `-${key}` : key }));
  return (
    <fieldset class="file-columns" aria-label="Sort by">
      {Object.entries(columns).map(([key, label]) => (
        <button key={key} type="button" class={key} aria-pressed={key === sort} onClick={() => sortBy(key)}>
          {label} {key === sort && arrow}
        </button>
      ))}
    </fieldset>
  );
}

interface RowsProps {
  rows: Row[];
  page?: { next?: string; total?: number; warnings?: string[] };
  empty: string;
  /** Only with this can the rows be sorted, or shown as thumbnails. */
  list?: List | undefined;
}

export function Rows({ rows, page: { next, total = 0, warnings = [] } = {}, empty, list }: RowsProps) {
  const [layout, setLayout] = useParam('layout');
  const [at] = useParam('at');
  const paths = list ? rows.map(({ file }) => file.path) : [];
  const items = useListPosition(paths);
  const isOnLaterPage = next !== undefined && at !== '' && !paths.includes(at);
  useEffect(() => void (isOnLaterPage && location.replace(linkTo({ after: next, at }))), [isOnLaterPage]);
  if (isOnLaterPage) return <Empty>Loading…</Empty>;
  const files = rows.filter(({ file }) => file.kind === 'file');
  const pictures = list ? files.filter(({ file }) => isPicture(file)).length : 0;
  const isGrid = pictures > 0 && (layout ? layout === 'grid' : pictures >= Math.max(MANY_PICTURES, files.length / 2));
  return (
    <>
      {warnings.length > 0 && <Notice>{warnings.join('\n')}</Notice>}
      {rows.length === 0 ? (
        <Empty>{empty}</Empty>
      ) : (
        <div class={isGrid ? 'file-grid' : 'file-list'}>
          <div class="chips file-tools">
            <SelectAll rows={rows} />
            {pictures > 0 && (
              <label>
                <input type="checkbox" checked={isGrid} onChange={() => setLayout(isGrid ? 'list' : 'grid')} />{' '}
                Thumbnails
              </label>
            )}
            {total > rows.length && (
              <small>
                {rows.length} of {total.toLocaleString()} entries
              </small>
            )}
          </div>
          {list && <Headings columns={list.view ? DELETED_COLUMNS : COLUMNS} />}
          <ul ref={items}>
            {rows.map((row) => (
              <FileRow
                key={row.file.path + row.backup}
                row={row}
                among={rows}
                link={linkToEntry(row, list)}
                isTile={isGrid}
              />
            ))}
          </ul>
        </div>
      )}
      {next && (
        <a class="button" href={linkTo({ after: next, ...(list && { view: list.view }) })}>
          Next page
        </a>
      )}
    </>
  );
}

/** A view of all volumes pages through one of them at a time. */
function useAfter({ path }: Place): string {
  const [after] = useParam('after');
  return after.startsWith(`${path}/`) ? after : '';
}

function useShownList(place: Place, view: '' | 'deleted'): List {
  const [[q], [sort]] = [useParam('q'), useParam('sort')];
  return { path: place.path, backup: place.backup, view, q, sort, after: useAfter(place) };
}

export function Contents(place: Place) {
  const { set, backup } = place;
  const list = useShownList(place, '');
  const rowOf = (file: FileView): Row => ({
    set,
    file,
    name: nameIn(place, file),
    backup,
    isSelectable: backup !== '',
  });
  const showsDeleted = list.q.trim() !== '' && backup === '' && list.after === '';
  const noMatch = showsDeleted ? 'No present name matches.' : 'No name matches.';
  const empty = list.q ? noMatch : 'This folder is empty.';
  return (
    <>
      <Loaded query={useFiles<Entries>(set, ...requestFor(list))}>
        {(page) => <Rows page={page} rows={page.items.map(rowOf)} list={list} empty={empty} />}
      </Loaded>
      {showsDeleted && (
        <>
          <strong>Deleted from {place.name}</strong>
          <History {...place} what="deleted" />
        </>
      )}
    </>
  );
}

/** Warns that the last version of a deleted folder lacks entries of earlier ones. */
function FullerVersions({ set, path }: Pick<Place, 'set' | 'path'>) {
  const [offsite] = useParam('offsite');
  const { data } = useFiles<Versions>(set, 'versions', { path, offsite });
  return fullerVersions(data?.items ?? []).map((one) => (
    <Notice key={one.backup}>
      The {describeFuller(one, backupTime(one.lastSeen))}.{' '}
      <a href={linkTo({ path, backup: one.backup, view: '', q: '' })}>Open that version</a>
    </Notice>
  ));
}

export function History({ what, ...place }: Place & { what: 'versions' | 'deleted' }) {
  const { set, path } = place;
  const [offsite] = useParam('offsite');
  const isDeleted = what === 'deleted';
  const list = useShownList(place, 'deleted');
  function rowOf(file: Version): Row {
    const { newest, id: latest } = file.lastSeen;
    const name = nameIn(place, file);
    const chosen = { set, file, backup: newest ? '' : file.backup, latest, name: name.replace(/.*\//s, '') };
    const note = newest ? 'The present version' : `Last backed up ${describeSnapshot(file.lastSeen)}`;
    const actions = (
      <>
        {!isDeleted && <DownloadFile {...chosen} />}
        {!newest && (
          <RestoreFiles all={[chosen]}>
            {isDeleted && file.kind === 'directory' && <FullerVersions set={set} path={file.path} />}
          </RestoreFiles>
        )}
      </>
    );
    return { ...chosen, name, note, actions, isSelectable: isDeleted };
  }
  const noneDeleted = list.q ? 'No deleted name matches.' : 'No backup has anything that is missing here now.';
  const empty = isDeleted ? noneDeleted : 'No backup has it.';
  return (
    <Loaded query={useFiles<Versions>(set, what, isDeleted ? requestFor(list)[1] : { path, offsite })}>
      {(page) => <Rows page={page} rows={page.items.map(rowOf)} list={isDeleted ? list : undefined} empty={empty} />}
    </Loaded>
  );
}

export function Changes({ shown, other, ...place }: Place & { shown: SnapshotView; other: SnapshotView }) {
  const { set, path, backup } = place;
  const idOf = ({ id, newest }: SnapshotView): string => (newest ? '' : id);
  const only = (one: SnapshotView): string => `Only in ${one.newest ? 'the present data' : describeSnapshot(one)}`;
  function rowOf(found: Difference): Row {
    // A row has the version that can be put back, so of a changed file never the present one.
    const [file, rival] = found.was && shown.newest ? [found.was, found] : [found, found.was];
    const [source, compared] = found.change === 'removed' || file !== found ? [other, shown] : [shown, other];
    const note = rival ? `Differs. ${describeSnapshot(compared)}: ${describeFile(rival)}` : only(source);
    const chosen = { set, file, name: nameIn(place, file), backup: idOf(source) };
    return {
      ...chosen,
      note,
      isSelectable: !source.newest,
      actions: !source.newest && <RestoreFiles all={[chosen]} />,
    };
  }
  const empty = shown === other ? 'There is no other backup yet.' : 'The two are the same here.';
  return (
    <Loaded
      query={useFiles<Differences>(set, 'differences', { path, from: idOf(other), to: backup, after: useAfter(place) })}
    >
      {(page) => <Rows page={page} rows={page.items.map(rowOf)} empty={empty} />}
    </Loaded>
  );
}
