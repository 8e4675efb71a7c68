import type { CheckResult } from '#features/applications/test-stacks/model.ts';
import type { ChecksView, TestStackLink, TestStackView } from '#features/applications/test-stacks/schemas.ts';
import { parseTime } from '#model/typed-time.ts';
import { parseDurationMs } from '#model/human-units.ts';
import { formatEndpoint } from '#model/endpoint.ts';
import { schemeAt } from '#model/web-ports.ts';
import { ago, dateTime, duration, NONE } from '../format.ts';
import { call, v1 } from '../state/api.ts';
import { useCluster } from '../state/cluster.ts';
import { useList, useQuery } from '../state/query.ts';
import { navigate } from '../state/router.ts';
import { Action, Field, textOf } from './forms.tsx';
import { Card, ErrorNotice, Facts, Link, Loaded, Notice, StateWithReason } from './layout.tsx';
import { Table } from './table.tsx';
import { FailureLog, Notes, TrialOutcome } from './trial.tsx';

// Test stacks, and the checks that start a stack from its backups.

const PURPOSES = { look: '', check: 'for a check', update: 'for an update' };

function StartTestStack({ stack }: { stack: string }) {
  const { now } = useCluster();
  const start = async (form: FormData) => {
    const at = textOf(form, 'at');
    const lifetimeMs = parseDurationMs(textOf(form, 'for'));
    const atMs = at === '' ? undefined : Math.floor((await parseTime('Data from', at, 'end', now)).atMs);
    if (lifetimeMs === undefined) throw new Error('Ends after: enter a duration such as 30m or 2h.');
    await call('POST', v1`/stacks/${stack}/copies`, { atMs, lifetimeMs });
  };
  return (
    <Action label="Start a test stack" done="The test stack is starting" run={start}>
      <p>Start a test stack from the backups of {stack}? It reaches nothing else, and the real stack goes on.</p>
      <Field
        label="Data from"
        name="at"
        hint="Empty for the newest backups. Or a time such as yesterday, 2h or a date."
      />
      <Field label="Ends after" name="for" initial="1h" required />
    </Action>
  );
}

const EndTestStack = ({ name, onEnded }: { name: string; onEnded?: () => void }) => (
  <Action
    label="End test stack"
    destructive
    done="Test stack ended"
    run={() => call('DELETE', v1`/copies/${name}`).then(onEnded)}
  >
    <p>End {name}? Whatever was changed in it is deleted. The real stack and its backups stay.</p>
  </Action>
);

function Ports({ testStack: { name, ports, startedOn } }: { testStack: TestStackView }) {
  const open = async (service: string, port: number): Promise<void> => {
    const { url } = await call<TestStackLink>('POST', v1`/copies/${name}/links`, { service, port });
    window.open(url, '_blank', 'noopener,noreferrer');
  };
  if (ports.length === 0) return <>{NONE}</>;
  return (
    <>
      {ports.map(({ service, container, address, host }) => (
        <div key={host}>
          {schemeAt(container) && (
            <Action
              label={`Open ${service}:${container}`}
              done="It opens in a new tab"
              run={() => open(service, container)}
            />
          )}{' '}
          <small>
            {service}:{container} at {formatEndpoint({ host: address, port: host })} on {startedOn?.name}
          </small>
        </div>
      ))}
    </>
  );
}

const dataTime = ({ backups }: TestStackView): string =>
  backups.length > 0 ? dateTime(Math.min(...backups.map(({ at }) => at))) : 'no backup';

/** Heads the page of a test stack. */
export function TestStackDetails({ name, stack }: { name: string; stack: string }) {
  const testStack = useList<TestStackView>('/v1/copies').items.find((one) => one.name === name);
  if (testStack === undefined) return null;
  return (
    <Card title="Test stack" actions={<EndTestStack name={name} onEnded={() => navigate('stacks', stack)} />}>
      <Facts
        items={{
          State: <StateWithReason state={testStack.state} reason={testStack.problem} />,
          'Data from': dataTime(testStack),
          Ends: dateTime(testStack.expiresAt, 'minute'),
          Ports: <Ports testStack={testStack} />,
        }}
      />
      <Notes notes={testStack.notes} of="it" />
    </Card>
  );
}

/** A test stack that was started from the history. It shows nothing once that has ended. */
export function TestStackPreview({ name }: { name: string }) {
  const testStack = useList<TestStackView>('/v1/copies').items.find((one) => one.name === name);
  if (testStack === undefined) return null;
  return (
    <Card title="Test stack" actions={<EndTestStack name={name} />}>
      <p>
        <Link to="stacks" name={name} /> has the data of {dataTime(testStack)}. The real stack goes on.
      </p>
      <p>
        <StateWithReason state={testStack.state} reason={testStack.problem} />
      </p>
      {testStack.state !== 'starting' && testStack.ports.length > 0 && <Ports testStack={testStack} />}
    </Card>
  );
}

const dataOf = ({ backupAt, isChosen, isOffsite }: CheckResult): string =>
  [backupAt ? dateTime(backupAt) : NONE, isChosen && 'chosen', isOffsite && 'off-site'].filter(Boolean).join(', ');

function Checks({ stack, items, passed, pending, schedule }: ChecksView) {
  const newest = items.filter(({ isChosen }) => !isChosen);
  const [last, decided] = [newest[0], newest.find(({ outcome }) => outcome !== 'not-tried')];
  const failed = items.find(({ outcome }) => outcome === 'failed');
  return (
    <>
      {decided?.outcome === 'failed' && (
        <Notice tone="bad">
          {decided.fault ? 'It failed the check of' : 'It did not start from'} its backups {ago(decided.at)}:{' '}
          {decided.reason}
        </Notice>
      )}
      {last?.outcome === 'not-tried' && (
        <Notice>The last check could not be tried, so it proves nothing: {last.reason}</Notice>
      )}
      <Facts
        items={{
          'Last started from its backups': passed ? `${ago(passed.at)}, in ${duration(passed.startMs)}` : 'never',
          'Check in progress': pending && (pending.progress || 'waiting for its turn'),
          'Next check': schedule?.nextAt
            ? `${dateTime(schedule.nextAt)}, by ${schedule.cron} (${schedule.timezone})`
            : 'none is scheduled',
        }}
      />
      {items.length > 0 && (
        <Table
          rows={items}
          id={(one) => one.id}
          pageSize={3}
          columns={{
            Checked: (one) => ago(one.at),
            Outcome: (one) => <TrialOutcome trial={one} />,
            'Data from': dataOf,
          }}
        />
      )}
      {failed && <FailureLog purpose="check" key={failed.id} stack={stack} />}
    </>
  );
}

export function TestStacks({ stack }: { stack: string }) {
  const all = useList<TestStackView>('/v1/copies');
  const checks = useQuery<ChecksView>(v1`/stacks/${stack}/checks`);
  const testStacks = all.items.filter((testStack) => testStack.stack === stack);
  const actions = (
    <>
      <StartTestStack stack={stack} />
      {!checks.data?.pending && (
        <Action label="Check now" done="Check started" run={() => call('POST', v1`/stacks/${stack}/checks`, {})} />
      )}
    </>
  );
  return (
    <Card title="Test stacks and checks" actions={actions}>
      {testStacks.length > 0 && (
        <Table
          rows={testStacks}
          id={(one) => one.name}
          columns={{
            'Test stack': (one) => (
              <>
                <Link to="stacks" name={one.name} /> <small>{PURPOSES[one.purpose]}</small>
              </>
            ),
            State: (one) => <StateWithReason state={one.state} reason={one.problem} />,
            'Data from': dataTime,
            Ends: (one) => dateTime(one.expiresAt, 'minute'),
            Ports: (one) => <Ports testStack={one} />,
            Actions: (one) => <EndTestStack name={one.name} />,
          }}
        />
      )}
      {testStacks.map(({ name, notes }) => (
        <Notes key={name} notes={notes} of={name} />
      ))}
      <Loaded query={checks}>{(view) => <Checks {...view} />}</Loaded>
      {!checks.error && <ErrorNotice error={all.error} />}
    </Card>
  );
}
