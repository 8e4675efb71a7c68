import type { ComponentChildren } from 'preact';
import { useEffect, useRef, useState } from 'preact/hooks';
import type { FileView, RestorePlan } from '#features/data/backup-files/schemas.ts';
import {
  confirmationOf,
  describeKept,
  describePlan,
  hasPictureName,
  RESTORE_VERBS,
  splitsDatabase,
  withRestoreProgress,
} from '#features/data/backup-files/text.ts';
import { bytes, dateTime } from '../format.ts';
import { call, request, v1 } from '../state/api.ts';
import { download } from '../state/download.ts';
import type { Query } from '../state/query.ts';
import { awaitData } from '../state/restored-data.ts';
import { Store } from '../state/store.ts';
import { PICTURE_BYTES } from '../state/thumbnails.ts';
import { Action } from './forms.tsx';
import { Empty, Loaded, Notice } from './layout.tsx';

/** The widest view, on a screen with two pixels to the point. */
const PREVIEW_PIXELS = 3000;
const UNREADABLE = 'the picture is damaged, or this browser does not know its format.';

/** Counts this page's changes to the data, after which listings are read again. */
export const dataChanges = new Store(0);
export function noteChange<T>(result: T): T {
  dataChanges.set(dataChanges.value + 1);
  return result;
}

/** One version of a file or folder. `backup` is empty for the present one. */
export interface Chosen {
  set: string;
  backup: string;
  /** The latest snapshot with this version. The other files of a database may be newer there than in `backup`. */
  latest?: string;
  file: FileView;
  name: string;
}

export const describeSize = ({ kind, sizeBytes, target }: FileView): string =>
  ({ file: bytes(sizeBytes), directory: 'Folder', link: `Link to ${target}`, other: 'Pipe' })[kind];
export const describeFile = (file: FileView): string => `${describeSize(file)} · ${dateTime(file.modifiedAt)}`;
export const isPicture = ({ kind, path }: FileView): boolean => kind === 'file' && hasPictureName(path);

export const contentPath = ({ set, backup, file }: Chosen, route = 'content'): string =>
  v1`/volumes/${set}/${route}?path=${file.path}` + (backup && `&backup=${encodeURIComponent(backup)}`);

export const DownloadFile = (chosen: Chosen) => (
  <Action
    label="Download"
    done={`Downloading ${chosen.name}`}
    run={() => download(contentPath(chosen), chosen.file.kind === 'file' ? chosen.name : `${chosen.name}.tar`)}
  />
);

/** Draws a picture's pixels, so that nothing in the file can run, or says why it cannot. Other files show nothing. */
export function Preview(chosen: Chosen) {
  const canvas = useRef<HTMLCanvasElement>(null);
  const [outcome, setOutcome] = useState<{ path: string; problem?: string }>();
  const { file } = chosen;
  const path = isPicture(file) ? `${contentPath(chosen)}#${file.modifiedAt}` : '';
  useEffect(() => {
    const stop = new AbortController();
    const draw = async (): Promise<void> => {
      if (file.sizeBytes > PICTURE_BYTES) throw new Error(`the picture is larger than ${bytes(PICTURE_BYTES)}.`);
      const content = await (await request('GET', path, undefined, stop.signal)).blob();
      const picture = await createImageBitmap(content).catch(() => Promise.reject(new Error(UNREADABLE)));
      if (canvas.current && !stop.signal.aborted) {
        const scale = Math.min(1, PREVIEW_PIXELS / Math.max(picture.width, picture.height));
        const size = { width: picture.width * scale, height: picture.height * scale };
        Object.assign(canvas.current, size).getContext('2d')?.drawImage(picture, 0, 0, size.width, size.height);
        setOutcome({ path });
      }
      picture.close();
    };
    if (path) draw().catch(({ message }: Error) => stop.signal.aborted || setOutcome({ path, problem: message }));
    return () => stop.abort();
  }, [path]);
  if (!path) return null;
  const note = outcome?.path === path ? outcome.problem && `No preview: ${outcome.problem}` : 'Loading…';
  return (
    <>
      <canvas ref={canvas} class="preview" role="img" aria-label={chosen.name} hidden={Boolean(note)} />
      {note && <Empty>{note}</Empty>}
    </>
  );
}

const restore = (set: string, body: object) => call<RestorePlan>('POST', v1`/volumes/${set}/restore-files`, body);

/** Entries of one data set. */
type Several = readonly [Chosen, ...Chosen[]];

/** Several entries are named from their common folder on, since two folders may have the same names. */
function nameAmong([first, ...others]: Several, path: string): string {
  if (others.length === 0 && `${path}/`.startsWith(`${first.file.path}/`))
    return first.name + path.slice(first.file.path.length);
  const paths = [path, ...others.map(({ file }) => file.path)];
  let folder = first.file.path;
  do folder = folder.replace(/[^/]*\/?$/, '');
  while (!paths.every((one) => one.startsWith(folder)));
  return path.slice(folder.length);
}

const unlisted = ({ counts, items }: RestorePlan): number =>
  counts.added + counts.changed + counts.removed - items.length;

function Plan({ all }: { all: Several }) {
  const [{ set }] = all;
  const [deletes, setDeletes] = useState(false);
  const [answer, setAnswer] = useState<Query<RestorePlan> & { body?: string }>({});
  // Undefined until a plan has shown that the path is only a part of a database.
  const [isWhole, setWhole] = useState<boolean>();
  const [first, ...also] = all.map(({ file: { path }, backup, latest = backup }) => ({
    path,
    backup: isWhole ? latest : backup,
  }));
  const databases = isWhole === false ? { partOfDatabase: true } : { wholeDatabases: isWhole };
  const body = JSON.stringify({ ...first, also, ...databases, delete: deletes, restart: 'if-needed' });
  useEffect(() => {
    let isWanted = true;
    restore(set, { ...JSON.parse(body), dryRun: true }).then(
      (data) =>
        isWanted && (isWhole === undefined && splitsDatabase(data) ? setWhole(true) : setAnswer({ body, data })),
      (error) => isWanted && setAnswer({ body, error }),
    );
    return () => (isWanted = false);
  }, [set, body]);
  return (
    <>
      {all.length === 1 && <Preview {...all[0]} />}
      {all.some(({ file }) => file.kind === 'directory') && (
        <label>
          <input type="checkbox" checked={deletes} onChange={() => setDeletes(!deletes)} /> Also delete what this
          version of the folder lacks
        </label>
      )}
      {isWhole !== undefined && (
        <label>
          <input type="checkbox" checked={isWhole} onChange={() => setWhole(!isWhole)} /> Put back all files of the
          database together. A part alone can corrupt it.
        </label>
      )}
      <Loaded query={answer.body === body ? answer : {}}>
        {(plan) => (
          <>
            <input
              type="hidden"
              name="shown"
              value={JSON.stringify({ ...JSON.parse(body), ...confirmationOf(plan) })}
            />
            <input type="hidden" name="added" value={plan.counts.added} />
            <p>{describePlan(plan)}</p>
            {plan.warnings.length > 0 && <Notice>{plan.warnings.join('\n')}</Notice>}
            <ul class="files">
              {plan.items.map((one) => (
                <li key={one.path}>
                  <div>
                    <strong>{RESTORE_VERBS[one.change]}</strong> <bdi>{nameAmong(all, one.path)}</bdi>
                    <small>
                      {one.was ? `Now ${describeFile(one.was)}; afterwards ${describeFile(one)}` : describeFile(one)}
                    </small>
                  </div>
                </li>
              ))}
              {unlisted(plan) > 0 && <li>and {unlisted(plan)} more</li>}
            </ul>
            <small>Once it has begun, the restore goes on if you leave this page.</small>
          </>
        )}
      </Loaded>
    </>
  );
}

export function RestoreFiles({
  all,
  label = 'Put back',
  onDone,
  children,
}: {
  all: Several;
  label?: string;
  onDone?: () => void;
  /** Shown above the plan. */
  children?: ComponentChildren;
}) {
  const [{ set, name }] = all;
  const [progress, setProgress] = useState('');
  const run = async (form: FormData) => {
    if (!form.has('shown')) throw new Error('Nothing is restored until this dialog shows what would change.');
    const done = await withRestoreProgress(
      restore(set, JSON.parse(String(form.get('shown')))),
      (signal) => call('GET', v1`/volumes/${set}/restore-progress`, undefined, signal),
      setProgress,
    ).finally(() => setProgress(''));
    noteChange(done);
    const kept = describeKept(done, Number(form.get('added')));
    if (kept !== undefined) throw new Error(kept);
    onDone?.();
    if (!done.isLive) return { ...done, outcome: () => awaitData(done.set) };
    // The other listings show the newest backup, which lacks the file so far.
    const [, task = '', slot = 0] = /^(.*)\.(\d+)$/.exec(done.set) ?? [];
    call('POST', v1`/tasks/${task}/backup?slot=${slot}`).then(noteChange, () => {});
    return done;
  };
  return (
    <Action label={label} done={all.length > 1 ? `${all.length} entries are back` : `${name} is back`} run={run}>
      {children}
      <Plan all={all} />
      {progress && <p role="status">Restoring: {progress}</p>}
    </Action>
  );
}
