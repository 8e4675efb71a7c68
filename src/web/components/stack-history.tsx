import { useLayoutEffect, useRef, useState } from 'preact/hooks';
import type { TestStackView } from '#features/applications/test-stacks/schemas.ts';
import type { GoBackResult, StackPoint, StackPoints } from '#features/applications/stack-history/schemas.ts';
import { parseTime } from '#model/typed-time.ts';
import type { TaskView } from '#services/api/schemas.ts';
import { clockTime, count, dateTime, dayOf, withLocalTimes } from '../format.ts';
import { call, v1 } from '../state/api.ts';
import { cluster, useCluster } from '../state/cluster.ts';
import { useQuery } from '../state/query.ts';
import { href } from '../state/router.ts';
import { can } from '../state/session.ts';
import '../styles/history.css';
import { Action, textOf } from './forms.tsx';
import { Card, type Children, Empty, Heading, Link, Loaded, Notice } from './layout.tsx';
import { TaskState } from './outage.tsx';
import { TestStackPreview } from './test-stacks.tsx';

// The points of a stack's history, each of which is its files, images and data together.

const REFRESH_MS = 3000;

/** A row, or the time that the user has typed. */
type Choice = { readonly point: string } | { readonly time: string };
/** What the last action has led to. */
type Outcome = { readonly testStack: string } | { readonly restore: GoBackResult };

interface Props {
  stack: string;
  onDone: (outcome: Outcome) => void;
}

async function requestFor(choice: Choice): Promise<{ point: string } | { atMs: number }> {
  if ('point' in choice) return choice;
  return { atMs: Math.floor((await parseTime('Time', choice.time, 'end', cluster.value?.now ?? Date.now())).atMs) };
}

const restore = (stack: string, body: object, signal?: AbortSignal) =>
  call<GoBackResult>('POST', v1`/stacks/${stack}/history/restore`, body, signal);

async function dryRun(key: string, signal: AbortSignal): Promise<GoBackResult> {
  const { stack, choice } = JSON.parse(key) as { stack: string; choice: Choice };
  return await restore(stack, { ...(await requestFor(choice)), dryRun: true }, signal);
}

/** It adds its point to the form, so that a typed time restores the point that was shown. */
function Plan({ stack, choice }: { stack: string; choice: Choice }) {
  const query = useQuery(JSON.stringify({ stack, choice }), { load: dryRun, everyMs: Number.POSITIVE_INFINITY });
  return (
    <Loaded query={query}>
      {({ point, changes, warnings }) => (
        <>
          <input type="hidden" name="point" value={point.id} />
          <p>{withLocalTimes(changes[0] ?? '')}</p>
          <ul class="problems">
            {changes.slice(1).map((line) => (
              <li key={line}>{withLocalTimes(line)}</li>
            ))}
          </ul>
          {warnings.length > 0 && <Notice>{withLocalTimes(warnings.join('\n'))}</Notice>}
        </>
      )}
    </Loaded>
  );
}

function GoBack({ stack, choice, onDone, label = 'Go back' }: Props & { choice: Choice; label?: string }) {
  const [isBusy, setBusy] = useState(false);
  const run = async (form: FormData): Promise<GoBackResult> => {
    if (!form.has('point')) throw new Error('Nothing was changed, because there is no plan yet.');
    setBusy(true);
    const done = await restore(stack, { point: textOf(form, 'point') }).finally(() => setBusy(false));
    onDone({ restore: done });
    return done;
  };
  return (
    <Action label={label} done="The files and data are restored" run={run}>
      <Plan stack={stack} choice={choice} />
      {isBusy && <Notice>Fetching the data, and then stopping the services to save their last writes…</Notice>}
    </Action>
  );
}

function Actions({ stack, choice, onDone }: Props & { choice: Choice }) {
  const look = async (): Promise<void> => {
    const { name } = await call<TestStackView>('POST', v1`/stacks/${stack}/copies`, await requestFor(choice));
    onDone({ testStack: name });
  };
  return (
    <div class="chips">
      <Action label="Look at it" done="A test stack is starting" run={look} />
      <GoBack stack={stack} choice={choice} onDone={onDone} />
    </div>
  );
}

function AtTime(props: Props) {
  const [time, setTime] = useState('yesterday');
  return (
    <div class="point">
      <label>
        As it was <input value={time} autocapitalize="off" onInput={(event) => setTime(event.currentTarget.value)} />
        <small>Such as yesterday 18:00, or 2 hours ago</small>
      </label>
      <Actions {...props} choice={{ time }} />
    </div>
  );
}

const Point = ({
  point: { id, at, description, revision, dataAt, isInTrash },
  ...props
}: Props & { point: StackPoint }) => (
  <li class="point">
    <div>
      <time title={dateTime(at)}>{clockTime(at)}</time> {withLocalTimes(description)}
      <small>
        {dataAt === null ? 'Without data' : `Data of ${dateTime(dataAt)}`}
        {isInTrash && ', in the trash'}
        {revision !== null && !isInTrash && can('operator') && (
          <>
            {' · '}
            <a href={`${href('stacks', props.stack, 'revisions')}?from=${revision}`}>Compare files</a>
          </>
        )}
      </small>
    </div>
    <Actions {...props} choice={{ point: id }} />
  </li>
);

/** Of the routine backups, only the day's last one is shown at first. */
function Day({ name, points, isFirst, ...props }: Props & { name: string; points: StackPoint[]; isFirst: boolean }) {
  const [showsAll, setShowsAll] = useState(false);
  const folded = showsAll ? [] : points.filter(({ kind }) => kind === 'backup').slice(1);
  return (
    <details open={isFirst}>
      <summary>
        {name} <small>{count(points.length, 'point')}</small>
      </summary>
      <ol>{points.map((point) => !folded.includes(point) && <Point key={point.id} point={point} {...props} />)}</ol>
      {folded.length > 0 && (
        <button type="button" onClick={() => setShowsAll(true)}>
          Show {count(folded.length, 'more backup')}
        </button>
      )}
    </details>
  );
}

function Days({ items, warnings, ...props }: Props & StackPoints) {
  const { now } = useCluster();
  // A routine backup may expire at any time, and its row would take its open dialog with it.
  const shown = useRef(items);
  if (!document.querySelector('dialog[open]')) shown.current = items;
  const days = [...Map.groupBy(shown.current, ({ at }) => dayOf(at, now))];
  return (
    <>
      {warnings.length > 0 && <Notice>{warnings.join('\n')}</Notice>}
      {days.length === 0 && <Empty>There is nothing to go back to yet.</Empty>}
      {days.map(([name, points], i) => (
        <Day key={name} name={name} points={points} isFirst={i === 0} {...props} />
      ))}
    </>
  );
}

/** The row that led to it may be far down the list. */
function InView({ children }: Children) {
  const ref = useRef<HTMLDivElement>(null);
  // A dialog that closes scrolls to its button.
  useLayoutEffect(() => void requestAnimationFrame(() => ref.current?.scrollIntoView()), []);
  return (
    <div ref={ref} class="outcome">
      {children}
    </div>
  );
}

const isReady = ({ state, slots }: TaskView): boolean =>
  state === 'running' && slots.every(({ health }) => health === 'healthy' || health === 'none');

/** The stack is back only once its services run and pass their health checks. */
function Restored({ point, undo, ...props }: Props & GoBackResult) {
  const tasks = useCluster().tasks.filter(({ stack }) => stack === props.stack);
  const awaited = tasks.filter((task) => task.desired === 'running' && task.state !== 'finished' && !isReady(task));
  const isBack = awaited.length === 0 && tasks.some(isReady);
  return (
    <Notice tone={isBack ? 'good' : 'warn'}>
      <div class="point">
        <p>
          {isBack
            ? `${props.stack} is back as it was at ${dateTime(point.at)}.`
            : `${props.stack} has its files and data of ${dateTime(point.at)}, and is not up yet.`}
        </p>
        {undo !== null && <GoBack label="Undo" choice={{ point: undo }} {...props} />}
      </div>
      {awaited.map((task) => (
        <p key={task.name}>
          <Link to="tasks" name={task.name} />{' '}
          {task.state === 'running' ? 'has not passed its health check' : <TaskState task={task} />}
        </p>
      ))}
    </Notice>
  );
}

export function StackHistory({ stack }: { stack: string }) {
  const query = useQuery<StackPoints>(v1`/stacks/${stack}/history`, { everyMs: REFRESH_MS });
  const [outcome, onDone] = useState<Outcome>();
  return (
    <Card title="History">
      <div class="points">
        {can('operator') && (
          <p>Look at an earlier state in a test stack, or go back to its files, images and data together.</p>
        )}
        {outcome && (
          <InView key={JSON.stringify(outcome)}>
            {'testStack' in outcome ? (
              <TestStackPreview name={outcome.testStack} />
            ) : (
              <Restored {...outcome.restore} stack={stack} onDone={onDone} />
            )}
          </InView>
        )}
        {can('operator') && <AtTime stack={stack} onDone={onDone} />}
        <Loaded query={query}>{(points) => <Days {...points} stack={stack} onDone={onDone} />}</Loaded>
      </div>
    </Card>
  );
}

/** It also serves stacks that are removed or deleted, which have no page of their own. */
export function HistoryPage({ name }: { name: string }) {
  const exists = useCluster().tasks.some(({ stack }) => stack === name);
  return (
    <>
      <Heading title={`History of ${name}`}>
        {exists ? <a href={href('stacks', name)}>Back to {name}</a> : <a href={href('stacks')}>Back to Stacks</a>}
      </Heading>
      <StackHistory stack={name} />
    </>
  );
}
