import type { ApiClient } from '#client/api-client.ts';
import { stoppedDependency } from '#client/wait-for-data.ts';
import { getWithRetry, untilTask, type WaitOptions } from '#client/wait.ts';
import { ignoreNotFound, TaskOrgError } from '#model/errors.ts';
import type { TaskDetail, TaskView } from '#services/api/schemas.ts';

// A task that a restore has changed, or that awaits a job, cannot start while its dependency is stopped.

export const taskReader = (client: ApiClient) => (name: string) =>
  getWithRetry<TaskDetail>(client, `/v1/tasks/${encodeURIComponent(name)}`, Infinity, undefined).catch(ignoreNotFound);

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
