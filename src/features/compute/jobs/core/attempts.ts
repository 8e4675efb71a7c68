import { nextGeneration, slotAssign } from '#core/state/apply-slots.ts';
import { taskDesire, taskRemove, taskSubmit } from '#core/state/apply-tasks.ts';
import { addEvent, putTask } from '#core/state/change.ts';
import { peerName } from '#core/state/peer-name.ts';
import type { Change, ClusterState } from '#core/state/types.ts';
import { logHasReached } from '#model/cluster-version.ts';
import { type NodeId, type TaskId, taskId, type WallMs, wallMs } from '#model/ids.ts';
import { SHARED_VOLUMES_LABEL, sharedTaskName } from '#model/shared-volumes.ts';
import { isInternal, networkMode } from '#model/task-network.ts';
import { isExclusive, type TaskSpec } from '#model/task-spec.ts';
import {
  type Capacity,
  JOB_LIMITS,
  type JobRecord,
  type JobSpec,
  type Outcome,
  type Strategy,
  taskNameOf,
  type TaskRun,
} from '../model.ts';
import { putJob, specOf } from './records.ts';

// One attempt of a job: its tasks are created in one log entry, and removed in the entry that records how it ended.

export interface TaskPlacement {
  readonly node: NodeId;
  readonly capacity: Capacity;
  readonly cpuset: number[];
}

/** Such a task keeps one record over all attempts and is placed by the master, so that its lease and its data are respected. */
export const isStateful = (spec: TaskSpec): boolean => isExclusive(spec) || spec.backup !== undefined;

/** The start of the ids of all tasks of a job. */
export const taskIdPrefix = (job: JobRecord): string => `batch-${job.index}-${job.arrayIndex}`;

type JobTask = JobSpec['tasks'][number];

function nextTaskId(c: Change, job: JobRecord, { spec, sharedVolumes }: JobTask, position: number): TaskId {
  if (sharedVolumes !== undefined)
    return c.state.taskNames.get(sharedTaskName(sharedVolumes)) ?? taskId(`shared-${c.index}-${position}`);
  return taskId(`${taskIdPrefix(job)}-${isStateful(spec) ? 0 : job.attempt + 1}-${position}`);
}

/** The name that `task-org ps` shows. */
export const shownTaskName = (job: string, { spec, sharedVolumes }: JobTask): string =>
  sharedVolumes === undefined ? taskNameOf(job, spec.name) : sharedTaskName(sharedVolumes);

/** Whether this task of the job passes on to other jobs. */
export const isSharedTask = (state: ClusterState, job: JobRecord, position: number): boolean =>
  specOf(state, job).tasks[position]?.sharedVolumes !== undefined;

/** The name of one of its tasks that another task bears. */
export function takenName(state: ClusterState, job: JobRecord): string | undefined {
  return specOf(state, job)
    .tasks.map((task) => shownTaskName(job.name, task))
    .find(
      (name, i) =>
        state.taskNames.has(name) && state.taskNames.get(name) !== job.runs[i]?.id && !isSharedTask(state, job, i),
    );
}

function taskSpecOf(
  job: JobRecord,
  of: JobSpec,
  task: JobTask,
  cpuset: number[],
  hosts: Record<string, string>,
): TaskSpec {
  const { spec, sharedVolumes } = task;
  return {
    ...spec,
    ...networkFields(job, of, spec),
    ...(cpuset.length > 0 && { cpuset }),
    ...(sharedVolumes !== undefined && { labels: { ...spec.labels, [SHARED_VOLUMES_LABEL]: sharedVolumes } }),
    name: shownTaskName(job.name, task),
    job: job.name,
    onNodeLoss: isStateful(spec) ? spec.onNodeLoss : 'wait',
    env: {
      ...hosts,
      ...spec.env,
      TASKORG_JOB: job.name,
      TASKORG_ATTEMPT: String(job.attempt + 1),
      ...(of.array && { TASKORG_ARRAY_INDEX: String(job.arrayIndex) }),
    },
  };
}

/** Returns why the task could not be created, if so. */
function createTask(c: Change, id: TaskId, spec: TaskSpec, node: NodeId, reason: string): string | undefined {
  const meta = { by: c.by, at: c.at };
  const kept = c.state.tasks.get(id);
  if (kept) putTask(c, kept, { ...kept, spec });
  // The id is never submitted again, so its verdict need not outlive the task.
  const submission = { id, spec, nonce: '', expiresAt: wallMs(c.at + 1), from: c.by };
  let result = kept
    ? taskDesire(c, { ...meta, type: 'task.desire', taskId: id, desired: 'running', restart: true })
    : taskSubmit(c, { ...meta, type: 'task.submit', submission });
  const slot = c.state.tasks.get(id)?.slots[0];
  if (result.ok && slot && !isStateful(spec)) {
    const generation = nextGeneration(c.state, slot);
    result = slotAssign(c, {
      ...meta,
      type: 'slot.assign',
      taskId: id,
      slot: 0,
      generation,
      node,
      reason,
      evidence: [],
    });
  }
  return result.ok ? undefined : result.reason;
}

/** The caller has checked that the placements fit. */
export function startAttempt(
  c: Change,
  job: JobRecord,
  placements: readonly TaskPlacement[],
  strategy: Strategy,
): void {
  const of = specOf(c.state, job);
  const hosts = hostVariables(c.state, of, placements);
  let error: string | undefined;
  const runs = of.tasks.map((task, i): TaskRun => {
    const { spec } = task;
    const { node, capacity, cpuset } = placements[i] as TaskPlacement;
    const id = nextTaskId(c, job, task, i);
    error ??= createTask(
      c,
      id,
      taskSpecOf(job, of, task, cpuset, hosts),
      node,
      `job ${job.name} was placed by ${strategy}`,
    );
    return {
      id,
      node,
      capacity,
      cpus: spec.cpus,
      cpuset,
      memoryBytes: spec.memoryBytes,
      state: 'running',
      exitCode: null,
      endedAt: null,
    };
  });
  const started: JobRecord = {
    ...job,
    state: 'running',
    reason: '',
    attempt: job.attempt + 1,
    strategy,
    placedAt: c.at,
    startedAt: null,
    runs,
  };
  putJob(c, started);
  addEvent(c, 'job.started', job.name, `job ${job.name} started, attempt ${started.attempt}`);
  if (error !== undefined) endAttempt(c, started, 'failed', `could not start: ${error}`);
}

function stopTasks(c: Change, job: JobRecord): TaskRun[] {
  return job.runs.map(({ capacity: _, ...run }, position) => {
    // A job that is queued again has given its shared task up, and another job may be running in it.
    const isGivenUp = job.state !== 'running' && isSharedTask(c.state, job, position);
    const task = isGivenUp ? undefined : c.state.tasks.get(run.id);
    const target = { by: c.by, at: c.at, taskId: run.id };
    if (task && isStateful(task.spec))
      taskDesire(c, { ...target, type: 'task.desire', desired: 'stopped', restart: false });
    else if (task) taskRemove(c, { ...target, type: 'task.remove' });
    return run.state === 'running' ? { ...run, state: 'stopped', endedAt: c.at } : run;
  });
}

/** The machines of the attempt that `job` describes. None if the job has not started since its history ends. */
export function machinesOf(state: ClusterState, job: JobRecord): string[] {
  const runs = job.history.at(-1)?.attempt === job.attempt ? [] : job.runs;
  return [...new Set(runs.map(({ node }) => peerName(state, node)))];
}

/** The job's history, with the end of its latest attempt. */
export function withPastAttempt(
  state: ClusterState,
  job: JobRecord,
  outcome: string,
  at: WallMs,
): JobRecord['history'] {
  const machines = logHasReached(state, 9) && { machines: machinesOf(state, job) };
  return [...job.history, { attempt: job.attempt, outcome, reason: job.reason, at, ...machines }].slice(
    -JOB_LIMITS.history,
  );
}

/** Records the job's result, or queues it again if it has retries left. `requeued` uses up none. */
export function endAttempt(c: Change, job: JobRecord, outcome: Outcome | 'requeued', why: string): void {
  const spec = specOf(c.state, job);
  const reason = why.slice(0, JOB_LIMITS.reasonChars).toWellFormed();
  const isFailure = outcome === 'failed' || outcome === 'timed-out';
  const ended = {
    ...job,
    reason,
    runs: stopTasks(c, job),
    failures: job.failures + Number(isFailure),
    losses: job.losses + Number(outcome === 'lost'),
  };
  const hasRetry = isFailure ? ended.failures <= spec.retries : outcome === 'lost' && ended.losses <= spec.lossRetries;
  if (hasRetry || outcome === 'requeued') {
    const history = withPastAttempt(c.state, ended, outcome, c.at);
    putJob(c, {
      ...ended,
      state: 'queued',
      history,
      notBefore: isFailure ? c.at + spec.retryDelayMs : 0,
      avoid: isFailure ? [] : job.avoid,
    });
    addEvent(c, 'job.requeued', job.name, `job ${job.name} is queued again: ${reason}`);
  } else {
    putJob(c, { ...ended, state: outcome, finishedAt: c.at });
    addEvent(c, `job.${outcome}`, job.name, `job ${job.name} ${outcome}${reason && `: ${reason}`}`);
  }
}

// How the tasks of a job find each other.

/** Joins the job's private network, which exists for as long as a task names it. */
function networkFields(job: JobRecord, of: JobSpec, task: TaskSpec): Pick<TaskSpec, 'networks'> {
  if (!of.network || networkMode(task) !== 'bridge') return {};
  const own = { name: `job-${job.name}`, aliases: [task.name], ...(isInternal(task) && { internal: true as const }) };
  return { networks: [own, ...(task.networks ?? [])] };
}

/** A process has no address of its own, so TASKORG_HOST_<TASK> names its machine. */
function hostVariables(
  state: ClusterState,
  { tasks }: JobSpec,
  placements: readonly { readonly node: NodeId }[],
): Record<string, string> {
  const variables: Record<string, string> = {};
  for (const [i, { node }] of tasks.length > 1 ? placements.entries() : []) {
    const hosts = state.peers.get(node)?.addresses.flatMap((address) => address.split('/')[2] ?? []) ?? [];
    const host = hosts.find((one) => !one.startsWith('127.') && one !== '::1') ?? hosts[0];
    if (host) variables[`TASKORG_HOST_${tasks[i]?.spec.name.toUpperCase().replace(/\W/g, '_')}`] = host;
  }
  return variables;
}
