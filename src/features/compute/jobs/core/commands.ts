import { Type } from 'typebox';
import { taskRemove } from '#core/state/apply-tasks.ts';
import { addEvent } from '#core/state/change.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { OK, refused } from '#core/state/results.ts';
import type { Change, ClusterState } from '#core/state/types.ts';
import { logHasReached } from '#model/cluster-version.ts';
import type { ApplyResult } from '#model/commands.ts';
import type { NodeId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { CLOSED, Closed, NodeIdSchema, Null, Whole } from '#model/record-schemas.ts';
import { arrayIndices } from '../model/array.ts';
import {
  Capacity,
  firingName,
  isFinished,
  JOB_LIMITS,
  JobName,
  JobReason,
  type JobRecord,
  JobSubmission,
  overlongName,
  ScheduleRecord,
  SchedulerSettings,
  Strategy,
  weightOf,
} from '../model.ts';
import { endAttempt, isSharedTask, startAttempt, type TaskPlacement, takenName } from './attempts.ts';
import { type Demand, shortage, tasksOn } from './cores.ts';
import {
  deleteSubmission,
  indexOf,
  jobNamesOf,
  jobs,
  jobsNamed,
  putJob,
  putSubmission,
  SETTINGS_ID,
  schedules,
  settings,
  settingsOf,
  specOf,
  submissions,
} from './records.ts';
import { awaitedTurn, sharingConflict } from './turns.ts';
import { useUpload } from './uploads.ts';

const isNameTaken = (state: ClusterState, name: string): boolean =>
  [jobs, submissions, schedules].some((table) => table.all(state).has(name));

function submit(c: Change, submission: JobSubmission): ApplyResult {
  const { state } = c;
  const { spec, requestId } = submission;
  if (submissions.get(state, spec.name)?.requestId === requestId) return OK;
  if (overlongName(spec) !== undefined) return refused('refused', 'the name is too long');
  const names = jobNamesOf(spec);
  const taken = [spec.name, ...names].find((name) => isNameTaken(state, name));
  if (taken !== undefined) return refused('name_in_use', `a job called ${taken} exists`);
  const missing = spec.dependsOn.find(({ job }) => !jobs.all(state).has(job) && !submissions.all(state).has(job));
  if (missing) return refused('not_found', `dependsOn: there is no job ${missing.job}; submit it first`);
  const conflict = sharingConflict(state, spec);
  if (conflict !== undefined) return refused('refused', `${conflict}; give sharedVolumes another name`);
  const { queued, storedBytes } = indexOf(state);
  const { maxQueued } = settingsOf(state);
  if (queued + names.length > maxQueued)
    return refused('limit', `busy: the queue holds ${queued} of ${maxQueued} jobs`);
  if (storedBytes + weightOf(spec) > JOB_LIMITS.storedBytes)
    return refused('limit', `busy: jobs fill ${JOB_LIMITS.storedBytes / 1024 ** 2} MiB of records`);
  const withoutInputs = useUpload(c, spec);
  if (withoutInputs) return withoutInputs;
  putSubmission(c, submission);
  const queuedJob: JobRecord = {
    name: spec.name,
    submission: spec.name,
    index: c.index,
    arrayIndex: 0,
    state: 'queued',
    reason: '',
    attempt: 0,
    failures: 0,
    losses: 0,
    avoid: [],
    submittedAt: c.at,
    notBefore: 0,
    strategy: null,
    placedAt: null,
    startedAt: null,
    runs: [],
    finishedAt: null,
    history: [],
  };
  const indices = spec.array === null ? [] : arrayIndices(spec.array);
  for (const [i, name] of names.entries()) putJob(c, { ...queuedJob, name, arrayIndex: indices[i] ?? 0 });
  addEvent(c, 'job.accepted', spec.name, `job ${spec.name} accepted`);
  return OK;
}

export const submitJob = defineCommand({ name: 'job.submit', schema: JobSubmission, apply: submit });

/** The job as the leader saw it when it decided. */
const JobVersion = Closed({ name: JobName, index: Whole(), attempt: Whole(), state: Type.String({ maxLength: 16 }) });
export const versionOf = ({ name, index, attempt, state }: JobRecord) => ({ name, index, attempt, state });
const STALE = refused('stale', 'the job has changed');

function unchanged(state: ClusterState, seen: Type.Static<typeof JobVersion>): JobRecord | undefined {
  const job = jobs.get(state, seen.name);
  return job?.index === seen.index && job.attempt === seen.attempt && job.state === seen.state ? job : undefined;
}

/** The leader planned on older records, so the plan is checked again in log order. */
function stillFits(state: ClusterState, job: JobRecord, placements: readonly TaskPlacement[]): boolean {
  const { tasks } = specOf(state, job);
  if (tasks.length !== placements.length || state.tasks.size + tasks.length > LIMITS.tasks || takenName(state, job))
    return false;
  const demands = new Map<NodeId, Demand[]>();
  return tasks.every(({ spec }, i) => {
    const { node, capacity, cpuset } = placements[i] as TaskPlacement;
    const others = demands.get(node) ?? tasksOn(state, node).map((task) => task.spec);
    const wanted = { cpus: spec.cpus, memoryBytes: spec.memoryBytes, cpuset };
    demands.set(node, [...others, wanted]);
    return state.peers.get(node)?.availability === 'active' && shortage(capacity, others, wanted) === undefined;
  });
}

const Placement = Closed({ node: NodeIdSchema, capacity: Capacity, cpuset: Type.Array(Whole(0, 4095)) });

export const startJob = defineCommand({
  name: 'job.start',
  leaderOnly: true,
  schema: Closed({ job: JobVersion, strategy: Strategy, placements: Type.Array(Placement) }),
  apply: (c, body) => {
    const job = unchanged(c.state, body.job);
    if (job?.state !== 'queued') return STALE;
    if (!stillFits(c.state, job, body.placements)) return refused('stale', 'the job no longer fits');
    if (awaitedTurn(c.state, specOf(c.state, job)) !== undefined) return refused('stale', 'it is not its turn');
    startAttempt(c, job, body.placements, body.strategy);
    return OK;
  },
});

export const abortJob = defineCommand({
  name: 'job.abort',
  leaderOnly: true,
  schema: Closed({
    job: JobVersion,
    outcome: Type.Enum(['failed', 'timed-out', 'lost', 'cancelled', 'requeued']),
    reason: JobReason,
    avoid: Type.Optional(Type.Array(NodeIdSchema)),
  }),
  apply: (c, body) => {
    const job = unchanged(c.state, body.job);
    if (job === undefined || isFinished(job)) return STALE;
    endAttempt(c, { ...job, avoid: body.avoid ?? job.avoid }, body.outcome, body.reason);
    return OK;
  },
});

function cancel(c: Change, name: string): void {
  for (const job of jobsNamed(c.state, name).reverse())
    if (!isFinished(job)) endAttempt(c, job, 'cancelled', 'by request');
}

export const cancelJob = defineCommand({
  name: 'job.cancel',
  schema: Closed({ name: JobName }),
  apply: (c, { name }) => {
    if (schedules.get(c.state, name))
      return refused('refused', `it is a schedule; end it with task-org job rm ${name}`);
    if (!isNameTaken(c.state, name)) return refused('not_found', 'no such job');
    cancel(c, name);
    return OK;
  },
});

export const removeJob = defineCommand({
  name: 'job.remove',
  schema: Closed({ name: JobName, force: Type.Boolean() }),
  apply: (c, { name, force }) => {
    if (schedules.get(c.state, name)) {
      schedules.delete(c, name);
      return OK;
    }
    const spec = submissions.get(c.state, name)?.spec;
    const progress = indexOf(c.state).progress.get(name);
    if (spec === undefined || progress === undefined) {
      const array = jobs.get(c.state, name)?.submission;
      return array
        ? refused('refused', `an array is removed as a whole: task-org job rm ${array}`)
        : refused('not_found', 'no such job');
    }
    if (progress.dependents > 0) return refused('refused', 'unfinished jobs depend on it; cancel them first');
    if (progress.unfinished > 0 && !force)
      return refused('refused', 'it has not finished; cancel it first, or use --force');
    cancel(c, name);
    for (const job of jobsNamed(c.state, name)) {
      const kept = job.runs.filter((run, i) => c.state.tasks.has(run.id) && !isSharedTask(c.state, job, i));
      for (const { id } of kept) taskRemove(c, { type: 'task.remove', by: c.by, at: c.at, taskId: id });
    }
    deleteSubmission(c, spec);
    return OK;
  },
});

export const addSchedule = defineCommand({
  name: 'job.schedule',
  schema: ScheduleRecord,
  apply: (c, schedule) => {
    const { name } = schedule.spec;
    if (schedules.get(c.state, name)?.requestId === schedule.requestId) return OK;
    if (isNameTaken(c.state, name)) return refused('name_in_use', `a job called ${name} exists`);
    if (schedules.all(c.state).size >= JOB_LIMITS.schedules)
      return refused('refused', `there are ${JOB_LIMITS.schedules} schedules already; remove one`);
    const withoutInputs = useUpload(c, schedule.spec);
    if (withoutInputs) return withoutInputs;
    const conflict = sharingConflict(c.state, schedule.spec);
    if (conflict !== undefined) return refused('refused', `${conflict}; give sharedVolumes another name`);
    schedules.put(c, name, logHasReached(c.state, 9) ? { ...schedule, addedAt: c.at } : schedule);
    return OK;
  },
});

/** Compare-and-set on `nextAt`: a firing counts once, however many leaders propose it. */
export const fireSchedule = defineCommand({
  name: 'job.fire',
  leaderOnly: true,
  schema: Closed({ name: JobName, dueAt: Whole(), nextAt: Null(Whole()) }),
  apply: (c, { name, dueAt, nextAt }) => {
    const schedule = schedules.get(c.state, name);
    if (schedule?.nextAt !== dueAt) return STALE;
    const { spec, requestId, timetable, lastJob } = schedule;
    const job = firingName(name, dueAt);
    const overlaps = timetable.overlap === 'skip' && indexOf(c.state).progress.get(lastJob ?? '')?.unfinished;
    const result = overlaps
      ? refused('refused', `${lastJob} has not finished`)
      : submit(c, { spec: { ...spec, name: job }, requestId });
    const note = result.ok ? '' : `skipped ${job}: ${result.reason}`;
    if (!result.ok) addEvent(c, 'job.skipped', name, note);
    schedules.put(c, name, { ...schedule, nextAt, note, lastJob: result.ok ? job : lastJob });
    return OK;
  },
});

export const SettingsPatch = Type.Partial(SchedulerSettings, CLOSED);

export const configureScheduler = defineCommand({
  name: 'job.configure',
  schema: SettingsPatch,
  apply: (c, patch) => {
    settings.put(c, SETTINGS_ID, { ...settingsOf(c.state), ...patch });
    addEvent(
      c,
      'scheduler.changed',
      'scheduler',
      `scheduler: ${Object.entries(patch)
        .map((entry) => entry.join(' '))
        .sort()
        .join(', ')}`,
    );
    return OK;
  },
});

export const queueCommands = [
  submitJob,
  startJob,
  abortJob,
  cancelJob,
  removeJob,
  addSchedule,
  fireSchedule,
  configureScheduler,
];
