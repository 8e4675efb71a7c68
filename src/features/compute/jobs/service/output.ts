import { peerName } from '#core/state/peer-name.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { TaskId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import type { LogEvent } from '#ports/kept-logs.ts';
import type { ApiContext } from '#services/api/context.ts';
import { FRAME, type StreamFrame } from '#services/remote/stream-frames.ts';
import type { FeatureContext } from '#features/context.ts';
import { jobs, specOf } from '../core/records.ts';
import type { JobRecord } from '../model.ts';
import type { JobWhy } from '../schemas.ts';
import { readReleasedLog } from '#stored/job-output.ts';
import { askMachine, METHOD_LOGS } from './rpc.ts';

interface OutputOptions {
  readonly follow?: boolean;
  readonly tail?: number;
}

const note = (text: string): StreamFrame => ({ kind: FRAME.stderr, body: Buffer.from(`[${text}]\n`) });

async function* framesOf(events: AsyncIterable<LogEvent>): AsyncGenerator<StreamFrame> {
  for await (const event of events)
    yield event.stream === 'mark' ? note(event.text) : { kind: FRAME[event.stream], body: event.data };
}

/** The output of the task at `position` in one attempt. */
export async function attemptOutput(
  api: ApiContext,
  job: JobRecord,
  { attempt, position }: { readonly attempt: number; readonly position: number },
  { follow = false, tail = LIMITS.logsTailLines }: OutputOptions,
  signal: AbortSignal,
): Promise<AsyncIterable<StreamFrame>> {
  const { peer } = api.driver;
  const { name, index } = job;
  const isRunning = (): boolean => {
    const now = jobs.get(peer.state(), name);
    return now?.index === index && now.attempt === attempt && now.runs[position]?.state === 'running';
  };
  const following = follow && { follow: { isStarting: isRunning, isOver: () => !isRunning() } };
  const kept = await api.logs.read({ job: { name, index, attempt, position } }, { tail, ...following }, signal);
  if (kept) return framesOf(kept);
  const run = attempt === job.attempt ? job.runs[position] : undefined;
  if (run === undefined)
    throw new TaskOrgError('not_found', `no reachable machine keeps the output of attempt ${attempt} of job ${name}`, {
      hint: `task-org why ${name} shows how it ended`,
    });
  if (!api.driver.clusterView().isAlive(run.node)) {
    const where = `the output is on ${peerName(peer.state(), run.node)}, which does not answer`;
    throw new TaskOrgError('unreachable', run.state === 'succeeded' ? `the task wrote nothing, or ${where}` : where);
  }
  return askMachine(api, run.node, METHOD_LOGS, { follow, tail, taskId: run.id }, signal);
}

/** Answers `job.logs`, which is asked only if no machine keeps a log of the run. Its output may be in a file of release 0.2.0. */
export async function* localOutput(
  { driver, dataDir }: FeatureContext,
  taskId: TaskId,
  { tail = LIMITS.logsTailLines }: OutputOptions,
): AsyncGenerator<StreamFrame> {
  const frames = await readReleasedLog(dataDir, taskId, tail);
  if (frames) yield* frames;
  else if (driver.peer.state().tasks.get(taskId)?.desired !== 'running')
    yield note('no output is kept: the task never started or wrote nothing, or its output made room for newer');
}

/** The last lines of the latest attempt that did not succeed, unless the job has succeeded since. */
export async function lastOutputOf(
  api: ApiContext,
  job: JobRecord,
  signal: AbortSignal,
): Promise<Pick<JobWhy, 'lastOutput'>> {
  const attempt = job.state === 'running' ? job.attempt - 1 : job.attempt;
  if (job.state === 'succeeded' || attempt === 0) return {};
  const { name, index } = job;
  // A task that failed comes before those that were stopped because of it.
  const position = Math.max(
    0,
    job.runs.findIndex(({ state }) => state === 'failed'),
  );
  const output = await api.logs.lastOutput({ job: { name, index, attempt, position } }, signal);
  const task = specOf(api.driver.peer.state(), job).tasks[position]?.spec.name ?? '';
  return output ? { lastOutput: { ...output, attempt, task } } : {};
}

/** A task with volumes fails over within its attempt, so only its logs tell that its command ran again. */
export async function repeatedRunsOf(
  api: ApiContext,
  job: JobRecord,
  signal: AbortSignal,
): Promise<Pick<JobWhy, 'runs'>> {
  const { name, index, attempt } = job;
  const byTask = specOf(api.driver.peer.state(), job).tasks.map(async ({ spec }, position) => {
    const runs = await api.logs.runs({ job: { name, index, attempt, position } }, signal);
    return runs.length > 1 ? runs.map((run) => ({ ...run, task: spec.name })) : [];
  });
  const runs = (await Promise.all(byTask)).flat();
  return runs.length > 0 ? { runs } : {};
}
