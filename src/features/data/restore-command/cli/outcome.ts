import { setTimeout as sleep } from 'node:timers/promises';
import type { ApiClient } from '#client/api-client.ts';
import { getWithRetry } from '#client/wait.ts';
import { TaskOrgError } from '#model/errors.ts';
import { quoteWord } from '#model/shell-words.ts';
import type { TaskView } from '#services/api/schemas.ts';
import { type Listing, note, printWarnings } from '#terminal/output.ts';
import { type RestoreOptions, stateBefore, undoCommand } from '#terminal/replaced-data.ts';
import { untilRestarted } from '#terminal/stopped-dependencies.ts';
import type { Flags, Subject } from './request.ts';

// What follows the switch of the data: the way back, and the wait for the application.

/** For each task, once its data is written. */
const START_MS = 10 * 60_000;
const POLL_MS = 500;

export const optionsOf = ({ yes, dryRun, verify }: Flags): RestoreOptions => ({
  yes,
  dryRun,
  verify,
  report: ({ items, warnings = [] }, stack) => {
    printWarnings(warnings);
    const undo = undoCommand(items, stack);
    if (undo !== undefined) note(`To undo it, go back to the ${stateBefore(warnings)}: ${undo}`);
    else if (items.length > 0) note('No other data was set aside, so there is nothing to undo.');
  },
});

/** The tasks of a stack, or those that share a task's data. */
export function usersOf({ kind, name }: Subject, tasks: readonly TaskView[]): TaskView[] {
  if (kind === 'stack') return tasks.filter(({ stack }) => stack === name);
  const named = tasks.find((one) => one.name === name) ?? tasks.find((one) => one.name === name.replace(/\.\d+$/, ''));
  const owner = named?.group ?? named?.name;
  return tasks.filter((one) => (one.group ?? one.name) === owner);
}

/** `started` means that it has no health check, and `ended` that it has finished and does not run. */
type Outcome = 'healthy' | 'started' | 'ended';

/** Waits until a task runs and its health checks pass. Throws runtime_failed or timeout. */
export async function untilHealthy(client: ApiClient, name: string): Promise<Outcome> {
  const deadline = Date.now() + START_MS;
  for (let isFirst = true; ; isFirst = false) {
    const timeoutMs = deadline - Date.now();
    const task = await untilRestarted(client, name, { timeoutMs, ...(isFirst && { onProgress: note }) });
    const health = task?.slots.filter(({ state }) => state === 'running').map((slot) => slot.health) ?? [];
    if (health.length === 0) return 'ended';
    if (health.every((one) => one === 'healthy' || one === 'none'))
      return health.includes('none') ? 'started' : 'healthy';
    if (Date.now() > deadline)
      throw new TaskOrgError('timeout', `${name} has its data, but its health check does not pass`, {
        hint: `task-org logs ${name}`,
      });
    if (isFirst) note(`${name}: waiting for its health check`);
    await sleep(POLL_MS);
  }
}

/** Waits for those that are meant to run. Throws if one fails or does not start in time. */
export async function untilRunning(client: ApiClient, subject: Subject): Promise<void> {
  const { items } = await getWithRetry<Listing<TaskView>>(client, '/v1/tasks', Infinity, undefined);
  const users = usersOf(subject, items);
  const wanted = users.filter(({ desired, slots }) => desired === 'running' && slots.length > 0);
  const exited = wanted.filter(({ state, stack }) => state === 'failed' && stack !== undefined);
  const outcomes: Outcome[] = [];
  for (const task of wanted) if (!exited.includes(task)) outcomes.push(await untilHealthy(client, task.name));
  if (exited[0] !== undefined)
    throw new TaskOrgError(
      'runtime_failed',
      `${subject.name} is restored, but ${exited[0].name} has exited with an error`,
      {
        hint: `a restore starts no service that has exited; start it with task-org restart ${exited[0].name}`,
      },
    );
  if (users.length === 0) return note(`${subject.name} is not deployed, and gets the data with the next up or run.`);
  if (wanted.length === 0) return note(`${subject.name} is stopped, and gets the data when you start it.`);
  if (outcomes.every((one) => one === 'ended'))
    return note(`${subject.name} is restored, but has finished and does not run.`);
  if (outcomes.includes('started'))
    note('A task without a health check has only been started, and may need a moment before it answers.');
  note(`${subject.name} runs on the restored data.`);
}

/** Says what Ctrl-C leaves behind, and then lets it end the program. `path` is a TASK:PATH that the peers fetch themselves. */
export function explainInterrupt({ trash }: Flags, path?: string): void {
  process.once('SIGINT', () => {
    if (path !== undefined)
      note(
        `Interrupted. A restore that has begun goes on in the cluster; task-org volume files ${quoteWord(path)} shows the result.`,
      );
    else
      note(
        trash !== undefined
          ? 'Interrupted. A confirmed restore goes on once the present tasks have stopped, which takes their final backup; task-org events shows its end.'
          : 'Interrupted. A download is given up, but a restore that has begun to stop tasks goes on; see task-org operation ls.',
      );
    process.kill(process.pid, 'SIGINT');
  });
}
