import type { Failover } from '#features/monitoring/web-page/client.ts';
import { hasLostWrites } from '#services/api/lost-writes-text.ts';
import type { TaskDataView } from '#services/api/schemas-data.ts';
import { ago, count, duration } from '../format.ts';
import { useCluster } from '../state/cluster.ts';
import { href } from '../state/router.ts';
import { Card, Link } from './layout.tsx';

/** The tasks that left one machine within this time belong to one failover. */
const SAME_FAILOVER_MS = 600_000;
const RECORD_SHOWN_MS = 7 * 86_400_000;

type Recorded = NonNullable<TaskDataView['lastFailover']> & { readonly task: string };

function Subject({ step: { task, chain, strategy } }: { step: Failover['steps'][number] }) {
  if (task) return <a href={href('tasks', task, 'why')}>{task}</a>;
  if (chain)
    return (
      <>
        chain <Link to="chains" name={chain} />
      </>
    );
  return strategy ? (
    <>
      strategy <Link to="strategies" name={strategy} />
    </>
  ) : null;
}

function Timeline({ failover: { node, at, steps, replicas, recovered } }: { failover: Failover }) {
  const outcome = replicas === 0 ? 'no task had to move' : `${recovered} of ${count(replicas, 'replica')} back`;
  const losing = useCluster().tasks.filter(({ data }) =>
    hasLostWrites(data?.lostWrites?.filter((one) => one.node === node)),
  );
  const loss = losing.length > 0 ? `, but ${count(losing.length, 'task')} lost writes` : '';
  return (
    <Card
      title={`Failover of ${node}`}
      actions={
        <>
          <small>{ago(at)}</small>
          <span role="status" class={`badge ${recovered === replicas && !loss ? 'good' : 'warn'}`}>
            {outcome + loss}
          </span>
        </>
      }
    >
      <ol class="timeline">
        {[...steps.entries()].map(([i, step]) => (
          <li key={i}>
            <time>+{duration(step.at - at)}</time>
            <div>
              <Subject step={step} /> {step.text}
            </div>
          </li>
        ))}
      </ol>
    </Card>
  );
}

function describeLoss({ source, missingSeconds }: Recorded): string {
  if (missingSeconds === 0) return 'lost nothing';
  if (source === 'empty') return 'started with no data';
  return missingSeconds === null ? 'lost the writes since its last backup' : `lost up to ${missingSeconds} s of writes`;
}

function RecordedFailover({ last, all }: { last: Recorded; all: readonly Recorded[] }) {
  const moved = all.filter((one) => one.previousNode === last.previousNode && last.at - one.at < SAME_FAILOVER_MS);
  return (
    <Card title={`Failover of ${last.previousNode}`} actions={<small>{ago(last.at)}</small>}>
      <ol class="timeline">
        {moved.map((one) => (
          <li key={one.task}>
            <time>{ago(one.at)}</time>
            <div>
              <a href={href('tasks', one.task, 'why')}>{one.task}</a> continued on {one.node}, and {describeLoss(one)}
            </div>
          </li>
        ))}
      </ol>
    </Card>
  );
}

/** What this peer saw of the last failover. If it was away itself, or has restarted since, the records stand in. */
export function LastFailover() {
  const { failover, tasks } = useCluster();
  const all = tasks.flatMap(({ name, data }) => (data?.lastFailover ? { ...data.lastFailover, task: name } : []));
  const [last] = all.filter(({ at }) => Date.now() - at < RECORD_SHOWN_MS).sort((a, b) => b.at - a.at);
  if (last && (!failover || (failover.node !== last.previousNode && failover.at < last.at)))
    return <RecordedFailover last={last} all={all} />;
  return failover && <Timeline failover={failover} />;
}
