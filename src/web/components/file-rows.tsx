import type { ComponentChildren } from 'preact';
import { useEffect, useRef, useState } from 'preact/hooks';
import { MAX_SELECTED } from '#features/data/backup-files/text.ts';
import { dateTime } from '../format.ts';
import { Store, useStore } from '../state/store.ts';
import { thumbnailOf } from '../state/thumbnails.ts';
import { type Chosen, contentPath, describeFile, describeSize, isPicture, RestoreFiles } from './file-actions.tsx';
import { type Children, Icon } from './layout.tsx';

const ICONS = {
  directory: 'M1.5 3h5L8 5h6.5v8h-13z',
  file: 'M3 1.5h6l4 4v9H3zM9 1.5v4h4',
  picture: 'M1.5 2.5h13v11h-13zM2 12l4-5 3 4 2-2 3 3M11 5.5h.1',
  link: 'M3 14V9a3 3 0 0 1 3-3h7M10 3l3 3-3 3',
  other: 'M2 6h12M2 10h12',
};

export interface Row extends Chosen {
  note?: string;
  actions?: ComponentChildren;
  isSelectable?: boolean;
}

/** It lasts across the pages, folders and backups of a data set, and has one version of each path. */
const selection = new Store<readonly Chosen[]>([]);

/** The path that was ticked last, at which a range starts. */
let rangeStart: string | undefined;

interface TickProps extends Children {
  rows: readonly Row[];
  /** The list of a single row, in which Shift selects a range. */
  among?: readonly Row[];
  label: string;
  class?: string;
}

function Tick({ rows, among = [], label, children, ...props }: TickProps) {
  const selected = useStore(selection);
  const isChecked = rows.every((row) =>
    selected.some((one) => one.file.path === row.file.path && one.backup === row.backup),
  );
  const toggle = ({ shiftKey }: MouseEvent): void => {
    const own = among.indexOf(rows[0] as Row);
    const start = shiftKey && selected.length > 0 ? among.findIndex(({ file }) => file.path === rangeStart) : -1;
    const range = start < 0 ? rows : among.slice(Math.min(start, own), Math.max(start, own) + 1);
    const others = selected.filter((one) => !range.some(({ file }) => file.path === one.file.path));
    selection.set(isChecked ? others : [...others, ...range.filter(({ isSelectable }) => isSelectable)]);
    rangeStart = among[own]?.file.path;
  };
  // With Shift, a browser would select text, and may not pass the click from the label to its box.
  const onLabel = (event: MouseEvent): void => {
    if (!event.shiftKey || event.target instanceof HTMLInputElement) return;
    event.preventDefault();
    if (event.type === 'click') toggle(event);
  };
  return (
    <label {...props} onMouseDown={onLabel} onClickCapture={onLabel}>
      <input type="checkbox" aria-label={label} checked={isChecked} onClick={toggle} /> {children}
    </label>
  );
}

export function SelectAll({ rows }: { rows: readonly Row[] }) {
  const all = rows.filter(({ isSelectable }) => isSelectable);
  if (all.length < 2) return null;
  const label = all.length > MAX_SELECTED ? `Select the first ${MAX_SELECTED}` : 'Select all';
  return (
    <Tick rows={all.slice(0, MAX_SELECTED)} label={label}>
      {label}
    </Tick>
  );
}

export function Selection({ set }: { set: string }) {
  const [first, ...others] = useStore(selection);
  const clear = (): void => selection.set([]);
  useEffect(() => clear, [set]);
  if (first?.set !== set) return null;
  return (
    <fieldset class="chips selection" aria-label="Selection">
      <strong>{others.length + 1} selected</strong>
      {others.length < MAX_SELECTED ? (
        <RestoreFiles all={[first, ...others]} onDone={clear} />
      ) : (
        `Select at most ${MAX_SELECTED}, or choose a backup under As of and put back their folder.`
      )}
      <button type="button" onClick={clear}>
        Select none
      </button>
    </fieldset>
  );
}

/** Has pixels only while it is on the screen or close to it. */
function Thumbnail({ row }: { row: Row }) {
  const ref = useRef<HTMLCanvasElement>(null);
  const url = contentPath(row, 'picture');
  const [isMissing, setMissing] = useState(false);
  useEffect(() => {
    const canvas = ref.current as HTMLCanvasElement;
    let stop = new AbortController();
    const update = async (changes: IntersectionObserverEntry[]): Promise<void> => {
      stop.abort();
      stop = new AbortController();
      const { signal } = stop;
      const isNear = changes.at(-1)?.isIntersecting;
      const pixels = isNear ? await thumbnailOf(url, row.file, signal) : undefined;
      if (signal.aborted) return;
      if (isNear) setMissing(pixels === undefined);
      Object.assign(canvas, { width: pixels?.width ?? 0, height: pixels?.height ?? 0 });
      if (pixels) canvas.getContext('2d')?.putImageData(pixels, 0, 0);
    };
    const observer = new IntersectionObserver(update, { rootMargin: '150px' });
    observer.observe(canvas);
    return () => [observer.disconnect(), stop.abort()];
  }, [url, row.file.modifiedAt]);
  return (
    <>
      <canvas ref={ref} />
      {isMissing && <small class="no-preview">No preview</small>}
    </>
  );
}

/** The icon or thumbnail selects an entry that can be selected. Any other tile is all link. */
export function FileRow({ row, among, link, isTile }: { row: Row; among: Row[]; link: string; isTile: boolean }) {
  const { file, name, note, actions, isSelectable } = row;
  const kind = isPicture(file) ? 'picture' : file.kind;
  const face = (
    <>
      <Icon outline={ICONS[kind]} />
      {isTile && kind === 'picture' && <Thumbnail row={row} />}
    </>
  );
  const title = (
    <a href={link} title={`${name} · ${describeFile(file)}`}>
      <bdi>{kind === 'directory' ? `${name}/` : name}</bdi>
    </a>
  );
  return (
    <li>
      {isSelectable ? (
        <Tick class={`file-icon ${kind}`} rows={[row]} among={among} label={`Select ${name}`}>
          {face}
        </Tick>
      ) : (
        <div class={`file-icon ${kind}`}>{face}</div>
      )}
      {isTile ? (
        title
      ) : (
        <div class="file-facts">
          {title}
          <small class="size">{describeSize(file)}</small>
          <small class="modified">{dateTime(file.modifiedAt)}</small>
          {note !== undefined && <small class="note">{note}</small>}
        </div>
      )}
      {!isTile && actions !== undefined && <div class="chips">{actions}</div>}
    </li>
  );
}
