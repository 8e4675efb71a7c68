import { useEffect, useLayoutEffect, useState } from 'preact/hooks';
import { type Chosen, isPicture, Preview } from '../components/file-actions.tsx';
import { Icon } from '../components/layout.tsx';
import { type List, linkToEntry, openedFrom, type Place, readList } from './file-lists.tsx';

const STEPS = [
  { key: 'ArrowLeft', by: -1, label: 'Previous picture', outline: 'M10.5 3l-5 5 5 5' },
  { key: 'ArrowRight', by: 1, label: 'Next picture', outline: 'M5.5 3l5 5-5 5' },
];

/** The pictures on consecutive pages of a list, from the cursor `from` up to the cursor `next`. */
interface Pictures {
  readonly all: readonly (Pick<Chosen, 'file' | 'backup'> & { readonly list: List })[];
  readonly from: string;
  readonly next: string | undefined;
}

const noneFrom = (from: string): Pictures => ({ all: [], from, next: from });

/** Reads pages until both neighbours of `path` are known. Cursors only lead forwards, so an earlier page is reached from the first. */
async function readAround(
  set: string,
  list: List,
  path: string,
  known: Pictures,
  signal: AbortSignal,
): Promise<Pictures> {
  const index = known.all.findIndex(({ file }) => file.path === path);
  if (index === 0 && known.from !== '') return readAround(set, list, path, noneFrom(''), signal);
  if (known.next === undefined || (index >= 0 && index < known.all.length - 1)) return known;
  const page = { ...list, after: known.next };
  const { items, next } = await readList(set, page, signal);
  const found = items.filter(isPicture).map((file) => ({ file, list: page, backup: file.backup ?? list.backup }));
  return readAround(set, list, path, { ...known, all: [...known.all, ...found], next }, signal);
}

/** A picture, with steps to the others of its list. `chosen` is undefined while its entry loads. Give it a key for each list. */
export function Picture({ place, chosen }: { place: Place; chosen: Chosen | undefined }) {
  const list = openedFrom(place);
  const [known, setKnown] = useState(noneFrom(list.after));
  useEffect(() => {
    const stop = new AbortController();
    // Without the list, the picture is still shown, and its buttons stay disabled.
    readAround(place.set, list, place.path, known, stop.signal).then(setKnown, () => {});
    return () => stop.abort();
  }, [place.path]);
  const index = known.all.findIndex(({ file }) => file.path === place.path);
  const steps = STEPS.map((step) => {
    const to = index < 0 ? undefined : known.all[index + step.by];
    // A step adds nothing to the history, so that Back returns to the list.
    return { ...step, go: to && (() => location.replace(linkToEntry(to, to.list))) };
  });
  useLayoutEffect(() => {
    const onKey = ({ key, altKey, ctrlKey, metaKey, shiftKey }: KeyboardEvent): void => {
      if (altKey || ctrlKey || metaKey || shiftKey || document.querySelector('dialog[open], :is(input, select):focus'))
        return;
      steps.find((step) => step.key === key)?.go?.();
    };
    addEventListener('keydown', onKey);
    return () => removeEventListener('keydown', onKey);
  });
  return (
    <div class="picture-stage">
      {chosen && <Preview {...chosen} />}
      {steps.map(({ key, label, outline, go }) => (
        <button key={key} type="button" aria-label={label} title={label} disabled={!go} onClick={go}>
          <Icon outline={outline} />
        </button>
      ))}
    </div>
  );
}
