import { defineRecord } from '#core/state/descriptors.ts';
import type { Change, ClusterState } from '#core/state/types.ts';
import { partitionPoint } from '#model/binary-search.ts';
import type { TaskId } from '#model/ids.ts';
import { arrayIndices } from '../model/array.ts';
import {
  DEFAULT_SETTINGS,
  isFinished,
  JobRecord,
  type JobSpec,
  JobSubmission,
  ScheduleRecord,
  SchedulerSettings,
  weightOf,
} from '../model.ts';

// The tables, and an index that is derived from them so that no command or batch reads the whole queue.

export const jobs = defineRecord({ prefix: 'job', schema: JobRecord });
export const submissions = defineRecord({ prefix: 'job-submission', schema: JobSubmission });
export const schedules = defineRecord({ prefix: 'job-schedule', schema: ScheduleRecord, exportedSince: 8 });
export const settings = defineRecord({ prefix: 'job-scheduler', schema: SchedulerSettings, exportedSince: 8 });

export const SETTINGS_ID = 'settings';
export const settingsOf = (state: ClusterState): SchedulerSettings =>
  settings.get(state, SETTINGS_ID) ?? DEFAULT_SETTINGS;
export const specOf = (state: ClusterState, job: JobRecord): JobSpec =>
  (submissions.get(state, job.submission) as JobSubmission).spec;

type Position = Pick<JobRecord, 'index' | 'arrayIndex'>;
export const byArrival = (a: Position, b: Position): number => a.index - b.index || a.arrayIndex - b.arrayIndex;

export const jobNamesOf = ({ name, array }: JobSpec): string[] =>
  array === null ? [name] : arrayIndices(array).map((index) => `${name}.${index}`);

/** The job of that name, or all jobs of the array of that name. */
export function jobsNamed(state: ClusterState, name: string): JobRecord[] {
  const spec = submissions.get(state, name)?.spec;
  return (spec ? jobNamesOf(spec) : [name]).flatMap((one) => jobs.get(state, one) ?? []);
}

export interface JobCounts {
  unfinished: number;
  running: number;
  unsuccessful: number;
  /** Unfinished jobs that depend on it. */
  dependents: number;
}

export interface JobIndex {
  /** Queued jobs in order of arrival, by `demandOf`: if the first of a list does not fit, none does. */
  readonly queues: Map<string, JobRecord[]>;
  readonly running: Map<string, JobRecord>;
  readonly byTask: Map<TaskId, JobRecord>;
  /** By submission. */
  readonly progress: Map<string, JobCounts>;
  /** When each submission ended, oldest first. The order may differ between peers. */
  readonly finished: Map<string, number>;
  queued: number;
  storedBytes: number;
}

const indexes = new WeakMap<ClusterState, JobIndex>();

export function indexOf(state: ClusterState): JobIndex {
  let index = indexes.get(state);
  if (index !== undefined) return index;
  index = {
    queues: new Map(),
    running: new Map(),
    byTask: new Map(),
    progress: new Map(),
    finished: new Map(),
    queued: 0,
    storedBytes: 0,
  };
  indexes.set(state, index);
  for (const { spec } of submissions.all(state).values()) indexSubmission(index, spec);
  for (const job of [...jobs.all(state).values()].sort(
    (a, b) => (a.finishedAt ?? 0) - (b.finishedAt ?? 0) || byArrival(a, b),
  ))
    count(state, index, job, 1);
  return index;
}

function indexSubmission(index: JobIndex, spec: JobSpec): void {
  index.progress.set(spec.name, { unfinished: 0, running: 0, unsuccessful: 0, dependents: 0 });
  index.storedBytes += weightOf(spec);
}

const demands = new WeakMap<JobSpec, string>();
/** Task fields that have no bearing on placement, and often differ between similar jobs. */
const IGNORED = { name: 0, command: 0, args: 0, env: 0, labels: 0, workdir: 0, restart: 0 };

/** Equal for jobs that the scheduler cannot tell apart. */
export function demandOf(spec: JobSpec, job: JobRecord): string {
  let demand = demands.get(spec);
  if (demand === undefined) {
    demand = JSON.stringify([
      spec.priority,
      spec.network,
      spec.dependsOn,
      spec.array?.maxRunning && spec.name,
      spec.tasks.map((task) => ({ ...task.spec, ...IGNORED, sharedVolumes: task.sharedVolumes })),
    ]);
    if (spec.array !== null) demands.set(spec, demand);
  }
  return demand + job.avoid.join();
}

/** Adds a job to the index, or takes it out. */
function count(state: ClusterState, index: JobIndex, job: JobRecord, sign: 1 | -1): void {
  const progress = index.progress.get(job.submission) as JobCounts;
  if (isFinished(job)) {
    if (job.state !== 'succeeded') progress.unsuccessful += sign;
    index.finished.delete(job.submission);
    if (progress.unfinished === 0) index.finished.set(job.submission, job.finishedAt ?? 0);
    return;
  }
  progress.unfinished += sign;
  if (job.state === 'running') progress.running += sign;
  index.finished.delete(job.submission);
  const spec = specOf(state, job);
  for (const dependency of spec.dependsOn) {
    const needed = index.progress.get(jobs.get(state, dependency.job)?.submission ?? dependency.job);
    if (needed) needed.dependents += sign;
  }
  if (job.state === 'queued') {
    const demand = demandOf(spec, job);
    const queue = index.queues.get(demand) ?? [];
    const position = partitionPoint(queue, (one) => byArrival(one, job) < 0);
    if (sign > 0) queue.splice(position, 0, job);
    else queue.splice(position, 1);
    if (queue.length > 0) index.queues.set(demand, queue);
    else index.queues.delete(demand);
    index.queued += sign;
  } else if (sign > 0) {
    index.running.set(job.name, job);
    for (const run of job.runs) index.byTask.set(run.id, job);
  } else {
    index.running.delete(job.name);
    for (const run of job.runs) index.byTask.delete(run.id);
  }
}

export function putJob(c: Change, job: JobRecord): void {
  const index = indexOf(c.state);
  const before = jobs.get(c.state, job.name);
  if (before !== undefined) count(c.state, index, before, -1);
  jobs.put(c, job.name, job);
  count(c.state, index, job, 1);
}

export function putSubmission(c: Change, submission: JobSubmission): void {
  indexSubmission(indexOf(c.state), submission.spec);
  submissions.put(c, submission.spec.name, submission);
}

/** All of its jobs must have finished. */
export function deleteSubmission(c: Change, spec: JobSpec): void {
  const index = indexOf(c.state);
  for (const name of jobNamesOf(spec)) jobs.delete(c, name);
  submissions.delete(c, spec.name);
  index.progress.delete(spec.name);
  index.finished.delete(spec.name);
  index.storedBytes -= weightOf(spec);
}

/** Why a job may not start yet, or with `hopeless` never; undefined once its dependencies are met. */
export function unmetDependency(state: ClusterState, spec: JobSpec): { reason: string; hopeless: boolean } | undefined {
  let waitsFor: string | undefined;
  for (const { job: name, condition } of spec.dependsOn) {
    const job = jobs.get(state, name);
    const array = indexOf(state).progress.get(name);
    const hasFailed = job ? isFinished(job) && job.state !== 'succeeded' : array?.unsuccessful !== 0;
    if (hasFailed && condition === 'succeeded')
      return { reason: `its dependency ${name} did not succeed`, hopeless: true };
    if (job ? !isFinished(job) : array?.unfinished) waitsFor ??= name;
  }
  return waitsFor === undefined ? undefined : { reason: `waits for job ${waitsFor}`, hopeless: false };
}
