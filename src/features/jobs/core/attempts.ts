import { nextGeneration, slotAssign } from '../../../core/state/apply-slots.ts';
import { taskDesire, taskRemove, taskSubmit } from '../../../core/state/apply-tasks.ts';
import { addEvent, type Change, putTask } from '../../../core/state/change.ts';
import type { ClusterState } from '../../../core/state/types.ts';
import { type NodeId, type TaskId, taskId, wallMs } from '../../../model/ids.ts';
import { isExclusive, type TaskSpec } from '../../../model/task-spec.ts';
import {
  type Capacity,
  JOB_LIMITS,
  type JobRecord,
  type JobSpec,
  type Outcome,
  type Strategy,
  type TaskRun,
  taskNameOf,
} from '../model.ts';
import { hostVariables, networkFields } from './network.ts';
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

const nextTaskId = (job: JobRecord, spec: TaskSpec, position: number): TaskId =>
  taskId(`${taskIdPrefix(job)}-${isStateful(spec) ? 0 : job.attempt + 1}-${position}`);

/** The name of one of its tasks that another task bears. */
export function takenName(state: ClusterState, job: JobRecord): string | undefined {
  return specOf(state, job)
    .tasks.map(({ spec }) => taskNameOf(job.name, spec.name))
    .find((name, i) => state.taskNames.has(name) && state.taskNames.get(name) !== job.runs[i]?.id);
}

function taskSpecOf(
  job: JobRecord,
  of: JobSpec,
  spec: TaskSpec,
  cpuset: number[],
  hosts: Record<string, string>,
): TaskSpec {
  return {
    ...spec,
    ...networkFields(job, of, spec),
    ...(cpuset.length > 0 && { cpuset }),
    name: taskNameOf(job.name, spec.name),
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
  const runs = of.tasks.map(({ spec }, i): TaskRun => {
    const { node, capacity, cpuset } = placements[i] as TaskPlacement;
    const id = nextTaskId(job, spec, i);
    error ??= createTask(
      c,
      id,
      taskSpecOf(job, of, spec, cpuset, hosts),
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
  return job.runs.map(({ capacity: _, ...run }) => {
    const task = c.state.tasks.get(run.id);
    const target = { by: c.by, at: c.at, taskId: run.id };
    if (task && isStateful(task.spec))
      taskDesire(c, { ...target, type: 'task.desire', desired: 'stopped', restart: false });
    else if (task) taskRemove(c, { ...target, type: 'task.remove' });
    return run.state === 'running' ? { ...run, state: 'stopped', endedAt: c.at } : run;
  });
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
    const history = [...job.history, { attempt: job.attempt, outcome, reason, at: c.at }].slice(-JOB_LIMITS.history);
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
