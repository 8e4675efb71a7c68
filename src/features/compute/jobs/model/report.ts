import { toCsv } from '#model/csv.ts';
import type { JobView } from '../schemas.ts';

// Statistics of finished jobs. A job that was retried counts with its last attempt; earlier ones are part of its wait.

export const METRICS = ['waitMs', 'runMs', 'totalMs'] as const;
export type Metric = (typeof METRICS)[number];
const HEAT_MAP_COLUMNS = 60;

export interface ReportRow
  extends Record<Metric, number | null>,
    Pick<JobView, 'name' | 'state' | 'strategy' | 'attempts' | 'exitCode' | 'reason'> {
  readonly cpus: number;
  readonly nodes: string;
  readonly submittedAt: string;
}

export interface Distribution {
  readonly mean: number;
  /** The 0th to the 100th, by nearest rank. */
  readonly percentiles: readonly number[];
}

export interface StrategyReport extends Record<Metric, Distribution> {
  readonly strategy: string;
  readonly jobs: number;
  readonly succeeded: number;
  /** From the first submission to the last result. */
  readonly makespanMs: number;
  /** Share of all cores that these jobs used over the makespan. */
  readonly utilisation: number;
  /** The same for each machine, in equal slices of the makespan. */
  readonly heatMap: readonly { readonly node: string; readonly shares: readonly number[] }[];
}

export interface Report {
  readonly strategies: readonly StrategyReport[];
  readonly jobs: readonly ReportRow[];
}

type Completed = JobView & { placedAt: number; finishedAt: number };
const isCompleted = (job: JobView): job is Completed => job.placedAt !== null && job.finishedAt !== null;
const sum = (values: readonly number[]): number => values.reduce((a, b) => a + b, 0);

/** The times come from the clocks of different machines, so differences are kept from being negative. */
function timesOf({ submittedAt, placedAt, startedAt, finishedAt }: Completed): Record<Metric, number> {
  const waitMs = Math.max(0, (startedAt ?? placedAt) - submittedAt);
  const runMs = Math.max(0, finishedAt - (startedAt ?? placedAt));
  return { waitMs, runMs, totalMs: waitMs + runMs };
}

function distribution(jobs: readonly Completed[], metric: Metric): Distribution {
  const sorted = jobs.map((job) => timesOf(job)[metric]).sort((a, b) => a - b);
  const percentiles = Array.from(
    { length: 101 },
    (_, p) => sorted[Math.max(0, Math.ceil((p * sorted.length) / 100) - 1)] ?? 0,
  );
  return { mean: sum(sorted) / sorted.length, percentiles };
}

function summarize(strategy: string, jobs: readonly Completed[], cores: ReadonlyMap<string, number>): StrategyReport {
  const from = jobs.reduce((first, job) => Math.min(first, job.submittedAt), Infinity);
  const makespanMs = jobs.reduce((longest, job) => Math.max(longest, job.finishedAt - from), 1);
  const sliceMs = makespanMs / HEAT_MAP_COLUMNS;
  const spans = jobs.flatMap((job) =>
    job.tasks.map(({ node, cpus, endedAt }) => ({
      node: node ?? '',
      cpus,
      start: job.placedAt - from,
      end: (endedAt ?? job.finishedAt) - from,
    })),
  );
  const byNode = Map.groupBy(spans, (span) => span.node);
  const machines = [...new Set([...cores.keys(), ...byNode.keys()])].map((node) => {
    const usedCpus = Array.from({ length: HEAT_MAP_COLUMNS }, (_, i) =>
      sum(
        (byNode.get(node) ?? []).map(
          ({ cpus, start, end }) =>
            (cpus * Math.max(0, Math.min(end, (i + 1) * sliceMs) - Math.max(start, i * sliceMs))) / sliceMs,
        ),
      ),
    );
    // A machine that is gone is measured against its peak.
    return { node, usedCpus, capacity: cores.get(node) || Math.max(1, ...usedCpus) };
  });
  return {
    strategy,
    jobs: jobs.length,
    succeeded: jobs.filter((job) => job.state === 'succeeded').length,
    makespanMs,
    utilisation:
      sum(machines.flatMap(({ usedCpus }) => usedCpus)) /
      HEAT_MAP_COLUMNS /
      sum(machines.map(({ capacity }) => capacity)),
    waitMs: distribution(jobs, 'waitMs'),
    runMs: distribution(jobs, 'runMs'),
    totalMs: distribution(jobs, 'totalMs'),
    heatMap: machines.map(({ node, usedCpus, capacity }) => ({
      node,
      shares: usedCpus.map((cpus) => Number((cpus / capacity).toFixed(3))),
    })),
  };
}

/** `cores`: of each machine, by name. */
export function buildReport(jobs: readonly JobView[], cores: ReadonlyMap<string, number>): Report {
  return {
    strategies: [...Map.groupBy(jobs.filter(isCompleted), (job) => job.strategy ?? '')].map(([strategy, some]) =>
      summarize(strategy, some, cores),
    ),
    jobs: jobs.map((job) => ({
      name: job.name,
      state: job.state,
      strategy: job.strategy,
      attempts: job.attempts,
      exitCode: job.exitCode,
      cpus: sum(job.tasks.map((task) => task.cpus)),
      nodes: [...new Set(job.tasks.flatMap((task) => task.node ?? []))].join(' '),
      submittedAt: new Date(job.submittedAt).toISOString(),
      ...(isCompleted(job) ? timesOf(job) : { waitMs: null, runMs: null, totalMs: null }),
      reason: job.reason,
    })),
  };
}

const CSV_COLUMNS = [
  'name',
  'state',
  'strategy',
  'attempts',
  'exitCode',
  'cpus',
  'nodes',
  'submittedAt',
  ...METRICS,
  'reason',
] as const;

export const reportCsv = ({ jobs }: Report): string => toCsv(CSV_COLUMNS, jobs);
