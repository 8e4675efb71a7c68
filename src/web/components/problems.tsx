import { useState } from 'preact/hooks';
import type { CapacityView } from '#features/cluster/capacity/model.ts';
import {
  type Problem,
  type ProblemLine,
  problemLines,
  problemsOf,
  problemsShown,
} from '#features/monitoring/status/text.ts';
import { connectionError, useCluster } from '../state/cluster.ts';
import { useQuery } from '../state/query.ts';
import { href } from '../state/router.ts';
import { useStore } from '../state/store.ts';
import { Card, Notice } from './layout.tsx';
import { LostWritesActions } from './lost-writes.tsx';

/** The title of each kind, and the view that explains or mends it. */
const SUBJECTS: Record<Problem['kind'], [title: string, route: (name: string) => string[]]> = {
  cluster: ['Cluster', () => ['machines']],
  machine: ['Machine', (name) => ['machines', name]],
  task: ['Task', (name) => ['tasks', name, 'why']],
  data: ['Data of', (name) => ['tasks', name, 'backups']],
  'lost-writes': ['Lost writes of', (name) => ['tasks', name, 'backups']],
  image: ['Image', () => ['images']],
  offsite: ['Off-site snapshot', () => ['offsite']],
  domain: ['Domain', () => ['domains']],
  update: ['Update of', (name) => ['stacks', name]],
  check: ['Check of', (name) => ['stacks', name]],
  git: ['Git:', () => ['stacks']],
  capacity: ['Not enough room', () => ['machines']],
};

function Item({ kind, name, title, problem, next, effect, severity }: ProblemLine) {
  const [subject, route] = SUBJECTS[kind];
  const isAdopting = useCluster().tasks.some((task) => task.name === name && task.state === 'copying');
  const isNextLinked = ['domain', 'update', 'lost-writes'].includes(kind) || (kind === 'task' && !isAdopting);
  return (
    <li>
      <a href={href(...route(name))}>{`${subject} ${title}`.trim()}</a>
      <p>{problem}</p>
      {effect && <p>{`${severity}: ${effect}`}</p>}
      {kind === 'lost-writes' && <LostWritesActions task={name} />}
      {!isNextLinked && <small>Next: {next}</small>}
    </li>
  );
}

/** The problems of `task-org status`, computed in the browser from the updates that all tabs share. */
export function Problems() {
  const cluster = useCluster();
  const query = useQuery<CapacityView>('/v1/cluster/capacity', { everyMs: 10_000 });
  const error = useStore(connectionError) ?? query.error;
  const [showsAll, setShowsAll] = useState(false);
  const capacity = cluster.quorum.ok ? query.data : undefined;
  const all = problemLines(problemsOf(cluster, cluster.nodes, { ...cluster, items: cluster.tasks }, capacity));
  const first = problemsShown(all);
  const toggle = all.length > first.length && (
    <button type="button" onClick={() => setShowsAll(!showsAll)}>
      {showsAll ? 'Show fewer' : `Show all ${all.length}`}
    </button>
  );
  const verdict =
    cluster.nodes.length === 1 ? 'No problem found, but one machine cannot fail over.' : 'No problem found.';
  return (
    <>
      {error && <Notice>The check for problems failed, so some may be missing here.</Notice>}
      {all.length > 0 ? (
        <Card title="Problems" actions={toggle}>
          <ul class="findings warn">
            {(showsAll ? all : first).map((one, i) => (
              <Item key={`${one.kind}/${one.name}/${i}`} {...one} />
            ))}
          </ul>
        </Card>
      ) : (
        !error && <Notice tone="plain">{cluster.hasReports && capacity ? verdict : 'Checking for problems…'}</Notice>
      )}
      {capacity?.lopsided && (
        <Notice tone="plain">
          The cluster is lopsided: {capacity.lopsided.problem}. To even that out, run{' '}
          <code>{capacity.lopsided.remedy}</code>
        </Notice>
      )}
    </>
  );
}
