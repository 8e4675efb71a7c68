import { useMemo } from 'preact/hooks';
import { buildReport, METRICS, type StrategyReport } from '../../features/jobs/client.ts';
import type { JobDetail, JobPage, JobView, SchedulerView, ScheduleView } from '../../features/jobs/schemas.ts';
import { Chart } from '../components/chart.tsx';
import { Action, Choice, Search } from '../components/forms.tsx';
import { Badge, Card, Facts, Heading, Link, Loaded, Stat } from '../components/layout.tsx';
import { Logs } from '../components/logs.tsx';
import { Table } from '../components/table.tsx';
import { ago, bytes, count, dateTime, duration, matches, NONE, percent } from '../format.ts';
import { call, v1 } from '../state/api.ts';
import { useQuery } from '../state/query.ts';
import { useParam } from '../state/router.ts';

const TITLES = { waitMs: 'Wait time', runMs: 'Run time', totalMs: 'Total time' };
const PERCENTILES = Array.from({ length: 101 }, (_, i) => i);
const runTime = ({ startedAt, finishedAt }: JobView): string =>
  duration(startedAt && finishedAt && finishedAt - startedAt);

async function loadAll(path: string, signal: AbortSignal): Promise<JobView[]> {
  const jobs: JobView[] = [];
  for (let after: string | null = '0-0'; after !== null; ) {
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
  const jobs = useQuery('/v1/jobs', { load: loadAll, everyMs: 3000 });
  const schedules = useQuery<{ items: ScheduleView[] }>('/v1/job-schedules', { everyMs: 5000 }).data?.items ?? [];
  const [search, setSearch] = useParam('q');
  return (
    <>
      <Heading title="Jobs" />
      {scheduler && (
        <div class="stats">
          <Stat label="Queued" value={scheduler.queued} />
          <Stat label="Running" value={scheduler.running} />
          <Stat label="Finished" value={scheduler.finished} />
          <Stat label="Strategy" value={scheduler.strategy} />
        </div>
      )}
      <Card title="Queue" actions={<Search label="Search name or state" value={search} onChange={setSearch} />}>
        <Loaded query={jobs}>
          {(all) => (
            <Table
              rows={[
                ...all.filter((job) => job.finishedAt === null),
                ...all.filter((job) => job.finishedAt !== null).reverse(),
              ].filter((job) => matches(search, job.name, job.state))}
              pageSize={15}
              empty={search ? 'No job matches.' : 'No jobs yet. Submit one with task-org job submit.'}
              columns={{
                Name: (job) => <Link to="jobs" name={job.name} />,
                State: (job) => (
                  <>
                    <Badge state={job.state} /> <small>{job.reason}</small>
                  </>
                ),
                Priority: (job) => job.priority,
                Attempts: (job) => job.attempts,
                Submitted: (job) => ago(job.submittedAt),
                'Run time': runTime,
              }}
            />
          )}
        </Loaded>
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

export function Job({ name }: { name: string }) {
  const query = useQuery<JobDetail>(v1`/jobs/${name}`);
  const [task, setTask] = useParam('task', query.data?.tasks[0]?.name);
  return (
    <Loaded query={query}>
      {(job) => (
        <>
          <Heading title={name} state={job.state}>
            {job.finishedAt === null && (
              <Action label="Cancel job" done="Job cancelled" run={() => call('POST', v1`/jobs/${name}/cancel`)}>
                <p>Cancel {name}?</p>
              </Action>
            )}
          </Heading>
          <Card title="Details">
            <Facts
              items={{
                Submitted: dateTime(job.submittedAt),
                'Run time': runTime(job),
                Attempts: job.attempts,
                Strategy: job.strategy,
                Reason: job.reason,
              }}
            />
            <Table
              rows={job.tasks}
              columns={{
                Task: (one) => one.name,
                State: (one) => <Badge state={one.state} />,
                Machine: (one) => <Link to="machines" name={one.node} />,
                Cores: (one) => one.cpus,
                Memory: (one) => bytes(one.memoryBytes),
                'Exit code': (one) => one.exitCode ?? NONE,
              }}
            />
          </Card>
          {job.placedAt !== null && (
            <Logs key={job.attempts} path={v1`/jobs/${job.name}/logs?task=${task}`}>
              <Choice label="Task" value={task} onChange={setTask} options={job.tasks.map((one) => one.name)} />
            </Logs>
          )}
        </>
      )}
    </Loaded>
  );
}
