import { describeRecovery } from '#services/api/outage-text.ts';
import { describeSlowness } from '#features/monitoring/slowness/text.ts';
import type { SlotView, TaskDetail, TaskView, WhyView } from '#services/api/schemas.ts';
import { useAddresses } from '../components/addresses.tsx';
import { TestStackNotice } from '../components/test-stack-notice.tsx';
import { Edit, EditLink } from '../components/edit-link.tsx';
import { Exposure } from '../components/exposure.tsx';
import { Action, Field, textOf } from '../components/forms.tsx';
import { TaskImage } from '../components/image-updates.tsx';
import { Badge, Card, Facts, Heading, Link, Loaded, NotFound, Notice, Tabs } from '../components/layout.tsx';
import { Lifecycle, taskTarget } from '../components/lifecycle.tsx';
import { lazy } from '../components/lazy.tsx';
import { OffsiteCoverage } from '../components/offsite.tsx';
import { Operations } from '../components/operations.tsx';
import { OutagePhases } from '../components/outage.tsx';
import { Table } from '../components/table.tsx';
import { ago, dateTime, NONE } from '../format.ts';
import { call, v1 } from '../state/api.ts';
import { useCluster } from '../state/cluster.ts';
import { useQuery } from '../state/query.ts';
import { navigate } from '../state/router.ts';
import { can } from '../state/session.ts';
import { TaskLogs, TaskTerminal } from './task-console.tsx';
import { Backups, Revisions } from './task-data.tsx';

type Props = { task: TaskView };

const TaskUsage = lazy(() => import('./task-usage.tsx'), 'TaskUsage');
const DomainList = lazy(() => import('./domains.tsx'), 'DomainList');

function Move({ task, replica }: Props & { replica: SlotView }) {
  const targets = useCluster().nodes.filter(
    (node) =>
      node.status === 'alive' &&
      node.availability === 'active' &&
      node.role !== 'witness' &&
      node.id !== replica.nodeId,
  );
  if (task.copyOf || replica.state !== 'running' || targets.length === 0) return null;
  return (
    <Action
      label="Move"
      done="Move started"
      run={(form) => call('POST', v1`/tasks/${task.name}/move`, { slot: replica.slot, to: textOf(form, 'to') })}
    >
      <Field
        label="Target machine"
        name="to"
        options={targets.map(({ name }) => name)}
        hint="Its data is copied first; then it restarts there."
      />
    </Action>
  );
}

const Published = ({ task }: Props) => useAddresses(20)(task) ?? NONE;

const Summary = ({ task }: Props) => (
  <>
    <Card title="Details">
      <Facts
        items={{
          Image: task.image && <TaskImage task={task} />,
          Published: <Published task={task} />,
          Runtime: task.runtime,
          Stack: task.stack && <Link to="stacks" name={task.stack} />,
          'Shares volumes with': task.group && <Link to="tasks" name={task.group} />,
          Created: dateTime(task.acceptedAt),
          'If cut off': task.onPartition === 'stop' ? 'stops, so it never runs twice' : 'keeps running',
          'Would lose': <Exposure task={task} />,
          'Off-site snapshot': task.offsite && <OffsiteCoverage coverage={task.offsite} />,
          Update: task.update && `revision ${task.update.revision}: ${task.update.status} ${task.update.message}`,
          Labels: Object.entries(task.labels)
            .map((pair) => pair.join('='))
            .join(', '),
        }}
      />
      {task.command.length > 0 && <pre>{task.command.join(' ')}</pre>}
    </Card>
    {task.domains && <DomainList task={task.name} />}
    <Card title="Replicas">
      <Table
        rows={task.slots}
        id={(one) => one.slot}
        empty="Scaled to zero."
        columns={{
          Replica: (one) => one.slot,
          State: (one) => (
            <>
              <Badge state={one.state} /> {one.health !== 'none' && <Badge state={one.health} />}{' '}
              <small>{one.error}</small>
            </>
          ),
          Machine: (one) => <Link to="machines" name={one.node} />,
          Ports: (one) => one.ports.map((port) => `${port.host}→${port.container}/${port.protocol}`).join(', ') || NONE,
          Started: (one) => ago(one.startedAt),
          Restarts: (one) => one.restarts,
          Actions: (one) => <Move task={task} replica={one} />,
        }}
      />
    </Card>
  </>
);

function Why({ task }: Props) {
  const query = useQuery<WhyView>(v1`/tasks/${task.name}/why`);
  return (
    <Card title="Decisions, newest first">
      <Loaded query={query}>
        {({ rejections, replication, slowness, decisions, lastOutput }) => (
          <>
            {rejections.length > 0 && <Notice>{rejections.join('\n')}</Notice>}
            {replication && <Notice tone="plain">{replication.join('\n')}</Notice>}
            {slowness && <Notice tone="plain">{describeSlowness(slowness, task.slots.length > 1).join('\n')}</Notice>}
            {lastOutput && (
              <Notice tone="plain">
                {`Last output on ${lastOutput.node}, before it ${lastOutput.ending}:\n${lastOutput.lines.join('\n')}`}
              </Notice>
            )}
            <ol class="timeline">
              {decisions.toReversed().map((one) => (
                <li key={`${one.at}/${one.slot}/${one.what}`}>
                  <time title={dateTime(one.at)}>{ago(one.at)}</time>
                  <div>
                    <strong>
                      {one.what}
                      {one.node && `: ${one.node}`}
                    </strong>{' '}
                    <small>
                      {one.slot >= 0 && `replica ${one.slot}, `}by {one.by}
                    </small>
                    <p>{one.reason}</p>
                    {one.outage && <OutagePhases {...one.outage} />}
                    {one.evidence.map((line) => (
                      <p key={line}>
                        <small>{line}</small>
                      </p>
                    ))}
                  </div>
                </li>
              ))}
            </ol>
          </>
        )}
      </Loaded>
    </Card>
  );
}

function Definition({ task }: Props) {
  const query = useQuery<TaskDetail>(v1`/tasks/${task.name}`);
  return (
    <Card title="Definition">
      <Loaded query={query}>{({ spec }) => <pre>{JSON.stringify(spec, null, 2)}</pre>}</Loaded>
    </Card>
  );
}

const SECTIONS = {
  Summary,
  Usage: TaskUsage,
  Logs: TaskLogs,
  Terminal: TaskTerminal,
  Why,
  Files: lazy(() => import('./files.tsx'), 'TaskFiles'),
  Backups,
  Revisions,
  Definition,
};

/** A test stack has no backups, and its definition never changes. */
const NOT_FOR_TEST_STACKS = ['Files', 'Backups', 'Revisions'];

export function TaskSections({ task, base, tab }: Props & { base: string[]; tab: string }) {
  const sections = Object.entries(SECTIONS)
    .filter(([name]) => !task.copyOf || !NOT_FOR_TEST_STACKS.includes(name))
    .filter(([name]) =>
      name === 'Files' ? can('operator') && (task.data || task.group) : name !== 'Terminal' || can('operator'),
    );
  const [current, Section] = sections.find(([name]) => name.toLowerCase() === tab) ?? ['Summary', Summary];
  return (
    <>
      <Tabs base={base} names={sections.map(([name]) => name)} current={current.toLowerCase()} />
      <Section key={task.id} task={task} />
    </>
  );
}

export function Task({ name, rest: [tab = ''] }: { name: string; rest: string[] }) {
  const task = useCluster().tasks.find((one) => one.name === name || one.id === name);
  if (!task) return <NotFound what={`task named ${name}`} />;
  if (tab === 'edit' && !task.copyOf) return <Edit kind="tasks" name={task.name} />;
  const path = v1`/tasks/${task.id}`;
  const isEditable = !task.managed && !task.copyOf;
  return (
    <>
      <Heading title={task.name} state={describeRecovery(task) ? 'recovering' : task.state}>
        {!task.job && isEditable && <EditLink to={task.stack ? 'stacks' : 'tasks'} name={task.stack || task.name} />}
        {isEditable && (
          <Action
            label="Scale"
            done="Task scaled"
            run={(form) => call('POST', `${path}/scale`, { replicas: Number(form.get('replicas')) })}
          >
            <Field label="Replicas" name="replicas" type="number" initial={String(task.slots.length)} required />
          </Action>
        )}
        <Lifecycle kind="task" targets={[taskTarget(task)]} onRemoved={() => navigate('tasks')} />
      </Heading>
      {task.managed && (
        <Notice tone="plain">
          The cluster runs this task for the <a href="#/domains">domains</a> or its floating address. Change it with{' '}
          <code>task-org domain configure</code> or <code>task-org address</code>.
        </Notice>
      )}
      {task.copyOf && <TestStackNotice of={task.copyOf} />}
      {task.error && <Notice>{task.error}</Notice>}
      <Operations task={task.name} />
      <TaskSections task={task} base={['tasks', name]} tab={tab} />
    </>
  );
}
