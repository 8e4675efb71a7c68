import Anser from 'anser';
import { useLayoutEffect, useMemo, useRef, useState } from 'preact/hooks';
import { dateTime, matches } from '../format.ts';
import { type LogLine, plainText, withColorsOnly } from '../log-buffer.ts';
import { downloadLog, type Log, useLog } from '../state/log.ts';
import { can } from '../state/session.ts';
import { Action, Search } from './forms.tsx';
import { Card, type Children, Empty, ErrorNotice } from './layout.tsx';

/** In degrees. Steps of the golden angle keep any number of hues apart. */
const HUE_STEP = 137.5;

/** Colours keep their hue, with a lightness that is readable on the dark console. */
const colored = (text: string) =>
  Anser.ansiToJson(withColorsOnly(text), { remove_empty: true }).map(({ content, fg, bg, decorations }, i) => (
    <span
      key={i}
      style={{
        color: fg && `oklch(from rgb(${fg}) max(l, 0.76) min(c, 0.14) h)`,
        background: bg && `oklch(from rgb(${bg}) min(l, 0.34) min(c, 0.1) h)`,
        fontWeight: decorations.includes('bold') ? 'bold' : undefined,
      }}
    >
      {content}
    </span>
  ));

function Line({ line: { at, source, isMark, text }, hue }: { line: LogLine; hue: number }) {
  return useMemo(() => {
    const label = source && <b style={{ color: `oklch(0.8 0.12 ${hue})` }}>{source} </b>;
    const Row = isMark ? 'mark' : 'div';
    return (
      <Row>
        {at && <time title={dateTime(at, 'millisecond')}>{dateTime(at)} </time>}
        {label}
        {colored(text)}
        {'\n'}
      </Row>
    );
  }, [at, source, isMark, text, hue]);
}

interface Props extends Children {
  /** Of the downloaded file. */
  name: string;
  path: string;
  /** A log that has ended is opened again when this changes. */
  run?: string;
}

export const Logs = (props: Props) =>
  can('operator') ? (
    <FollowedLog {...props} />
  ) : (
    <Card title="Logs">
      <Empty>Logs can hold passwords, so only operators can read them.</Empty>
    </Card>
  );

/** Follows a log route. Scrolling up pauses it, so that the lines stay where they are. */
function FollowedLog({ name, path, run, children }: Props) {
  const live = useLog(path, run);
  const [paused, setPaused] = useState<Log & { path: string }>();
  const [search, setSearch] = useState('');
  const ref = useRef<HTMLPreElement>(null);
  const top = useRef(0);
  const services = useRef<string[]>([]).current;
  const isPaused = paused?.path === path;
  const { lines, isCut, hasEnded } = isPaused ? paused : live;
  useLayoutEffect(() => {
    if (isPaused || !ref.current) return;
    ref.current.scrollTo(0, ref.current.scrollHeight);
    top.current = ref.current.scrollTop;
  }, [isPaused, lines, search]);
  const onScroll = ({ currentTarget: box }: { currentTarget: HTMLElement }): void => {
    const isAtEnd = box.scrollHeight - box.scrollTop - box.clientHeight < 20;
    if (!isPaused && !isAtEnd && box.scrollTop < top.current) setPaused({ ...live, path });
  };
  const hueOf = (source: string): number => {
    const service = source.replace(/-\d+$/, '');
    if (!services.includes(service)) services.push(service);
    return 200 + services.indexOf(service) * HUE_STEP;
  };
  // Marks stay, so that a match can be told from those of other runs.
  const shown = search ? lines.filter((one) => one.isMark || matches(search, one.source, plainText(one.text))) : lines;
  const absence = search && lines.length > 0 ? 'No line matches.' : hasEnded ? 'No output.' : 'No output yet.';
  return (
    <Card
      title="Logs"
      actions={
        <>
          {children}
          <Search label="Filter lines" value={search} onChange={setSearch} />
          <button
            type="button"
            class={isPaused ? 'primary' : ''}
            onClick={() => setPaused(isPaused ? undefined : { ...live, path })}
          >
            {isPaused ? 'Follow' : 'Pause'}
          </button>
          <Action label="Download log" done="Log saved" run={() => downloadLog(path, name)} />
        </>
      }
    >
      <ErrorNotice error={live.error} />
      {/* biome-ignore lint/a11y/noNoninteractiveTabindex: keyboard users must be able to scroll it */}
      <pre class="console" ref={ref} tabIndex={0} onScroll={onScroll}>
        {isCut && <mark>Download the log for earlier lines.</mark>}
        {shown.map((line) => (
          <Line key={line.id} line={line} hue={hueOf(line.source)} />
        ))}
        {shown.every(({ isMark }) => isMark) && absence}
      </pre>
    </Card>
  );
}
