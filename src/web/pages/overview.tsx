import { briefState, realTasks } from '#features/monitoring/status/text.ts';
import type { StrategyView } from '#features/compute/strategies/schemas.ts';
import type { NodeLoad } from '#model/facts.ts';
import { taskLosesNothing, worstReplication } from '#features/data/replication/text.ts';
import { describeCopies } from '#services/api/copies-text.ts';
import type { NodeView, SlotView, TaskView } from '#services/api/schemas.ts';
import { Exposure, exposureOf, WhatIf } from '../components/exposure.tsx';
import { LastFailover } from '../components/failover.tsx';
import { Choice } from '../components/forms.tsx';
import { Badge, Card, Heading, Link, Meter, Notice, PrimaryLink, Stat, toneOf } from '../components/layout.tsx';
import { OffsiteStat, SiteLoss } from '../components/offsite.tsx';
import { ReplicationBadge } from '../components/replication.tsx';
import { Problems } from '../components/problems.tsx';
import { Table } from '../components/table.tsx';
import { age, ago, bytes, count, describeEvent, duration } from '../format.ts';
import { useCluster } from '../state/cluster.ts';
import { useQuery } from '../state/query.ts';
import { href, useParam } from '../state/router.ts';
import { Operations } from '../components/operations.tsx';

const MAX_CHIPS = 18;
const MAX_UNGROUPED_TASKS = 12;
const ANY = 'any machine';
const EVERY = 'every machine';
type Replica = SlotView & { task: TaskView };

function stateOf({ state, health, fault, outage }: Replica): string {
  if (state !== 'running') return state;
  const isRecovering = outage !== undefined && health === 'starting';
  return health === 'unhealthy' ? health : fault ? 'degraded' : isRecovering ? 'recovering' : state;
}

function Chip({ replica }: { replica: Replica }) {
  const { task, slot, error, fault } = replica;
  const state = stateOf(replica);
  return (
    <a class={`chip ${toneOf(state)}`} href={href('tasks', task.name)} title={error || fault?.cause || state}>
      {task.slots.length > 1 ? `${task.name}.${slot}` : task.name}
      {state !== 'running' && ` · ${state}`}
    </a>
  );
}

/** In a cluster with many tasks, the running replicas of a stack share a chip. */
function Chips({ replicas, more }: { replicas: readonly Replica[]; more: string }) {
  const isGrouped = useCluster().tasks.length > MAX_UNGROUPED_TASKS;
  const runs = (one: Replica) => stateOf(one) === 'running';
  const troubledFirst = replicas.toSorted((a, b) => Number(runs(a)) - Number(runs(b)));
  const groups = [...Map.groupBy(troubledFirst, (one) => (isGrouped && runs(one) && one.task.stack) || one)];
  return (
    <div class="chips">
      {groups.slice(0, MAX_CHIPS).map(([one, { length }]) =>
        typeof one === 'string' ? (
          <a key={one} class="chip good" href={href('stacks', one)}>
            {length > 1 ? `${one} × ${length}` : one}
          </a>
        ) : (
          <Chip key={`${one.task.id}.${one.slot}`} replica={one} />
        ),
      )}
      {groups.length > MAX_CHIPS && <a href={more}>{groups.length - MAX_CHIPS} more</a>}
      {replicas.length === 0 && <small>No tasks</small>}
    </div>
  );
}

/** Such as `2 running, 1 failed`. */
const countStates = (tasks: readonly TaskView[]): string =>
  [...Map.groupBy(tasks, briefState)].map(([state, { length }]) => `${length} ${state}`).join(', ');

function StackChips() {
  const { tasks } = useCluster();
  const stacks = [...Map.groupBy(tasks, ({ stack = '' }) => stack)].filter(([stack]) => stack);
  if (tasks.length <= MAX_UNGROUPED_TASKS || stacks.length === 0) return null;
  const worst = (own: TaskView[]) =>
    ['bad', 'warn', 'good'].find((tone) => own.some((task) => toneOf(briefState(task)) === tone)) ?? 'plain';
  return (
    <Card title="Stacks">
      <div class="chips">
        {stacks.map(([stack, own]) => (
          <a key={stack} class={`chip ${worst(own)}`} href={href('stacks', stack)}>
            {stack} · {countStates(own)}
          </a>
        ))}
      </div>
    </Card>
  );
}

function MachineCard({ node, replicas }: { node: NodeView; replicas: readonly Replica[] }) {
  const load = node.load as NodeLoad | null;
  return (
    <section class={`card machine ${node.faults?.length ? 'warn' : toneOf(node.status)}`} aria-label={node.name}>
      <div class="heading">
        <h2>
          <Link to="machines" name={node.name} />
        </h2>
        <div class="actions">
          {node.availability === 'drain' && <Badge state="drain" />}
          <Badge state={node.status} />
        </div>
      </div>
      <small>
        {node.role} · {count(node.cpus, 'core')} · {bytes(node.memoryBytes)}
      </small>
      {load && node.status === 'alive' && (
        <div>
          <Meter label="CPU" share={load.cpuUsage} />
          <Meter label="Memory" share={load.memoryUsedBytes / node.memoryBytes} />
        </div>
      )}
      {node.condition && node.condition !== 'ok' && <small class="tinted warn">{node.condition}</small>}
      <Chips replicas={replicas} more={href('machines', node.name)} />
    </section>
  );
}

/** Strategies that do not serve from their main architecture as they should. */
function StrategyNotices() {
  const { data } = useQuery<{ items: StrategyView[] }>('/v1/strategies');
  // Without a quorum the records stand still, although a caretaker may serve the strategy.
  if (!useCluster().quorum.ok) return null;
  const words = ({ condition, active, switchedAt, summary }: StrategyView) =>
    ({
      replacement: `has been on its fallback ${active} for ${age(switchedAt ?? 0)}.`,
      switching: `is switching: ${summary}`,
      degraded: `is degraded: ${summary}`,
      down: `is down: ${summary}`,
    })[condition as string];
  return (
    <>
      {data?.items.filter(words).map((one) => (
        <Notice key={one.name} tone={one.condition === 'down' ? 'bad' : 'warn'}>
          Strategy <Link to="strategies" name={one.name} /> {words(one)}
        </Notice>
      ))}
    </>
  );
}

function Losses() {
  const { nodes, tasks, quorum } = useCluster();
  const [node, setNode] = useParam('lose', ANY);
  const byTone = Map.groupBy(tasks, (task) => exposureOf(task).tone);
  const rows = (['bad', 'warn', 'good'] as const).flatMap((tone) => byTone.get(tone) ?? []);
  const hasSpare = quorum.alive > quorum.needed;
  const options = [
    ANY,
    ...nodes.filter(({ status, name }) => status === 'alive' || name === node).map(({ name }) => name),
    EVERY,
  ];
  return (
    <Card
      title="What would I lose now?"
      actions={<Choice label="If I lost" value={node} onChange={setNode} options={options} />}
    >
      {node === ANY && quorum.ok && !hasSpare && <Notice>Losing a voter now would cost the quorum.</Notice>}
      {node === ANY ? (
        <Table
          rows={rows}
          pageSize={8}
          empty="No task keeps data in a volume."
          columns={{
            Task: (task) => <a href={href('tasks', task.name, 'backups')}>{task.name}</a>,
            'Would lose': (task) => <Exposure task={task} />,
            Copies: (task) => {
              const view = worstReplication(task);
              if (view) return <ReplicationBadge view={view} />;
              return task.data ? describeCopies(task.data.copies, task.data.copiesWanted) : 'none';
            },
            'Back in': (task) =>
              hasSpare
                ? duration(task.data?.copies || taskLosesNothing(task) ? task.data?.recoveryMs : null)
                : 'needs quorum',
          }}
        />
      ) : node === EVERY ? (
        <SiteLoss />
      ) : (
        <WhatIf node={node} />
      )}
    </Card>
  );
}

function Summary({ active }: { active: readonly TaskView[] }) {
  const { nodes, tasks: all, quorum } = useCluster();
  const tasks = realTasks(all);
  const alive = nodes.filter(({ status }) => status === 'alive').length;
  const others = tasks.filter((task) => briefState(task) !== 'running');
  const running = tasks.length - others.length;
  const exposed = tasks.filter((task) => exposureOf(task).tone === 'bad').length;
  const unreplicated = active.filter((task) => !taskLosesNothing(task));
  const whyNone = unreplicated.length < active.length ? 'every volume in use is replicated' : 'no volume is in use';
  const oldest = Math.min(...unreplicated.map(({ data }) => (data?.final ? null : data?.recoveryPointAt) ?? Infinity));
  const master = nodes.find(({ role }) => role === 'master');
  return (
    <div class="stats">
      <Stat label="Machines alive" value={`${alive} of ${nodes.length}`} tone={alive < nodes.length ? 'warn' : 'plain'}>
        {master ? `${master.name} is master` : 'no master'}
      </Stat>
      <Stat
        label="Tasks running"
        value={`${running} of ${active.length}`}
        tone={running < active.length ? 'warn' : 'plain'}
      >
        {countStates(others) || 'none stopped'}
      </Stat>
      <Stat label="Quorum" value={quorum.ok ? 'Held' : 'Lost'} tone={quorum.ok ? 'plain' : 'bad'}>
        {count(quorum.alive, 'voter')} alive, {quorum.needed} needed
      </Stat>
      {exposed > 0 ? (
        <Stat label="Data at risk" value={count(exposed, 'task')} tone="bad">
          with backups missing or out of reach
        </Stat>
      ) : (
        <Stat label="Data at risk" value={oldest === Infinity ? 'None' : age(oldest)}>
          {oldest === Infinity ? whyNone : 'of writes, at most'}
        </Stat>
      )}
      <OffsiteStat />
    </div>
  );
}

export function Overview() {
  const { nodes, tasks, events } = useCluster();
  const active = realTasks(tasks).filter(({ state }) => state !== 'stopped' && state !== 'finished');
  const replicas = active.flatMap((task) =>
    task.slots.filter(({ state }) => state !== 'finished').map((slot) => ({ ...slot, task })),
  );
  const byNode = Map.groupBy(replicas, ({ nodeId }) => nodeId);
  const unplaced = byNode.get(null);
  return (
    <>
      <Heading title="Overview">
        <PrimaryLink to="#/deploy" label="Deploy" />
      </Heading>
      <Problems />
      <StrategyNotices />
      <Summary active={active} />
      {tasks.length === 0 && (
        <Notice tone="plain">Nothing runs here yet. Deploy a container or a Compose file to begin.</Notice>
      )}
      <Operations />
      <StackChips />
      <div class="machines">
        {nodes.map((node) => (
          <MachineCard key={node.id} node={node} replicas={byNode.get(node.id) ?? []} />
        ))}
      </div>
      {unplaced && (
        <Card title="Waiting for a machine">
          <Chips replicas={unplaced} more="#/tasks?state=pending" />
        </Card>
      )}
      <div class="columns">
        <LastFailover />
        <Losses />
      </div>
      <Card title="Recent events" actions={<a href="#/events">All events</a>}>
        <ol class="timeline">
          {events
            .slice(-5)
            .reverse()
            .map((event) => (
              <li key={`${event.at}${event.message}`}>
                <time>{ago(event.at)}</time>
                <div>{describeEvent(event)}</div>
              </li>
            ))}
        </ol>
      </Card>
    </>
  );
}
