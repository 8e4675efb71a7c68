import { replicationProblems, taskLosesNothing, worstReplication } from '#features/data/replication/text.ts';
import type { TaskView } from '#services/api/schemas.ts';
import type { WhatIfView } from '#services/api/schemas-data.ts';
import { age, duration } from '../format.ts';
import { v1 } from '../state/api.ts';
import { useCluster } from '../state/cluster.ts';
import { useQuery } from '../state/query.ts';
import { Link, Loaded, Notice, type Tone } from './layout.tsx';
import { Table } from './table.tsx';

/** What a task loses if its machine dies now. */
export function exposureOf(task: TaskView): { tone: Tone; text: string } {
  const { data, unprotected = [], group, state } = task;
  const replication = worstReplication(task);
  if (task.copyOf) return { tone: 'plain', text: 'only a test stack' };
  if (task.shareProblems?.[0]) return { tone: 'bad', text: task.shareProblems[0] };
  if (task.noDataYet) return { tone: 'plain', text: 'nothing: it has never run' };
  if (unprotected.length > 0) return { tone: 'bad', text: `all of ${unprotected.join(', ')}: no backup` };
  if (task.hostPaths) return { tone: 'bad', text: `all of ${task.hostPaths.join(', ')}: no backup elsewhere` };
  const own = task.slots.flatMap(({ containerData = [] }) => containerData);
  if (own.length > 0) return { tone: 'bad', text: `all of ${[...new Set(own)].join(', ')}: outside its volumes` };
  if (data?.outOfReach)
    return { tone: 'bad', text: `its history, which is out of reach on ${data.outOfReach.nodes.join(', ')}` };
  const [onHost] = (task.hostPathBackups ?? []).toSorted(
    (a, b) => (a.data.recoveryPointAt ?? 0) - (b.data.recoveryPointAt ?? 0),
  );
  // Anything worse in its volumes comes first.
  if (onHost && (!data || taskLosesNothing(task))) {
    const { error, overdue, recoveryPointAt } = onHost.data;
    const lost = recoveryPointAt === null ? 'all' : `last ${age(recoveryPointAt)} of writes`;
    const text = `${lost} in ${onHost.path}${error && `: ${error}`}`;
    return { tone: recoveryPointAt === null ? 'bad' : error || overdue ? 'warn' : 'good', text };
  }
  const backupProblem = data?.error || (data?.overdue ? 'its backup is overdue' : '');
  if (taskLosesNothing(task)) {
    const problem = task.slots.flatMap((slot) => (slot.replication ? replicationProblems(slot.replication) : []))[0];
    const caveat = problem ?? backupProblem;
    return { tone: caveat ? 'warn' : 'good', text: `unflushed writes${caveat ? `; ${caveat}` : ''}` };
  }
  if (!data && !group && task.shares)
    return {
      tone: 'plain',
      text: `unflushed writes on ${[...new Set(task.shares.map(({ share }) => share))].join(', ')}`,
    };
  if (!data) return { tone: 'plain', text: group ? `see ${group}` : 'no volumes' };
  if (data.recoveryPointAt === null || data.copies === 0)
    return { tone: 'bad', text: 'everything: no backup elsewhere' };
  // The confirmation may be seconds old, and the task may have started since.
  if (data.final && ['stopped', 'finished', 'failed'].includes(state)) return { tone: 'good', text: 'nothing' };
  // Its final backup failed, or the machine that could tell does not answer.
  if (['stopping', 'stopped', 'finished', 'lost'].includes(state))
    return { tone: 'warn', text: `any writes after its backup of ${age(data.recoveryPointAt)} ago` };
  const text = `last ${age(data.recoveryPointAt)} of writes`;
  if (replication) return { tone: 'warn', text: `${text}: no second copy is in sync` };
  return backupProblem ? { tone: 'warn', text: `${text}: ${backupProblem}` } : { tone: 'good', text };
}

export function Exposure({ task }: { task: TaskView }) {
  const { tone, text } = exposureOf(task);
  return <span class={`tinted ${tone}`}>{text}</span>;
}

/** What would become of a chain or strategy. */
function Plan({ plan }: { plan: NonNullable<WhatIfView['plans']>[number] }) {
  const { kind, name, architecture, state, reason, replicas } = plan;
  const places = replicas.map(
    (one) => `${one.name}${one.variant ? ` (${one.variant})` : ''} on ${one.node ?? 'no machine'}`,
  );
  const outcome = state === 'healthy' ? 'keep running' : `be ${state}`;
  return (
    <Notice tone={state === 'down' ? 'bad' : state === 'healthy' ? 'plain' : 'warn'}>
      {kind === 'chain' ? 'Chain' : 'Strategy'} <Link to={kind === 'chain' ? 'chains' : 'strategies'} name={name} />{' '}
      would {outcome}
      {state !== 'down' && `${architecture ? ` as ${architecture}` : ''}, with ${[...new Set(places)].join(', ')}`}
      {reason ? `: ${reason}` : '.'}
    </Notice>
  );
}

export function WhatIf({ node }: { node: string }) {
  const { tasks } = useCluster();
  const query = useQuery<WhatIfView>(v1`/nodes/${node}/what-if`, { everyMs: 3000 });
  return (
    <Loaded query={query}>
      {({ majority, items, yields = [], plans = [], onlyThere, soleImages = [] }) => (
        <>
          {!majority && <Notice>Without {node}, the cluster would lose its quorum.</Notice>}
          {onlyThere.length > 0 && (
            <Notice>
              Only {node} has the data of {onlyThere.join(', ')}.
            </Notice>
          )}
          {soleImages.length > 0 && (
            <Notice>
              Only {node} has these images or can pull them: {soleImages.map(({ image }) => image).join(', ')}.
            </Notice>
          )}
          {plans.map((plan) => (
            <Plan key={`${plan.kind}/${plan.name}`} plan={plan} />
          ))}
          <Table
            rows={items}
            pageSize={8}
            empty={`No task runs on ${node}.`}
            columns={{
              Task: (loss) => <Link to="tasks" name={loss.task} />,
              'Would lose': (loss) => {
                if (loss.data === 'only-there')
                  return <span class="tinted bad">everything: its data is only there</span>;
                const paths = [...(loss.hostPaths ?? []), ...(loss.containerData ?? [])];
                if (paths.length > 0) return <span class="tinted bad">all of {paths.join(', ')}</span>;
                if (loss.data === 'in-sync' && !loss.hostPathBackups) return <span class="tinted good">nothing</span>;
                const task = tasks.find(({ name }) => name === loss.task);
                return task && <Exposure task={task} />;
              },
              'Moves to': ({ runsOn, replacement, reason }) =>
                runsOn === null ? `nowhere: ${reason}` : `${runsOn}${replacement ? `, as ${replacement}` : ''}`,
              'Back in': (loss) => duration(loss.expectedMs),
            }}
          />
          {yields.length > 0 && (
            <Table
              rows={yields}
              pageSize={8}
              columns={{
                'Would yield': (one) => <Link to="tasks" name={one.task} />,
                On: (one) => one.node,
                To: (one) => one.yieldsTo,
                'Moves to': (one) => one.runsOn ?? `nowhere: ${one.reason}`,
              }}
            />
          )}
        </>
      )}
    </Loaded>
  );
}
