import { readFileSync } from 'node:fs';
import { availableParallelism } from 'node:os';
import type { Fleet } from '../../src/chaos/scenario/fleet.ts';
import { commandLine } from '../../src/chaos/scenario/hosts/processes.ts';
import type { HostLab } from '../../src/chaos/scenario/hosts/types.ts';
import { isAgentCommand } from '../../src/chaos/scenario/peer-command.ts';
import { until } from '../../src/chaos/scenario/until.ts';
import { DEFAULT_SETTINGS, isFinished } from '../../src/features/jobs/model.ts';
import type { JobDetail, JobPage, SchedulerView } from '../../src/features/jobs/schemas.ts';
import { OurCluster } from './ours.ts';
import { startNomad } from './reference/nomad.ts';
import { type BenchReport, compare, limit, limitTotal, type Series } from './report.ts';
import { type BenchContext, onHosts, repeatWarm } from './rig.ts';
import { benchCode } from './code.ts';

const TIMEOUT_MS = 600_000;
const RATE = 'short process jobs';
const START = 'submit to start';
const IDLE = 'cores not allocated under a backlog of 1 s jobs';
const MEMORY = 'largest agent with 10,000 queued';
const costAt = (queued: number): string => `CPU per job with ${queued} queued`;

async function perSecond(count: number, work: () => Promise<unknown>): Promise<number> {
  const start = performance.now();
  await work();
  return count / ((performance.now() - start) / 1000);
}

async function measureOurs(
  context: BenchContext,
  lab: HostLab,
  hosts: readonly number[],
  fleet: Fleet,
  count: number,
): Promise<Series[]> {
  const series: Series[] = [];
  const add = (metric: string, unit: string, samples: readonly number[]) =>
    series.push({ subject: 'task-org', metric, unit, samples });
  const submit = (name: string, fields: object) =>
    fleet.request('POST', '/v1/jobs?id=bench', { name, command: '/bin/true', memory: '64m', ...fields });
  const scheduler = () => fleet.request<SchedulerView>('GET', '/v1/scheduler');
  const run = async (name: string, fields: object = {}): Promise<JobDetail> => {
    await submit(name, fields);
    const job = await until(`${name} has finished`, TIMEOUT_MS, async () => {
      const now = await fleet.request<JobDetail>('GET', `/v1/jobs/${name}?waitMs=5000`);
      return isFinished(now) && now;
    });
    if (job.state !== 'succeeded') throw new Error(`${job.name} ${job.state}: ${job.reason}`);
    return job;
  };
  add(
    RATE,
    '1/s',
    await repeatWarm(context, RATE, context.trials, (n) => perSecond(count, () => run(`rate${n}`, { array: count }))),
  );
  add(
    START,
    'ms',
    await repeatWarm(context, START, 5 * context.trials, (n) =>
      run(`one${n}`).then((job) => Number(job.startedAt) - job.submittedAt),
    ),
  );

  const cores = (await scheduler()).machines.reduce((sum, { cpus }) => sum + Math.floor(cpus), 0);
  await run('backlog', { array: Math.min(1000, cores * 4 * context.trials), command: 'sleep 1' });
  const { items } = await fleet.request<JobPage>('GET', '/v1/jobs?prefix=backlog');
  const placed = items.map((job) => Number(job.placedAt));
  const [from, to] = [Math.min(...placed), Math.max(...placed)];
  const heldMs = items.reduce((sum, job) => sum + Math.min(to, Number(job.finishedAt)) - Number(job.placedAt), 0);
  add(IDLE, '%', [100 * (1 - heldMs / (cores * (to - from)))]);

  const agents = hosts.flatMap((host) => lab.pids(host)).filter((pid) => isAgentCommand(commandLine(pid)));
  const cpuMs = () => hosts.reduce((sum, host) => sum + lab.cpuSeconds(host).daemons * 1000, 0);
  const finishedAfter = async (more: number): Promise<number> => {
    const target = (await scheduler()).finished + more;
    return await until(
      'jobs finish',
      TIMEOUT_MS,
      () => scheduler().then(({ finished }) => finished >= target && finished),
      100,
    );
  };
  for (const queued of [1000, 10_000]) {
    await submit(`queue${queued}`, { array: queued - (await scheduler()).queued });
    const [jobsBefore, cpuBefore] = [await finishedAfter(3 * cores), cpuMs()];
    const done = (await finishedAfter(count)) - jobsBefore;
    add(costAt(queued), 'ms', [(cpuMs() - cpuBefore) / done]);
  }
  const rssMb = (pid: number) =>
    (Number(/VmRSS:\s+(\d+)/.exec(readFileSync(`/proc/${pid}/status`, 'utf8'))?.[1]) * 1024) / 1e6;
  add(MEMORY, 'MB', [Math.max(...agents.map(rssMb))]);
  return series;
}

/** Batch jobs beside Nomad, with xargs -P as the upper bound. `--trials 1` also uses fewer jobs. */
export async function benchJobs(context: BenchContext): Promise<BenchReport> {
  const hosts = context.hosts ?? 3;
  const count = context.trials === 1 ? 60 : 500;
  const series: Series[] = [];
  if (context.sides.has('ours'))
    await onHosts(context, hosts, false, async (lab, all) => {
      const cluster = new OurCluster(lab, all);
      try {
        await cluster.form();
        if (context.trials > 1) await cluster.lastingMaster();
        series.push(...(await measureOurs(context, lab, all, cluster.fleet, count)));
      } finally {
        cluster.close();
      }
    });
  if (context.sides.has('reference'))
    await onHosts(context, hosts, false, async (lab, all) => {
      const measure = async (subject: string, work: (round: number) => Promise<unknown>) =>
        series.push({
          subject,
          metric: RATE,
          unit: '1/s',
          samples: await repeatWarm(context, subject, context.referenceTrials, (n) => perSecond(count, () => work(n))),
        });
      await measure('xargs -P', () =>
        lab.run(1, ['sh', '-c', `seq ${count} | xargs -n1 -P${hosts * availableParallelism()} /bin/true`]),
      );
      const runOnNomad = await startNomad(lab, all);
      await measure('nomad', (n) => runOnNomad(`rate${n}`, count));
    });
  const find = (metric: string, subject = 'task-org') =>
    series.find((one) => one.subject === subject && one.metric === metric);
  const samplesOf = (metric: string) => find(metric)?.samples ?? [];
  const atMost = (metric: string, allowed: number) =>
    find(metric) && limitTotal(metric, Math.max(...samplesOf(metric)), allowed);
  const comparisons = [
    compare('jobs per second: nomad', find(RATE), find(RATE, 'nomad'), 'larger', 2),
    compare('jobs per second: xargs -P', find(RATE), find(RATE, 'xargs -P'), 'larger'),
    find(START) && limit(START, samplesOf(START), DEFAULT_SETTINGS.waitTimeMs + 100),
    atMost(IDLE, 10),
    atMost(costAt(10_000), Math.max(...samplesOf(costAt(1000))) / 0.8),
    atMost(MEMORY, 300),
  ];
  const code = context.sides.has('ours') ? await benchCode(context) : { setting: [], series: [], comparisons: [] };
  return {
    name: 'jobs',
    setting: [
      `${hosts} hosts of one machine; ${count} runs of /bin/true, one core each, submitted in one request`,
      ...code.setting,
    ],
    series: [...series, ...code.series],
    comparisons: [...comparisons, ...code.comparisons].filter((one) => one !== undefined),
  };
}
