import type { TaskUsage } from '#features/monitoring/telemetry/schemas.ts';
import { worstReplication } from '#features/data/replication/text.ts';
import { wantedSlots } from '#services/api/copies-text.ts';
import type { TaskView } from '#services/api/schemas.ts';
import { useAddresses } from '../components/addresses.tsx';
import { Exposure } from '../components/exposure.tsx';
import { Choice, Search } from '../components/forms.tsx';
import { Card, Heading, Link, PrimaryLink } from '../components/layout.tsx';
import { TASK_ACTIONS } from '../components/lifecycle.tsx';
import { TaskState } from '../components/outage.tsx';
import { ReplicationBadge } from '../components/replication.tsx';
import { Table } from '../components/table.tsx';
import { ago, bytes, count, matches, NONE } from '../format.ts';
import { useCluster } from '../state/cluster.ts';
import { useList } from '../state/query.ts';
import { useParam } from '../state/router.ts';

export function TaskList({ tasks }: { tasks: readonly TaskView[] }) {
  const [search, setSearch] = useParam('q');
  const [state, setState] = useParam('state', 'all');
  const rows = tasks.filter(
    (task) =>
      (state === 'all' || task.state === state) && matches(search, task.name, task.image, task.node, task.stack),
  );
  const [order, setOrder] = useParam('sort', 'name');
  const addresses = useAddresses(3);
  const measured = useList<TaskUsage>('/v1/telemetry/usage', { everyMs: 5000 }).items;
  const usage = new Map(measured.map((one) => [one.id, one]));
  const amount = ({ id }: TaskView): number => usage.get(id)?.[order === 'CPU' ? 'cpuPercent' : 'memoryBytes'] ?? -1;
  if (order !== 'name') rows.sort((a, b) => amount(b) - amount(a));
  const states = [...new Set(['all', state, ...tasks.map((task) => task.state)])].sort();
  return (
    <Card
      title={count(rows.length, 'task')}
      actions={
        <>
          <Choice label="State" value={state} onChange={setState} options={states} />
          <Choice label="Sort by" value={order} onChange={setOrder} options={['name', 'CPU', 'memory']} />
          <Search label="Search tasks" value={search} onChange={setSearch} />
        </>
      }
    >
      <Table
        rows={rows}
        id={(task) => task.id}
        onPhone={['State', 'Machines', 'Would lose']}
        actions={TASK_ACTIONS}
        empty={tasks.length > 0 ? 'No task matches.' : 'No tasks yet.'}
        columns={{
          Name: (task) => <Link to="tasks" name={task.name} />,
          State: (task) => <TaskState task={task} />,
          Image: (task) => task.image || task.runtime,
          Published: (task) => addresses(task) ?? NONE,
          Replicas: (task) =>
            `${task.slots.filter((slot) => slot.state === 'running').length} of ${wantedSlots(task).length}`,
          Machines: (task) => task.node.replaceAll(',', ', ') || NONE,
          CPU: ({ id }) => <data>{usage.get(id)?.cpuPercent.toFixed(1).concat('%') ?? NONE}</data>,
          Memory: ({ id }) => <data>{bytes(usage.get(id)?.memoryBytes)}</data>,
          ...(tasks.some(worstReplication) && {
            Replication: (task: TaskView) => {
              const view = worstReplication(task);
              return view ? <ReplicationBadge view={view} /> : NONE;
            },
          }),
          'Would lose': (task) => <Exposure task={task} />,
          Started: (task) => <data>{ago(task.startedAt)}</data>,
        }}
      />
    </Card>
  );
}

export function Tasks() {
  return (
    <>
      <Heading title="Tasks">
        <PrimaryLink to="#/deploy" label="Deploy" />
      </Heading>
      <TaskList tasks={useCluster().tasks} />
    </>
  );
}
