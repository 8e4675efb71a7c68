import { Fragment } from 'preact';
import { useEffect, useLayoutEffect, useRef, useState } from 'preact/hooks';
import type { Entries, Snapshots, SnapshotView } from '#features/data/backup-files/schemas.ts';
import { hasPictureName, nestedIn } from '#features/data/backup-files/text.ts';
import type { TaskView } from '#services/api/schemas.ts';
import { BackupActions } from '../components/backup-actions.tsx';
import { DownloadFile, describeFile, isPicture, noteChange, RestoreFiles } from '../components/file-actions.tsx';
import { Selection } from '../components/file-rows.tsx';
import { Choice, Search } from '../components/forms.tsx';
import { Card, ErrorNotice, Heading, Loaded, Notice } from '../components/layout.tsx';
import { NeedsRole } from '../components/needs-role.tsx';
import { call, v1 } from '../state/api.ts';
import { useCluster } from '../state/cluster.ts';
import { lastShown } from '../state/list-position.ts';
import { useList } from '../state/query.ts';
import { useParam } from '../state/router.ts';
import { can } from '../state/session.ts';
import '../styles/files.css';
import {
  Changes,
  Contents,
  describeSnapshot,
  History,
  linkTo,
  openedFrom,
  type Place,
  Rows,
  useFiles,
} from './file-lists.tsx';
import { Picture } from './file-picture.tsx';
import { TextPreview } from './file-text.tsx';

const VIEWS = { '': 'Contents', deleted: 'Deleted', changes: 'Changes', versions: 'Versions' };

/** The present data is read from the newest backup, so a running task is backed up when its files are opened. */
function Freshness({ set }: { set: string }) {
  const [, name = '', slot = ''] = /^(.*)\.(\d+)$/.exec(set) ?? [];
  const task = useCluster().tasks.find((one) => one.name === name);
  const mayWrite = task?.desired === 'running' && task.state !== 'finished';
  const [problem, setProblem] = useState('');
  const state = task?.state;
  useEffect(() => {
    setProblem(
      mayWrite
        ? `The latest writes may be missing: ${state === 'running' ? 'they are being backed up…' : `${name} is ${state}.`}`
        : '',
    );
    if (mayWrite)
      call('POST', v1`/tasks/${name}/backup?slot=${slot}`).then(
        () => noteChange(setProblem('')),
        ({ message }) => state === 'running' && setProblem(`The latest writes may be missing: ${message}`),
      );
  }, [name, slot, mayWrite, state]);
  return <small role="status">{problem}</small>;
}

function SnapshotChoice({
  label,
  param,
  all,
  chosen,
}: {
  label: string;
  param: string;
  all: SnapshotView[];
  chosen: SnapshotView | undefined;
}) {
  const idOf = ({ id, newest }: SnapshotView): string => (newest && param === 'backup' ? '' : id);
  return (
    <label class="choice snapshot">
      {label}{' '}
      <select
        value={chosen ? idOf(chosen) : '?'}
        onChange={(event) => location.assign(linkTo({ [param]: event.currentTarget.value }))}
      >
        {all.map((one) => (
          <option key={one.id} value={idOf(one)}>
            {describeSnapshot(one)}
          </option>
        ))}
      </select>
    </label>
  );
}

/** The volume, then each name down to the path. */
function trailOf(path: string, mounts: Entries['mounts']): { path: string; name: string }[] {
  const mount = mounts.find((one) => `${path}/`.startsWith(`${one.path}/`));
  const trail = mount ? [{ path: mount.path, name: mount.name }] : [];
  for (const name of path.slice(mount?.path.length).split('/').filter(Boolean))
    trail.push({ path: trail.length > 0 ? `${trail.at(-1)?.path}/${name}` : name, name });
  return trail;
}

function Folder({ top, all, ...place }: Place & { top: Entries; all: SnapshotView[] }) {
  const [view] = useParam('view');
  const [from] = useParam('from');
  const [search, setSearch] = useParam('q');
  const [, setAfter] = useParam('after');
  const [, setAt] = useParam('at');
  const { snapshot: shown, mounts } = top;
  const others = all.filter(({ id, newest }) => (shown.newest ? !newest : id !== shown.id));
  const other = others.find(({ id }) => id === from) ?? others[0] ?? shown;
  const list = (one: Place) =>
    view === 'changes' ? (
      <Changes {...one} shown={shown} other={other} />
    ) : view === 'deleted' || view === 'versions' ? (
      <History {...one} what={view} />
    ) : (
      <Contents {...one} />
    );
  return (
    <>
      <nav class="tabs" aria-label="Views of the folder">
        {Object.entries(VIEWS).map(([key, label]) => (
          <a key={key} href={linkTo({ view: key })} aria-current={key === view ? 'page' : undefined}>
            {label}
          </a>
        ))}
      </nav>
      {(view === '' || view === 'deleted') && (
        <Search label="Search names" value={search} onChange={(text) => [setAfter(''), setAt(''), setSearch(text)]} />
      )}
      {view === 'changes' && <SnapshotChoice label="Compared with" param="from" all={others} chosen={other} />}
      {nestedIn(place.path, top.mountPoints).map(({ at, path }) => (
        <p key={path}>
          <a href={linkTo({ path })}>{at}</a> is another volume, and is not included here.
        </p>
      ))}
      {place.path !== '' ? (
        list(place)
      ) : view || search ? (
        mounts.map(({ path, name }) => (
          <Fragment key={path}>
            <h3>{name}</h3>
            {list({ ...place, path, name })}
          </Fragment>
        ))
      ) : (
        <Rows
          empty="This backup has no volume."
          rows={top.items.map((file) => {
            const { name = '', mountedAt = [] } = mounts.find(({ path }) => path === file.path) ?? {};
            return { ...place, file, name, note: mountedAt.join(', ') };
          })}
        />
      )}
    </>
  );
}

function Location({ set, top, all }: { set: string; top: Entries; all: SnapshotView[] }) {
  const [path] = useParam('path');
  const [backup] = useParam('backup');
  const [after] = useParam('after');
  const [view] = useParam('view');
  const { data, error } = useFiles<Entries>(set, 'entries', { path, backup, limit: '1' });
  const trail = trailOf(path, top.mounts);
  const place = { set, path, backup, name: trail.at(-1)?.name ?? '' };
  const chosen = data?.entry &&
    !error && { ...place, name: place.name.replace(/.*\//, '') || 'files', file: data.entry };
  // This holds while the entry loads too, so that the view stays in place from one picture to the next.
  const showsPicture = chosen ? isPicture(chosen.file) : !error && hasPictureName(path);
  const head = useRef<HTMLDivElement>(null);
  useLayoutEffect(() => {
    const top = head.current?.getBoundingClientRect().top ?? 0;
    const hidesList = top < 0 || top > innerHeight / 3;
    if (showsPicture || (path + after !== '' && hidesList)) head.current?.scrollIntoView();
    return () => void Object.assign(lastShown, { path });
  }, [path, after, showsPicture]);
  const list = openedFrom(place);
  /** A folder opens at the entry that leads here. If this entry was opened from a page of it, the search starts on that page. */
  function linkUp(folder: string, at = ''): string {
    if (folder === '' || at === '' || view || error) return linkTo({ path: folder, q: '' });
    const isSameList = list.path === folder && !list.view && !list.q && list.backup === backup;
    return linkTo({ path: folder, q: '', at, ...(isSameList && { after: list.after, sort: list.sort }) });
  }
  return (
    <>
      <div ref={head} class={showsPicture ? 'file-head with-picture' : 'file-head'}>
        <nav class="trail" aria-label="Path">
          {[{ path: '', name: 'Volumes' }, ...trail].map((one, i) => (
            <a key={one.path} href={linkUp(one.path, trail[i]?.path)}>
              <bdi>{one.name}</bdi>
            </a>
          ))}
        </nav>
        <ErrorNotice error={error} />
        {showsPicture && (
          <Picture key={JSON.stringify([set, { ...list, after: '' }])} place={place} chosen={chosen || undefined} />
        )}
        {chosen && (
          <div class="chips file-summary">
            <DownloadFile {...chosen} />
            {!top.snapshot.newest && (
              <RestoreFiles all={[chosen]} label={chosen.file.kind === 'directory' ? 'Put back folder' : 'Put back'} />
            )}
            <small>
              {describeFile(chosen.file)} · owner {chosen.file.uid}:{chosen.file.gid} · mode{' '}
              {chosen.file.mode.toString(8)}
            </small>
          </div>
        )}
      </div>
      {error || (chosen && chosen.file.kind !== 'directory') ? (
        <>
          {chosen && chosen.file.kind === 'file' && !isPicture(chosen.file) && (
            <TextPreview key={path + backup} chosen={chosen} shown={top.snapshot} />
          )}
          <h3>Versions</h3>
          <History {...place} what="versions" />
        </>
      ) : (
        data && <Folder {...place} top={top} all={all} />
      )}
    </>
  );
}

function Browser({ set }: { set: string }) {
  const [backup] = useParam('backup');
  const [offsite, setOffsite] = useParam('offsite');
  const hasTargets = useList('/v1/offsite', { everyMs: 60_000 }).items.length > 0;
  const { items: all = [], warnings = [] } = useFiles<Snapshots>(set, 'snapshots', { offsite }).data ?? {};
  const top = useFiles<Entries>(set, 'entries', { backup });
  const shown = all.find(({ id, newest }) => (backup ? id === backup : newest));
  const showPresent = <T,>(result: T): T => {
    location.replace(linkTo({ backup: '', view: '' }));
    return noteChange(result);
  };
  return (
    <Card title="Files" actions={<SnapshotChoice label="As of" param="backup" all={all} chosen={shown} />}>
      {hasTargets && (
        <label>
          <input type="checkbox" checked={offsite !== ''} onChange={() => setOffsite(offsite ? '' : 'true')} /> Include
          off-site snapshots
        </label>
      )}
      {warnings.length > 0 && <Notice>{warnings.join('\n')}</Notice>}
      {(shown?.kind === 'branch' || shown?.isUndoPoint) && (
        <>
          <p>
            {shown.isUndoPoint ? 'A restore replaced this data.' : 'The task does not have these writes.'} Put single
            files back, use all of it, or discard it.
          </p>
          <div class="chips">
            <BackupActions backup={{ ...shown, set, kind: 'branch' }} onDone={showPresent} />
          </div>
        </>
      )}
      <Loaded query={top}>{(data) => <Location set={set} top={data} all={all} />}</Loaded>
      <Freshness set={set} />
      <Selection set={set} />
    </Card>
  );
}

export function TaskFiles({ task: { name, group, slots } }: { task: TaskView }) {
  const [slot, setSlot] = useParam('replica', '0');
  return (
    <>
      {!group && slots.length > 1 && (
        <Choice label="Replica" value={slot} onChange={setSlot} options={[...slots.keys()].map(String)} />
      )}
      <Browser set={`${group ?? name}.${slot}`} />
    </>
  );
}

export const VolumeFiles = ({ name }: { name: string }) =>
  can('operator') ? (
    <>
      <Heading title={name.replace(/\.0$/, '')} />
      <Browser set={name} />
    </>
  ) : (
    <NeedsRole needs="operator" />
  );
