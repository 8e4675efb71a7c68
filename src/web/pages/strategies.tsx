import { describeEntry } from '#features/compute/strategies/model.ts';
import type { ArchitectureView, StrategyDetail, StrategyView } from '#features/compute/strategies/schemas.ts';
import { Action } from '../components/forms.tsx';
import { Badge, Card, Empty, Heading, Link, Loaded, Notice, Stat, type Tone, toneOf } from '../components/layout.tsx';
import { LoadedTable } from '../components/table.tsx';
import { ago, count, dateTime, duration, NONE } from '../format.ts';
import { call, v1 } from '../state/api.ts';
import { useList, useQuery } from '../state/query.ts';
import { navigate } from '../state/router.ts';
import '../styles/strategies.css';

const TONES: Readonly<Record<StrategyView['condition'], Tone>> = {
  main: 'good',
  starting: 'warn',
  switching: 'warn',
  replacement: 'warn',
  degraded: 'warn',
  down: 'bad',
  stopped: 'plain',
};

const Condition = ({ condition }: Pick<StrategyView, 'condition'>) => (
  <span class={`badge ${TONES[condition]}`}>{condition}</span>
);

export function Strategies() {
  const strategies = useList<StrategyView>('/v1/strategies');
  const architectures = useList<ArchitectureView>('/v1/architectures');
  return (
    <>
      <Heading title="Strategies" />
      <Card title="Services with fallbacks">
        <LoadedTable
          query={strategies}
          rows={strategies.items}
          empty="No strategies yet. Create one with task-org strategy define."
          columns={{
            Name: (one) => <Link to="strategies" name={one.name} />,
            Condition: (one) => <Condition condition={one.condition} />,
            Active: (one) => one.active ?? NONE,
            Address: (one) => `${one.host}:${one.port}`,
            'Last switch': (one) => ago(one.switchedAt),
          }}
        />
      </Card>
      <Card title="Architectures">
        <LoadedTable
          query={architectures}
          rows={architectures.items}
          empty="No architectures yet. Add one with task-org architecture add."
          columns={{
            Name: (one) => (
              <>
                {one.name} <small>{one.description}</small>
              </>
            ),
            Kind: (one) => one.kind,
            Parameters: (one) => one.parameters.join(', ') || NONE,
            'Data sets': (one) => one.dataSets.map(({ name }) => name).join(', ') || NONE,
            Instances: (one) => one.instances.map(({ name, state }) => `${name} (${state})`).join(', ') || NONE,
          }}
        />
      </Card>
    </>
  );
}

function Member({ member, isActive }: { member: StrategyDetail['members'][number]; isActive: boolean }) {
  const { role, note, failures, instance } = member;
  return (
    <li class={`card member${isActive ? ' active' : ''}`} aria-current={isActive}>
      <div class="heading">
        <h3>{instance.name}</h3>
        <span class={`badge ${instance.online ? 'good' : toneOf(instance.state)}`}>{instance.state}</span>
      </div>
      <small>
        {role}, architecture {instance.architecture}
        {failures > 0 && `, ${count(failures, 'recent failure')}`}
      </small>
      <p>{note}</p>
      {instance.mapping
        .filter(({ task, node }) => task !== null || node !== null)
        .map(({ entity, slot, task, node, state }) => (
          <p key={`${task}/${entity}/${slot}`}>
            {task === null ? (
              <small>
                {entity} would run on {node}
              </small>
            ) : (
              <>
                <Link to="tasks" name={task} /> {node && `on ${node}`} <Badge state={state} />
              </>
            )}
          </p>
        ))}
    </li>
  );
}

const History = ({ history }: Pick<StrategyDetail, 'history'>) =>
  history.length === 0 ? (
    <Empty>No switches yet.</Empty>
  ) : (
    <ol class="timeline">
      {history.toReversed().map((one) => (
        <li key={`${one.at}/${one.outcome}`}>
          <time title={dateTime(one.at)}>{ago(one.at)}</time>
          <div>
            <strong>
              {one.event}: {describeEntry(one)}
            </strong>{' '}
            <small>
              {one.outcome === 'switched' && `in ${duration(one.tookMs)}, `}by {one.by}
            </small>
            {one.evidence.map((line) => (
              <p key={line}>{line}</p>
            ))}
          </div>
        </li>
      ))}
    </ol>
  );

function Controls({ name, state }: Pick<StrategyView, 'name' | 'state'>) {
  const path = v1`/strategies/${name}`;
  return (
    <>
      {state === 'defined' && (
        <Action label="Start" done="Strategy started" run={() => call('POST', `${path}/start`, {})} />
      )}
      {state === 'started' && (
        <Action label="Serve" done="Strategy is serving" run={() => call('POST', `${path}/serve`, {})} />
      )}
      {(state === 'started' || state === 'serving') && (
        <Action label="Stop" done="Strategy is stopping" run={() => call('POST', `${path}/stop`, {})}>
          <p>Undeploy every architecture of {name}? Volumes stay.</p>
        </Action>
      )}
      {state === 'defined' && (
        <Action
          label="Remove"
          destructive
          done="Strategy removed"
          run={() => call('DELETE', path).then(() => navigate('strategies'))}
        >
          <p>Remove {name} and its history? Volumes stay.</p>
        </Action>
      )}
    </>
  );
}

export function Strategy({ name }: { name: string; rest: string[] }) {
  const query = useQuery<StrategyDetail>(v1`/strategies/${name}`);
  return (
    <>
      <Heading title={name}>{query.data && <Controls name={name} state={query.data.state} />}</Heading>
      <Loaded query={query}>
        {({ state, condition, summary, host, port, protocol, active, members, history }) => (
          <>
            {condition === 'down' && <Notice tone="bad">{summary}</Notice>}
            <div class="strategy-row">
              <Stat label="Condition" value={condition} tone={TONES[condition]}>
                {condition !== 'down' && summary}
              </Stat>
              <Stat label="Stable port" value={port}>
                {state === 'serving' ? `${protocol}://${host}:${port}` : 'closed until it is served'}
              </Stat>
            </div>
            <h2>Architectures, in order of preference</h2>
            <ol class="strategy-row">
              {members.map((member) => (
                <Member key={member.instance.name} member={member} isActive={member.instance.name === active} />
              ))}
            </ol>
            <Card title="Switches">
              <History history={history} />
            </Card>
          </>
        )}
      </Loaded>
    </>
  );
}
