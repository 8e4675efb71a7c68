import type { ApiClient } from '#client/api-client.ts';
import { stoppedDependency } from '#client/wait-for-data.ts';
import { getWithRetry, untilTask, type WaitOptions } from '#client/wait.ts';
import { ignoreNotFound, TaskOrgError } from '#model/errors.ts';
import type { Dependency } from '#model/task-stack.ts';
import type { TaskDetail, TaskView } from '#services/api/schemas.ts';
import { type Listing, printWarnings } from './output.ts';

// A task runs on when its dependency is stopped, but it cannot start again after a restore.

export const taskReader = (client: ApiClient) => (name: string) =>
  getWithRetry<TaskDetail>(client, `/v1/tasks/${encodeURIComponent(name)}`, Infinity, undefined).catch(ignoreNotFound);

/** For the plan of a restore that restarts the users of these data sets, and all tasks of `stack`. */
export async function warnOfStoppedDependencies(
  client: ApiClient,
  sets: readonly { readonly set: string }[],
  stack?: string,
): Promise<void> {
  const { items } = await client.get<Listing<TaskView>>('/v1/tasks');
  const stopped = items.filter(({ desired, state }) => desired === 'stopped' && state !== 'finished');
  if (stopped.length === 0) return;
  const owners = sets.map(({ set }) => set.replace(/\.\d+$/, ''));
  for (const { name, group = name, desired, state, ...task } of items) {
    const isRestored = owners.includes(group) || (stack !== undefined && task.stack === stack);
    if (!isRestored || desired !== 'running' || state === 'finished') continue;
    const { dependsOn = [] } = ((await taskReader(client)(name))?.spec ?? {}) as { dependsOn?: Dependency[] };
    for (const { task: other, required = true } of dependsOn)
      if (required && stopped.some((one) => one.name === other))
        printWarnings([
          `${name} cannot start again while ${other} is stopped; it stays down until task-org start ${other}`,
        ]);
  }
}

/** Waits until a task runs after a restore. Throws runtime_failed as soon as it waits for a stopped task. */
export function untilRestarted(client: ApiClient, name: string, options: WaitOptions): Promise<TaskView | undefined> {
  const inspect = async (task: TaskView): Promise<void> => {
    const stopped = await stoppedDependency(taskReader(client), task);
    if (stopped !== undefined)
      throw new TaskOrgError(
        'runtime_failed',
        `the data is restored, but ${name} cannot start while ${stopped} is stopped`,
        {
          hint: `task-org start ${stopped}`,
        },
      );
  };
  return untilTask(client, name, { ...options, until: 'running', inspect });
}
