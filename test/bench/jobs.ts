import { readFileSync } from 'node:fs';
import { availableParallelism } from 'node:os';
import { join } from 'node:path';
import { readText } from '#adapters/host/sysfs.ts';
import type { Fleet } from '#test/fixtures/fleet.ts';
import { commandLine } from '#chaos/scenario/hosts/processes.ts';
import type { HostLab } from '#test/fixtures/host-lab.ts';
import { isAgentCommand } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import { DEFAULT_SETTINGS, isFinished } from '#features/compute/jobs/model.ts';
import type { JobDetail, JobPage, SchedulerView } from '#features/compute/jobs/schemas.ts';
import { OurCluster } from './ours.ts';
import { startNomad } from './reference/nomad.ts';
import { requireSlurm, type Slurm, startSlurm } from './reference/slurm.ts';
import { atLeast, type BenchReport, compare, limit, limitTotal, type Series } from './report.ts';
import { type BenchContext, inTurn, onHosts, repeatWarm } from './rig.ts';
import { benchCode } from './code.ts';

export const JOBS_PARTS = ['rate', 'slurm', 'queue', 'nomad', 'code'];

/** Per trial. The agents' code is still being compiled during the first hundreds. */
const JOBS = 1000;
const TARGET_PER_SECOND = 300;
const CODE_TRIALS = 20;
const TIMEOUT_MS = 600_000;
const RATE = 'short process jobs';
const COST = 'CPU per job';
const START = 'submit to start';
const IDLE = 'cores not allocated under a backlog of 1 s jobs';
const MEMORY = 'largest agent with 10,000 queued';
const costAt = (queued: number): string => `CPU per job with ${queued} queued`;

async function perSecond(count: number, work: () => Promise<unknown>): Promise<number> {
  const start = performance.now();
  await work();
  return count / ((performance.now() - start) / 1000);
}

const submitTo = (fleet: Fleet, name: string, fields: object) =>
  fleet.request('POST', '/v1/jobs?id=bench', { name, command: '/bin/true', memory: '64m', ...fields });

async function runOn(fleet: Fleet, name: string, fields: object = {}): Promise<JobDetail> {
  await submitTo(fleet, name, fields);
  const job = await until(`${name} has finished`, TIMEOUT_MS, async () => {
    const now = await fleet.request<JobDetail>('GET', `/v1/jobs/${name}?waitMs=5000`);
    return isFinished(now) && now;
  });
  if (job.state !== 'succeeded') throw new Error(`${job.name} ${job.state}: ${job.reason}`);
  return job;
}

const cpuMsOf = (lab: HostLab, hosts: readonly number[]): number =>
  hosts.reduce((sum, host) => sum + lab.cpuSeconds(host).daemons * 1000, 0);

type Measurement = (
  context: BenchContext,
  lab: HostLab,
  hosts: readonly number[],
  fleet: Fleet,
  count: number,
  slurm?: Slurm,
) => Promise<Series[]>;

/** A job that appends its index to a file of its host, which shows that it ran whatever its scheduler reports. */
const witness = (lab: HostLab, name: string, index: string): string => `echo $${index} >>${lab.homeInside}/${name}.ran`;

const indicesRun = (lab: HostLab, hosts: readonly number[], name: string): string[] =>
  hosts.flatMap((host) => readText(join(lab.paths(host).home, `${name}.ran`))?.split('\n') ?? []).filter(Boolean);

const measureRate: Measurement = async (context, lab, hosts, fleet, count, slurm) => {
  const costs = new Map<string, number[]>();
  const contender = (subject: string, trials: number, runArray: (name: string) => Promise<unknown>) => ({
    subject,
    trials,
    trial: async (round: number): Promise<number> => {
      const name = `${subject.split(' ')[0]}${round}`;
      const before = cpuMsOf(lab, hosts);
      const rate = await perSecond(count, () => runArray(name));
      if (round >= 0) costs.set(subject, [...(costs.get(subject) ?? []), (cpuMsOf(lab, hosts) - before) / count]);
      const ran = indicesRun(lab, hosts, name).map(Number);
      if (ran.length !== count || !ran.sort((a, b) => a - b).every((index, i) => index === i))
        throw new Error(
          `${subject} did not run each of ${count} jobs once: ${ran.length} runs, ${new Set(ran).size} jobs`,
        );
      return rate;
    },
  });
  const referenceTrials = context.sides.has('reference') ? context.referenceTrials : 0;
  const slots = hosts.length * availableParallelism();
  const rates = await inTurn(context, [
    contender('task-org', context.sides.has('ours') ? context.trials : 0, (name) =>
      runOn(fleet, name, { array: count, command: ['/bin/sh', '-c', witness(lab, name, 'TASKORG_ARRAY_INDEX')] }),
    ),
    contender('slurm', slurm ? referenceTrials : 0, async (name) => {
      await slurm?.submit(count, witness(lab, name, 'SLURM_ARRAY_TASK_ID'));
      // Asking Slurm all the time would slow it down.
      await until('Slurm has run the jobs', TIMEOUT_MS, async () => indicesRun(lab, hosts, name).length >= count, 50);
      await until('Slurm has ended the jobs', TIMEOUT_MS, async () => slurm?.isIdle(), 20);
    }),
    contender('xargs -P', referenceTrials, (name) =>
      lab.run(1, ['sh', '-c', `seq 0 ${count - 1} | xargs -n1 -P${slots} /bin/sh -c '${witness(lab, name, '0')}'`]),
    ),
  ]);
  return [
    ...Array.from(rates, ([subject, samples]) => ({ subject, metric: RATE, unit: '1/s', samples })),
    ...Array.from(costs, ([subject, samples]) => ({ subject, metric: COST, unit: 'ms', samples })),
  ];
};

const measureQueue: Measurement = async (context, lab, hosts, fleet, count) => {
  const series: Series[] = [];
  const add = (metric: string, unit: string, samples: readonly number[]) =>
    series.push({ subject: 'task-org', metric, unit, samples });
  const scheduler = () => fleet.request<SchedulerView>('GET', '/v1/scheduler');
  add(
    START,
    'ms',
    await repeatWarm(context, START, 5 * context.trials, (n) =>
      runOn(fleet, `one${n}`).then((job) => Number(job.startedAt) - job.submittedAt),
    ),
  );

  const cores = (await scheduler()).machines.reduce((sum, { cpus }) => sum + Math.floor(cpus), 0);
  await runOn(fleet, 'backlog', { array: Math.min(1000, cores * 4 * context.trials), command: 'sleep 1' });
  const { items } = await fleet.request<JobPage>('GET', '/v1/jobs?prefix=backlog');
  const placed = items.map((job) => Number(job.placedAt));
  const [from, to] = [Math.min(...placed), Math.max(...placed)];
  const busyMs = items.reduce((sum, job) => sum + Math.min(to, Number(job.finishedAt)) - Number(job.placedAt), 0);
  add(IDLE, '%', [100 * (1 - busyMs / (cores * (to - from)))]);

  const agents = hosts.flatMap((host) => lab.pids(host)).filter((pid) => isAgentCommand(commandLine(pid)));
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
    await submitTo(fleet, `queue${queued}`, { array: queued - (await scheduler()).queued });
    const [jobsBefore, cpuBefore] = [await finishedAfter(3 * cores), cpuMsOf(lab, hosts)];
    const done = (await finishedAfter(count)) - jobsBefore;
    add(costAt(queued), 'ms', [(cpuMsOf(lab, hosts) - cpuBefore) / done]);
  }
  const rssMb = (pid: number) =>
    (Number(/VmRSS:\s+(\d+)/.exec(readFileSync(`/proc/${pid}/status`, 'utf8'))?.[1]) * 1024) / 1e6;
  add(MEMORY, 'MB', [Math.max(...agents.map(rssMb))]);
  return series;
};

/** Batch jobs beside Slurm and Nomad, with xargs -P as the upper bound. */
export async function benchJobs(context: BenchContext): Promise<BenchReport> {
  const hosts = context.hosts ?? 3;
  const count = Math.ceil(JOBS * context.scale);
  const parts = context.parts ?? JOBS_PARTS;
  const hasOurs = context.sides.has('ours');
  const hasSlurm = context.sides.has('reference') && parts.includes('slurm');
  if (hasSlurm) requireSlurm();
  let slurm: Slurm | undefined;
  const series: Series[] = [];
  if (parts.some((part) => part !== 'code'))
    await onHosts(context, hosts, false, async (lab, all) => {
      const cluster = new OurCluster(lab, all);
      try {
        if (hasOurs) await cluster.form().then(() => cluster.lastingMaster());
        if (hasSlurm) slurm = await startSlurm(lab, all, count);
        if (['rate', 'slurm', 'nomad'].some((part) => parts.includes(part)))
          series.push(...(await measureRate(context, lab, all, cluster.fleet, count, slurm)));
        // At most half of the shorter queue, so that it does not run empty.
        if (hasOurs && parts.includes('queue'))
          series.push(...(await measureQueue(context, lab, all, cluster.fleet, Math.min(count, 500))));
      } finally {
        cluster.close();
      }
    });
  if (context.sides.has('reference') && parts.includes('nomad'))
    await onHosts(context, hosts, false, async (lab, all) => {
      const runOnNomad = await startNomad(lab, all);
      const samples = await repeatWarm(context, 'nomad', context.referenceTrials, (n) =>
        perSecond(count, () => runOnNomad(`rate${n}`, count)),
      );
      series.push({ subject: 'nomad', metric: RATE, unit: '1/s', samples });
    });
  const find = (metric: string, subject = 'task-org') =>
    series.find((one) => one.subject === subject && one.metric === metric);
  const samplesOf = (metric: string) => find(metric)?.samples ?? [];
  const atMost = (metric: string, allowed: number) =>
    find(metric) && limitTotal(metric, Math.max(...samplesOf(metric)), allowed);
  const comparisons = [
    find(RATE) && atLeast('jobs per second: at least', samplesOf(RATE), TARGET_PER_SECOND),
    compare('jobs per second: slurm', find(RATE), find(RATE, 'slurm'), 'larger', 1),
    compare('jobs per second: nomad', find(RATE), find(RATE, 'nomad'), 'larger', 2),
    compare('jobs per second: xargs -P', find(RATE), find(RATE, 'xargs -P'), 'larger'),
    find(START) && limit(START, samplesOf(START), DEFAULT_SETTINGS.waitTimeMs + 100),
    atMost(IDLE, 10),
    atMost(costAt(10_000), Math.max(...samplesOf(costAt(1000))) / 0.8),
    atMost(MEMORY, 300),
  ];
  const code =
    hasOurs && parts.includes('code')
      ? await benchCode({ trials: CODE_TRIALS })
      : { setting: [], series: [], comparisons: [] };
  return {
    name: 'jobs',
    setting: [
      `${hosts} hosts of one machine; ${count} jobs that write one line, one core each, submitted in one request`,
      ...(slurm ? [`${slurm.version}, without cgroups, accounting or output files`] : []),
      ...code.setting,
    ],
    series: [...series, ...code.series],
    comparisons: [...comparisons, ...code.comparisons].filter((one) => one !== undefined),
  };
}
