import type { ChainView, PlanView, SessionView } from '#features/compute/chains/schemas.ts';
import { Action, Choice } from '../components/forms.tsx';
import { Badge, Card, Facts, Heading, Link, Loaded, Notice } from '../components/layout.tsx';
import { LoadedTable, Table } from '../components/table.tsx';
import { NONE } from '../format.ts';
import { call, v1 } from '../state/api.ts';
import { useList, useQuery } from '../state/query.ts';
import { href, navigate, useParam } from '../state/router.ts';
import { milliseconds, Trace } from './chain-trace.tsx';

const stateOf = (session: SessionView | undefined): string =>
  session?.state === 'running' && !session.healthy ? 'degraded' : (session?.state ?? 'created');

export function Chains() {
  const query = useList<ChainView>('/v1/chains');
  return (
    <>
      <Heading title="Chains" />
      <Card title="Handler chains">
        <LoadedTable
          query={query}
          rows={query.items.flatMap((chain) =>
            (chain.sessions.length > 0 ? chain.sessions : [undefined]).map((session) => ({ chain, session })),
          )}
          empty="No chains yet. Create one with task-org chain apply."
          columns={{
            Name: ({ chain }) => <Link to="chains" name={chain.name} />,
            Session: ({ session }) => session?.name ?? NONE,
            State: ({ session }) => <Badge state={stateOf(session)} />,
            Handlers: ({ chain }) => chain.handlers.map(({ name }) => name).join(', '),
            Delivery: ({ chain }) => chain.delivery,
            Accuracy: ({ session }) => session?.accuracy ?? NONE,
            'Planned latency': ({ session }) => (session?.plan ? milliseconds(session.plan.latencyMs) : NONE),
          }}
        />
      </Card>
    </>
  );
}

function Plan({ chain, plan, stages = [] }: { chain: ChainView; plan: PlanView; stages?: SessionView['stages'] }) {
  const stageOf = (handler: string) => stages.find((one) => one.handler === handler && !one.retiring);
  const previousOf = (handler: string) => stages.find((one) => one.handler === handler && one.retiring && one.serving);
  const hasChoices = plan.choices.length > 0;
  return (
    <>
      <Facts
        items={{
          Accuracy: hasChoices && plan.accuracy,
          Latency: hasChoices && milliseconds(plan.latencyMs),
          'Latency bound': chain.latencyMs !== null && milliseconds(chain.latencyMs),
          Rate: chain.rate > 0 && `${chain.rate} packets/s`,
          Delivery: chain.delivery,
          Port: chain.port,
        }}
      />
      <Table
        rows={plan.choices}
        empty="There is no plan."
        columns={{
          Handler: ({ handler }) => {
            const task = stageOf(handler)?.task;
            return task ? <a href={href('tasks', task)}>{handler}</a> : handler;
          },
          After: ({ handler }) => chain.handlers.find(({ name }) => name === handler)?.after.join(', ') || NONE,
          Variant: ({ handler, variant }) => {
            const previous = previousOf(handler);
            if (previous === undefined) return variant;
            return (
              <>
                {variant} is not ready; <a href={href('tasks', previous.task)}>the previous {previous.variant}</a>{' '}
                serves on {previous.node}
              </>
            );
          },
          Machine: (one) => <Link to="machines" name={one.node} />,
          Replicas: ({ handler, replicas }) => (stageOf(handler) ? `${stageOf(handler)?.ready}/${replicas}` : replicas),
          Accuracy: (one) => one.accuracy,
          Link: (one) => milliseconds(one.linkMs),
          Time: (one) => (
            <>
              {milliseconds(one.timeMs)} <small>{one.timeSource}</small>
            </>
          ),
        }}
      />
      <ul class="explanation">
        {plan.explanation.map((line) => (
          <li key={line}>{line}</li>
        ))}
      </ul>
    </>
  );
}

/** Each request runs a search, so it is repeated rarely. */
function ProposedPlan({ chain }: { chain: ChainView }) {
  const query = useQuery<PlanView>(v1`/chains/${chain.name}/plan`, { everyMs: 15_000 });
  return <Loaded query={query}>{(plan) => <Plan chain={chain} plan={plan} />}</Loaded>;
}

export function Chain({ name }: { name: string; rest: string[] }) {
  const query = useQuery<ChainView>(v1`/chains/${name}`);
  const names = query.data?.sessions.map((one) => one.name) ?? [];
  const [selected, select] = useParam('session', names.includes('main') ? 'main' : (names[0] ?? 'main'));
  const session = query.data?.sessions.find((one) => one.name === selected);
  const path = v1`/chains/${name}/sessions/${selected}`;
  const remove = () => call('DELETE', v1`/chains/${name}?force=true`).then(() => navigate('chains'));
  return (
    <>
      <Heading title={name} {...(query.data && { state: stateOf(session) })}>
        {names.length > 1 && <Choice label="Session" value={selected} onChange={select} options={names} />}
        {session?.state === 'starting' || session?.state === 'running' ? (
          <Action key="stop" label="Stop" done="Session stopped" run={() => call('POST', `${path}/stop`)}>
            <p>Stop the handlers of {name}? Packets under way fail.</p>
          </Action>
        ) : (
          <Action key="start" label="Start" done="Session is starting" run={() => call('POST', `${path}/start`)} />
        )}
        <Action label="Remove" destructive done="Chain removed" run={remove}>
          <p>Stop and remove {name} with all its sessions?</p>
        </Action>
      </Heading>
      <Loaded query={query}>
        {(chain) => (
          <>
            {session?.message && <Notice tone={session.healthy ? 'plain' : 'warn'}>{session.message}</Notice>}
            <Card title={session?.plan ? 'Plan' : 'Plan if started now'}>
              {session?.plan ? (
                <Plan chain={chain} plan={session.plan} stages={session.stages} />
              ) : (
                <ProposedPlan key={chain.revision} chain={chain} />
              )}
            </Card>
            {session && <Trace key={selected} chain={name} session={selected} />}
          </>
        )}
      </Loaded>
    </>
  );
}
