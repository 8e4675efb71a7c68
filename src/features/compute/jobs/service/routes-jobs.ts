import { randomUUID } from 'node:crypto';
import { Readable } from 'node:stream';
import { type Static, Type } from 'typebox';
import { TaskOrgError } from '#model/errors.ts';
import { LIMITS } from '#model/limits.ts';
import { Whole } from '#model/record-schemas.ts';
import { type ApiContext, untilRecords } from '#services/api/context.ts';
import { bytesOf, documentBody, fields, flag, route, type Routes } from '#services/api/openapi.ts';
import { ChangeView } from '#services/api/schemas.ts';
import { FRAMES_TYPE, whileWaited } from '#services/api/streaming.ts';
import { knowledge } from '#services/api/views.ts';
import { encodeError, encodeFrame } from '#services/remote/stream-frames.ts';
import { cancelJob, removeJob } from '../core/commands.ts';
import { byArrival, indexOf, jobs, jobsNamed, schedules, specOf } from '../core/records.ts';
import { rerunJob } from '../core/rerun.ts';
import { createJobViewer } from '../core/views.ts';
import { attemptsOf } from '../core/why.ts';
import { JobDocument } from '../model/document-schema.ts';
import { SwarmDocument } from '../model/restful-swarm.ts';
import { isFinished, JobName, type JobRecord, JobState } from '../model.ts';
import { JobAccepted, JobDetail, JobPage, JobRerun, JobWhy } from '../schemas.ts';
import { commit } from './api.ts';
import { attemptOutput, lastOutputOf, repeatedRunsOf } from './output.ts';
import { submitDocument } from './submit.ts';

const PAGE_SIZE = 1000;
const MAX_WAIT_MS = 50_000;

const params = Type.Object({ job: JobName });

const ListQuery = fields({
  state: Type.Optional(JobState),
  prefix: Type.Optional(Type.String({ description: 'start of the name' })),
  limit: Type.Optional(Whole(1, PAGE_SIZE)),
  after: Type.Optional(Type.String({ pattern: '^\\d+-\\d+$', description: '`next` of the previous page' })),
});

function listJobs(
  api: ApiContext,
  { state, prefix = '', limit = PAGE_SIZE, after = '0-0' }: Static<typeof ListQuery>,
): JobPage {
  const view = api.driver.clusterView();
  const [index = 0, arrayIndex = 0] = after.split('-').map(Number);
  const matches = [...jobs.all(view.state).values()].filter(
    (job) => job.name.startsWith(prefix) && job.state === (state ?? job.state),
  );
  const rest = matches.filter((job) => byArrival(job, { index, arrayIndex }) > 0).sort(byArrival);
  const last = rest.length > limit ? rest[limit - 1] : undefined;
  return {
    items: rest.slice(0, limit).map(createJobViewer(view, api.clock.wall())),
    total: matches.length,
    next: last ? `${last.index}-${last.arrayIndex}` : null,
    hasQuorum: knowledge(api.driver.peer).hasQuorum,
  };
}

async function findJobs({ driver }: ApiContext, name: string): Promise<[JobRecord, ...JobRecord[]]> {
  // It may just have been submitted through another peer.
  if (jobsNamed(driver.peer.state(), name).length === 0) await driver.readCurrent();
  const [first, ...rest] = jobsNamed(driver.peer.state(), name);
  if (first) return [first, ...rest];
  throw schedules.get(driver.peer.state(), name)
    ? new TaskOrgError('not_found', `${name} is a schedule, not a job`, {
        kind: 'is_schedule',
        hint: 'task-org job schedules shows its latest job',
      })
    : new TaskOrgError('not_found', `no job ${name}`, { hint: 'task-org job ls lists jobs' });
}

async function inspectJob(api: ApiContext, name: string, waitMs: number, signal: AbortSignal): Promise<JobDetail> {
  const { peer } = api.driver;
  const hasEnded = (): boolean => {
    const job = jobs.get(peer.state(), name);
    return job ? isFinished(job) : !indexOf(peer.state()).progress.get(name)?.unfinished;
  };
  let all = await findJobs(api, name);
  if (waitMs > 0) all = await untilRecords(api, hasEnded, signal, waitMs).then(() => findJobs(api, name));
  const byState = Map.groupBy(all, (job) => job.state);
  const shown =
    (byState.get('running') ?? byState.get('queued'))?.[0] ?? all.find((job) => job.state !== 'succeeded') ?? all[0];
  return {
    ...createJobViewer(api.driver.clusterView(), api.clock.wall())(shown),
    counts: Object.fromEntries([...byState].map(([state, some]) => [state, some.length])),
    spec: specOf(peer.state(), shown),
  };
}

async function explainJob(api: ApiContext, asked: string, signal: AbortSignal): Promise<JobWhy> {
  const { name, state, reason, counts } = await inspectJob(api, asked, 0, signal);
  const [job] = await findJobs(api, name);
  return {
    name,
    state,
    now: reason ? `${state}: ${reason}` : state,
    counts,
    taskIds: job.runs.map(({ id }) => id),
    attempts: attemptsOf(api.driver.peer.state(), job),
    ...(await repeatedRunsOf(api, job, signal)),
    ...(await lastOutputOf(api, job, signal)),
  };
}

const RequestId = (description: string) =>
  Type.Optional(Type.String({ pattern: '^[A-Za-z0-9_.-]{1,64}$', description }));

const RerunQuery = fields({
  failed: flag('only jobs that have finished without success'),
  id: RequestId('a repeated request with the same id is one rerun'),
});

async function rerun(
  api: ApiContext,
  name: string,
  { failed = false, id = randomUUID() }: Static<typeof RerunQuery>,
): Promise<JobRerun> {
  await commit(api, `job ${name}`, rerunJob, { name, failedOnly: failed, requestId: id });
  return { name, jobs: jobsNamed(api.driver.peer.state(), name).filter((job) => job.rerunId === id).length };
}

const LogsQuery = fields({
  task: Type.Optional(Type.String({ description: 'its name within the job; the first by default' })),
  follow: Type.Optional(Type.Boolean()),
  tail: Type.Optional(Whole(0, LIMITS.logsTailLines)),
  attempt: Type.Optional(Type.Integer({ minimum: 1, description: 'the latest by default' })),
  previous: flag('the attempt before the latest'),
});

async function openLogs(
  api: ApiContext,
  name: string,
  { task, attempt: asked, previous, ...options }: Static<typeof LogsQuery>,
  signal: AbortSignal,
): Promise<Readable> {
  const { peer } = api.driver;
  const [job] = await findJobs(api, name);
  if (job.name !== name)
    throw new TaskOrgError('invalid_input', `${name} is an array; name one of its jobs, such as ${job.name}`);
  const names = specOf(peer.state(), job).tasks.map(({ spec }) => spec.name);
  const position = task === undefined ? 0 : names.indexOf(task);
  if (position < 0) throw new TaskOrgError('not_found', `job ${name} has no task ${task}, only ${names.join(', ')}`);
  const isPlaced = (): boolean => jobs.get(peer.state(), name)?.state !== 'queued';
  const waits = options.follow && asked === undefined && !previous;
  while (waits && !isPlaced() && !signal.aborted) await untilRecords(api, isPlaced, signal, MAX_WAIT_MS);
  const current = jobs.get(peer.state(), name);
  if (!current?.attempt)
    throw new TaskOrgError('not_found', `job ${name} has not run`, { hint: `task-org job inspect ${name} says why` });
  const attempt = asked ?? current.attempt - (previous ? 1 : 0);
  if (attempt < 1 || attempt > current.attempt)
    throw new TaskOrgError('not_found', `job ${name} has no such attempt: its latest is attempt ${current.attempt}`);
  const frames = await attemptOutput(api, current, { attempt, position }, options, signal);
  async function* encoded(): AsyncGenerator<Uint8Array> {
    try {
      for await (const { kind, body } of frames) yield encodeFrame(kind, body);
    } catch (error) {
      yield encodeError(error);
    }
  }
  return Readable.from(encoded(), { objectMode: false });
}

export function jobRoutes(app: Routes, api: ApiContext): void {
  app.post(
    '/jobs',
    route('operator', 'Submit a batch job, an array or a schedule', JobAccepted, {
      body: documentBody(Type.Union([JobDocument, SwarmDocument])),
      querystring: fields({ id: RequestId('a repeated request with the same id and name is one job') }),
    }),
    (request) => submitDocument(api, request.body, request.query.id),
  );
  app.get('/jobs', route('viewer', 'Batch jobs, oldest first', JobPage, { querystring: ListQuery }), (request) =>
    listJobs(api, request.query),
  );
  app.get(
    '/jobs/:job',
    route('viewer', 'One job or array; with waitMs, once it has finished or that time has passed', JobDetail, {
      params,
      querystring: fields({ waitMs: Type.Optional(Whole(0, MAX_WAIT_MS)) }),
    }),
    (request, reply) => inspectJob(api, request.params.job, request.query.waitMs ?? 0, whileWaited(reply)),
  );
  app.get(
    '/jobs/:job/logs',
    route(
      'operator',
      'Output of a task in one attempt of a job',
      bytesOf(FRAMES_TYPE, "Frames, as for a task's logs."),
      {
        params,
        querystring: LogsQuery,
      },
    ),
    async (request, reply) => {
      const frames = await openLogs(api, request.params.job, request.query, whileWaited(reply));
      return reply.type(FRAMES_TYPE).send(frames);
    },
  );
  app.get(
    '/jobs/:job/why',
    route('viewer', "A job's attempts, the cause of its result, or what it waits for", JobWhy, { params }),
    (request, reply) => explainJob(api, request.params.job, whileWaited(reply)),
  );
  app.post(
    '/jobs/:job/rerun',
    route('operator', 'Queue a finished job, a member of an array or an array again', JobRerun, {
      params,
      querystring: RerunQuery,
    }),
    (request) => rerun(api, request.params.job, request.query),
  );
  app.post(
    '/jobs/:job/cancel',
    route('operator', 'Cancel a job or an array', ChangeView, { params }),
    ({ params: { job } }) => commit(api, `job ${job}`, cancelJob, { name: job }),
  );
  app.delete(
    '/jobs/:job',
    route('operator', 'Remove a job, an array or a schedule', ChangeView, {
      params,
      querystring: fields({ force: flag('cancel it first') }),
    }),
    ({ params: { job }, query: { force = false } }) => commit(api, `job ${job}`, removeJob, { name: job, force }),
  );
}
