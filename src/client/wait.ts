import { hasCode, ignoreNotFound, TaskOrgError } from '#model/errors.ts';
import type { OnProgress } from '#model/progress.ts';
import { endCauseOf } from '#model/released/causes.ts';
import type { SlotView, TaskView, VerdictView } from '#services/api/schemas.ts';
import type { ApiClient } from './api-client.ts';

const POLL_MS = 100;
const RECONNECT_EVERY_MS = 500;
const RECONNECT_MS = 30_000;
/** A replica that fails at startup may be reported as `running` for an instant, so it must run this long. */
const STEADY_MS = 1000;

export interface WaitOptions {
  /** Then it rejects with `timeout`. No limit by default. */
  readonly timeoutMs?: number;
  readonly signal?: AbortSignal;
  /** Called whenever what it waits for changes. */
  readonly onProgress?: OnProgress;
}

export interface TaskWaitOptions extends WaitOptions {
  /** `ended` (default): finished, failed or stopped. `running`: every replica has run for a second; a failure rejects. */
  readonly until?: 'ended' | 'running';
}

interface InspectedWait extends TaskWaitOptions {
  /** Called with each state that does not end the wait. It throws to give up. */
  readonly inspect?: (task: TaskView) => Promise<void>;
}

/** Not from node:timers, because the page bundles this file. The next request notices an abort. */
const pause = (ms: number): Promise<void> => new Promise((resolve) => setTimeout(resolve, ms));

/** A GET that outlasts a restart of the agent, unless `deadline` (epoch milliseconds) comes first. */
export async function getWithRetry<T>(
  client: ApiClient,
  path: string,
  deadline: number,
  signal: AbortSignal | undefined,
): Promise<T> {
  for (let failedAt: number | undefined; ; await pause(RECONNECT_EVERY_MS)) {
    try {
      return await client.get<T>(path, signal);
    } catch (error) {
      failedAt ??= Date.now();
      if (!hasCode(error, 'unreachable') || Date.now() > Math.min(deadline, failedAt + RECONNECT_MS)) throw error;
    }
  }
}

/** True once every replica is older than `STEADY_MS`. Where the clocks differ by more than that it is true at once. */
const isSteady = (task: TaskView): boolean =>
  task.slots.every(({ startedAt }) => startedAt === null || Math.abs(Date.now() - startedAt) >= STEADY_MS);

const hasEnded = ({ state }: SlotView): boolean => state === 'finished' || state === 'failed';

const runsDespiteFault = ({ state, slots }: TaskView): boolean =>
  state === 'degraded' && slots.some(({ fault }) => fault) && slots.every((s) => /^(running|finished)$/.test(s.state));

/** Whether an `autoRemove` task has run successfully. Throws if the task was removed in any other way. */
async function finishedAndRemoved(client: ApiClient, id: string): Promise<boolean> {
  const view = await client.get<VerdictView>(`/v1/submissions/${encodeURIComponent(id)}`);
  if (view.verdict !== 'removed') return false;
  if (endCauseOf(view)?.kind === 'finished') return true;
  throw new TaskOrgError('runtime_failed', `task ${id} ${view.reason && `${view.reason} and `}was removed`, {
    hint: 'task-org events',
  });
}

/**
 * Resolves with the task, or with undefined for an `autoRemove` task that finished and is gone.
 * `recordWaitMs`: how long the task may be unknown here, since the master can accept it before this peer has applied that.
 */
export async function untilTask(
  client: ApiClient,
  nameOrId: string,
  { until = 'ended', timeoutMs = Infinity, signal, onProgress, inspect }: InspectedWait,
  recordWaitMs = Infinity,
): Promise<TaskView | undefined> {
  const startedAt = Date.now();
  let id = nameOrId;
  let seenAt = startedAt;
  let shown = '';
  let failure: { readonly generations: string; readonly since: number } | undefined;
  const read = (): Promise<TaskView> =>
    getWithRetry(client, `/v1/tasks/${encodeURIComponent(id)}`, startedAt + timeoutMs, signal);
  for (let next = client.get<TaskView>(`/v1/tasks/${encodeURIComponent(id)}`, signal); ; next = read()) {
    const task = await (Date.now() - seenAt > recordWaitMs ? next : next.catch(ignoreNotFound));
    if (task === undefined && (await finishedAndRemoved(client, id))) return undefined;
    if (task) [id, seenAt] = [task.id, Date.now()];
    if (task?.state === 'finished') return task;
    if (until === 'running' && task && (task.state === 'running' || runsDespiteFault(task)) && isSteady(task))
      return task;
    const failed = task?.slots.filter((s) => s.state === 'failed') ?? [];
    const generations = failed.map((s) => s.generation).join();
    if (failure?.generations !== generations) failure = { generations, since: Date.now() };
    // A replica that could not start may be about to move to another machine.
    const isFinal = failed.some((s) => s.exitCode !== null) || Date.now() - failure.since >= STEADY_MS;
    const hasFailed = task?.state === 'failed' && isFinal;
    if (until === 'ended' && (task?.state === 'stopped' || (hasFailed && task.slots.every(hasEnded)))) return task;
    if (until === 'running' && hasFailed)
      throw new TaskOrgError('runtime_failed', `task ${task.name} failed: ${task.error}`, {
        hint: `task-org logs ${task.name}`,
      });
    if (task) await inspect?.(task);
    const name = task?.name ?? id;
    const words = task ? `${task.state}${task.error ? `: ${task.error}` : ''}` : 'waiting for the record';
    if (words !== shown) onProgress?.(`${name}: ${words}`);
    shown = words;
    const notRunning = task?.state === 'running' ? 'has only just started' : 'does not run';
    if (Date.now() - startedAt > timeoutMs)
      throw new TaskOrgError(
        'timeout',
        `task ${name} ${until === 'running' ? notRunning : 'has not ended'} after ${Math.round(timeoutMs / 1000)} s (${words})`,
        { hint: `task-org why ${name}` },
      );
    await pause(POLL_MS);
  }
}
