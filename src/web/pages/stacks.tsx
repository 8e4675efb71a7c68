import type { StackView } from '#features/applications/compose/schemas.ts';
import { useAddresses } from '../components/addresses.tsx';
import { TestStackNotice } from '../components/test-stack-notice.tsx';
import { Edit, EditLink, HistoryLink } from '../components/edit-link.tsx';
import { Exposure } from '../components/exposure.tsx';
import { Action } from '../components/forms.tsx';
import { Repositories, StackGit } from '../components/git.tsx';
import { TaskImage } from '../components/image-updates.tsx';
import { Card, Heading, Link, NotFound, Notice, PrimaryLink } from '../components/layout.tsx';
import { lazy } from '../components/lazy.tsx';
import { Lifecycle, stackTarget, TASK_ACTIONS } from '../components/lifecycle.tsx';
import { TaskState } from '../components/outage.tsx';
import { Logs } from '../components/logs.tsx';
import { StackUpdates } from '../components/stack-updates.tsx';
import { LoadedTable, Table } from '../components/table.tsx';
import { Trash } from '../components/trash.tsx';
import { ago, NONE } from '../format.ts';
import { call, v1 } from '../state/api.ts';
import { useCluster } from '../state/cluster.ts';
import { useQuery } from '../state/query.ts';
import { href, navigate } from '../state/router.ts';
import { TaskSections } from './task.tsx';

const StackRevisions = lazy(() => import('./stack-revisions.tsx'), 'StackRevisions');
const TestStacks = lazy(() => import('../components/test-stacks.tsx'), 'TestStacks');
const StackHistory = lazy(() => import('../components/stack-history.tsx'), 'StackHistory');
const HistoryPage = lazy(() => import('../components/stack-history.tsx'), 'HistoryPage');
const TestStackDetails = lazy(() => import('../components/test-stacks.tsx'), 'TestStackDetails');

const RemovedStacks = ({ names, withoutData }: { names: string[]; withoutData: string[] }) => (
  <Card title="Removed stacks">
    <p>To start one again, go back to a point of its history, or edit its files.</p>
    <Table
      rows={names}
      id={(name) => name}
      columns={{
        Name: (name) => name,
        Data: (name) => (withoutData.includes(name) ? 'none, so it would start empty' : 'kept'),
        Actions: (name) => (
          <div class="chips">
            <HistoryLink stack={name} />
            <EditLink to="stacks" name={name} />
            <Action
              label="Delete"
              destructive
              done={`${name} is in the trash`}
              run={() => call('DELETE', v1`/stacks/${name}?volumes=true`)}
            >
              <p>Delete {name} with its files, data and backups? They stay in the trash for seven days.</p>
            </Action>
          </div>
        ),
      }}
    />
  </Card>
);

export function Stacks() {
  const query = useQuery<{ items: StackView[]; removed?: string[]; withoutData?: string[] }>('/v1/stacks');
  const { items = [], removed, withoutData = [] } = query.data ?? {};
  return (
    <>
      <Heading title="Stacks">
        <PrimaryLink to="#/deploy/compose" label="Deploy" />
      </Heading>
      <Card title="Compose projects">
        <LoadedTable
          query={query}
          rows={items}
          id={(one) => one.name}
          onPhone={['Services']}
          actions={{
            nameOf: (one) => one.name,
            of: (chosen, inRow) => <Lifecycle kind="stack" targets={chosen.map(stackTarget)} inRow={inRow} />,
          }}
          empty="No stacks yet. Deploy a Compose file to create one."
          columns={{
            Name: (one) => <Link to="stacks" name={one.name} />,
            Services: (one) => one.status,
            Revision: (one) => one.revision,
            Updated: (one) => ago(one.updatedAt),
            Source: (one) => (one.copyOf ? `test stack of ${one.copyOf}` : one.source || NONE),
          }}
        />
      </Card>
      <Repositories />
      {removed && <RemovedStacks names={removed} withoutData={withoutData} />}
      <Trash />
    </>
  );
}

type Props = { name: string; rest: string[] };

/** A stack that is removed or deleted has only the views of its files and its history. */
export function Stack({ name, rest }: Props) {
  const tasks = useCluster().tasks.filter(({ stack }) => stack === name);
  const view = tasks.some((task) => task.copyOf || task.name === rest[0]) ? undefined : rest[0];
  if (view === 'edit') return <Edit kind="stacks" name={name} />;
  if (view === 'history') return <HistoryPage name={name} />;
  if (view === 'revisions') return <StackRevisions name={name} />;
  return tasks.length > 0 ? <StackPage name={name} rest={rest} /> : <NotFound what={`stack named ${name}`} />;
}

function StackPage({ name, rest: [selected, tab = 'summary'] }: Props) {
  const path = v1`/stacks/${name}`;
  const addresses = useAddresses(6);
  const tasks = useCluster().tasks.filter(({ stack }) => stack === name);
  const task = tasks.find((one) => one.name === selected);
  const copyOf = tasks[0]?.copyOf;
  return (
    <>
      {copyOf ? (
        <>
          <Heading title={name} />
          <TestStackNotice of={copyOf} />
          <TestStackDetails name={name} stack={copyOf} />
        </>
      ) : (
        <Heading title={name}>
          <HistoryLink stack={name} />
          <EditLink to="stacks" name={name} />
          <Lifecycle kind="stack" targets={[stackTarget({ name })]} onRemoved={() => navigate('stacks')} />
        </Heading>
      )}
      {tasks.map(
        ({ name: service, update }) =>
          update &&
          update.status !== 'completed' && (
            <Notice key={service} tone={update.status === 'updating' ? 'plain' : 'warn'}>
              {service}: {update.status} {update.message && `(${update.message})`}
            </Notice>
          ),
      )}
      <Card title="Services">
        <Table
          rows={tasks}
          id={(one) => one.id}
          onPhone={['State', 'Machines', 'Would lose']}
          actions={TASK_ACTIONS}
          columns={{
            Service: (one) => (
              <a href={href('stacks', name, one.name, tab)} aria-current={one === task}>
                {one.name}
              </a>
            ),
            State: (one) => <TaskState task={one} />,
            Image: (one) => (one.image ? <TaskImage task={one} /> : one.runtime),
            Machines: (one) => one.node || NONE,
            Published: (one) => addresses(one) ?? NONE,
            'Would lose': (one) => <Exposure task={one} />,
          }}
        />
      </Card>
      {!copyOf && (
        <>
          {!task && <StackHistory stack={name} />}
          <StackGit stack={name} />
          <StackUpdates stack={name} />
          <TestStacks stack={name} />
        </>
      )}
      {task ? (
        <>
          <div class="heading">
            <h2>
              <Link to="tasks" name={task.name} />
            </h2>
            <div class="actions">
              <a href={href('stacks', name)}>Logs of all services</a>
            </div>
          </div>
          <TaskSections task={task} base={['stacks', name, task.name]} tab={tab} />
        </>
      ) : (
        <Logs name={name} path={`${path}/logs`} />
      )}
    </>
  );
}
