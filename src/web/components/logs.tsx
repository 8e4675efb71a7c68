import { useEffect, useRef, useState } from 'preact/hooks';
import { matches } from '../format.ts';
import { framesOf, request } from '../state/api.ts';
import { Search } from './forms.tsx';
import { Card, type Children, ErrorNotice } from './layout.tsx';

const TAIL_LINES = 1000;
const MAX_CHARACTERS = 200_000;
const RENDER_MS = 100;
// biome-ignore lint/suspicious/noControlCharactersInRegex: matches terminal escape sequences
const ESCAPES = /\x1b\[[0-?]*[ -/]*[@-~]/g;

/** Follows a log route. `path` has a query already. */
export function Logs({ path, children }: Children & { path: string }) {
  const [text, setText] = useState('');
  const [search, setSearch] = useState('');
  const [error, setError] = useState<Error>();
  const ref = useRef<HTMLPreElement>(null);
  const isAtEnd = useRef(true);
  useEffect(() => {
    const controller = new AbortController();
    const decoder = new TextDecoder();
    let received = '';
    const timer = setInterval(() => setText(received), RENDER_MS);
    setError(undefined);
    void (async () => {
      for await (const { body } of framesOf(
        await request('GET', `${path}&follow=true&tail=${TAIL_LINES}`, undefined, controller.signal),
      ))
        received = (received + decoder.decode(body, { stream: true })).slice(-MAX_CHARACTERS);
    })().catch((cause: Error) => controller.signal.aborted || setError(cause));
    return () => {
      controller.abort();
      clearInterval(timer);
    };
  }, [path]);
  useEffect(() => {
    if (isAtEnd.current) ref.current?.scrollTo(0, ref.current.scrollHeight);
  });
  const onScroll = ({ currentTarget: box }: { currentTarget: HTMLElement }): void => {
    isAtEnd.current = box.scrollHeight - box.scrollTop - box.clientHeight < 20;
  };
  const shown = text
    .replace(ESCAPES, '')
    .split('\n')
    .filter((line) => matches(search, line))
    .join('\n');
  return (
    <Card
      title="Logs"
      actions={
        <>
          {children}
          <Search label="Filter lines" value={search} onChange={setSearch} />
        </>
      }
    >
      <ErrorNotice error={error} />
      {/* biome-ignore lint/a11y/noNoninteractiveTabindex: keyboard users must be able to scroll it */}
      <pre class="console" ref={ref} tabIndex={0} onScroll={onScroll}>
        {shown || (text ? 'No line matches.' : 'No output yet.')}
      </pre>
    </Card>
  );
}
