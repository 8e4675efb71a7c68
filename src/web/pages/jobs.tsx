import { useMemo } from 'preact/hooks';
import { buildReport, METRICS, type StrategyReport } from '#features/compute/jobs/client.ts';
import type { JobPage, JobView, SchedulerView, ScheduleView } from '#features/compute/jobs/schemas.ts';
import { Search } from '../components/forms.tsx';
import { Card, Heading, Link, PrimaryLink, Stat, StateWithReason } from '../components/layout.tsx';
import { lazy } from '../components/lazy.tsx';
import { LoadedTable, Table } from '../components/table.tsx';
import { ago, count, dateTime, duration, matches, NONE, percent } from '../format.ts';
import { call } from '../state/api.ts';
import { useList, useQuery } from '../state/query.ts';
import { useParam } from '../state/router.ts';

const Chart = lazy(() => import('../components/chart.tsx'), 'Chart');
const TITLES = { waitMs: 'Wait time', runMs: 'Run time', totalMs: 'Total time' };
/** A longer one takes several requests, and is refreshed less often. */
const LONG_QUEUE = 2000;
const PERCENTILES = Array.from({ length: 101 }, (_, i) => i);
export const runTime = ({ startedAt, finishedAt }: JobView): string =>
  duration(startedAt && finishedAt && finishedAt - startedAt);

/** Unfinished jobs first, then the newest. An array is one row, in the state that its own page shows. */
function rowsOf(jobs: JobView[]): JobView[] {
  const rows = [...Map.groupBy(jobs, (job) => job.submission)].map(([name, members]): JobView => {
    const byState = Map.groupBy(members, (job) => job.state);
    const [shown = members.find((job) => job.state !== 'succeeded') ?? (members[0] as JobView)] =
      byState.get('running') ?? byState.get('queued') ?? [];
    if (shown.name === name) return shown;
    const starts = members.flatMap((job) => job.startedAt ?? []);
    return {
      ...shown,
      name,
      reason: `array: ${[...byState].map(([state, some]) => `${some.length.toLocaleString()} ${state}`).join(', ')}`,
      attempts: members.reduce((sum, job) => sum + job.attempts, 0),
      startedAt: starts.length > 0 ? Math.min(...starts) : null,
      finishedAt: shown.finishedAt && Math.max(...members.map((job) => job.finishedAt ?? 0)),
    };
  });
  return [...rows.filter((job) => job.finishedAt === null), ...rows.filter((job) => job.finishedAt !== null).reverse()];
}

async function loadAll(path: string, signal: AbortSignal): Promise<JobView[]> {
  const jobs: JobView[] = [];
  for (let after: string | null = '0-0'; after !== null;) {
    const page: JobPage = await call('GET', `${path}?after=${after}`, undefined, signal);
    jobs.push(...page.items);
    after = page.next;
  }
  return jobs;
}

const HeatMap = ({ report }: { report: StrategyReport }) => (
  <figure>
    <figcaption>
      {report.strategy}: {count(report.jobs, 'job')} held {percent(report.utilisation)} of the cores over{' '}
      {duration(report.makespanMs)}
    </figcaption>
    {report.heatMap.map(({ node, shares }) => (
      <div class="heat" key={node}>
        <small>{node}</small>
        {[...shares.entries()].map(([slice, share]) => (
          <i key={slice} title={percent(share)} style={{ opacity: 0.06 + share * 0.94 }} />
        ))}
      </div>
    ))}
  </figure>
);

function Plots({ jobs, machines }: { jobs: JobView[]; machines: SchedulerView['machines'] }) {
  const { strategies } = useMemo(
    () => buildReport(jobs, new Map(machines.map(({ name, cpus }) => [name, cpus]))),
    [jobs, machines],
  );
  if (strategies.length === 0) return null;
  return (
    <Card title="Finished jobs by strategy">
      <div class="charts">
        {METRICS.map((metric) => (
          <Chart
            key={metric}
            title={`${TITLES[metric]} by percentile`}
            x={PERCENTILES}
            xLabel="Percentile"
            format={duration}
            series={Object.fromEntries(strategies.map((one) => [one.strategy, [...one[metric].percentiles]]))}
          />
        ))}
      </div>
      {strategies.map((one) => (
        <HeatMap key={one.strategy} report={one} />
      ))}
    </Card>
  );
}

export function Jobs() {
  const { data: scheduler } = useQuery<SchedulerView>('/v1/scheduler', { everyMs: 2000 });
  const isLong = scheduler !== undefined && scheduler.queued + scheduler.finished > LONG_QUEUE;
  const jobs = useQuery('/v1/jobs', { load: loadAll, everyMs: isLong ? 15_000 : 3000 });
  const rows = useMemo(() => rowsOf(jobs.data ?? []), [jobs.data]);
  const schedules = useList<ScheduleView>('/v1/job-schedules', { everyMs: 5000 }).items;
  const [search, setSearch] = useParam('q');
  return (
    <>
      <Heading title="Jobs">
        <PrimaryLink to="#/deploy/job" label="Submit a job" />
      </Heading>
      {scheduler && (
        <div class="stats">
          <Stat label="Queued" value={scheduler.queued.toLocaleString()} />
          <Stat label="Running" value={scheduler.running.toLocaleString()} />
          <Stat label="Finished" value={scheduler.finished.toLocaleString()} />
          <Stat label="Strategy" value={scheduler.strategy} />
        </div>
      )}
      <Card title="Queue" actions={<Search label="Search name or state" value={search} onChange={setSearch} />}>
        <LoadedTable
          query={jobs}
          rows={rows.filter((job) => matches(search, job.name, job.state, job.reason))}
          pageSize={15}
          empty={search ? 'No job matches.' : 'No jobs yet.'}
          columns={{
            Name: (job) => <Link to="jobs" name={job.name} />,
            State: StateWithReason,
            Priority: (job) => job.priority,
            Attempts: (job) => job.attempts,
            Submitted: (job) => ago(job.submittedAt),
            'Run time': runTime,
          }}
        />
      </Card>
      {jobs.data && scheduler && <Plots jobs={jobs.data} machines={scheduler.machines} />}
      {schedules.length > 0 && (
        <Card title="Schedules">
          <Table
            rows={schedules}
            columns={{
              Name: (one) => one.name,
              Next: (one) => (one.nextAt ? dateTime(one.nextAt) : NONE),
              'Last job': (one) => <Link to="jobs" name={one.lastJob} />,
              Note: (one) => one.note,
            }}
          />
        </Card>
      )}
    </>
  );
}
