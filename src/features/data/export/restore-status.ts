import { setTimeout as delay } from 'node:timers/promises';
import type { ApiClient } from '#client/api-client.ts';
import { shortLines } from '#model/short-list.ts';
import type { TaskView } from '#services/api/schemas.ts';

/** Long enough for the master to place a task, and for its machine to refuse it. */
const WATCH_MS = 5000;
const POLL_MS = 200;
/** Each costs a request to the master. */
const MAX_EXPLAINED = 20;
const MAX_MACHINES = 3;
const STUCK = ['pending', 'backoff', 'failed'];

export interface Wait {
  readonly reason: string;
  /** No machine takes the task, or it has failed. Otherwise it may only wait for another that is starting. */
  readonly isBlocked: boolean;
}

/**
 * Says why restored tasks do not run, by name. New machines may lack the names, labels, host paths or subnets that a task
 * asks for. A task that is merely starting is left out.
 */
export async function whyWaiting(client: ApiClient, names: readonly string[]): Promise<Map<string, Wait>> {
  const deadline = performance.now() + WATCH_MS;
  const reasons = new Map<string, Wait>();
  const open = new Set(names);
  while (open.size > 0) {
    const { items } = await client.get<{ items: TaskView[] }>('/v1/tasks');
    const tasks = items.filter(
      ({ name, desired, state }) =>
        open.has(name) && desired === 'running' && state !== 'running' && state !== 'finished',
    );
    const isLast = performance.now() >= deadline;
    open.clear();
    for (const task of tasks) {
      // While a replica starts, its `error` is its progress.
      const stuck = task.slots.find(({ state, error }) => STUCK.includes(state) && error !== '');
      const isUnplaced = task.slots.some(({ state }) => state === 'pending');
      const rejections = isUnplaced && reasons.size < MAX_EXPLAINED ? await rejectionsOf(client, task) : [];
      if (rejections.length > 0) reasons.set(task.name, { reason: rejections.join('; '), isBlocked: true });
      else if (!isLast && task.state !== 'failed') open.add(task.name);
      else if (stuck !== undefined)
        reasons.set(task.name, { reason: stuck.error, isBlocked: stuck.state !== 'pending' });
    }
    if (open.size > 0) await delay(POLL_MS);
  }
  return reasons;
}

async function rejectionsOf(client: ApiClient, { id }: TaskView): Promise<string[]> {
  type Detail = { waiting: { rejections: { reason: string }[] } | null };
  const rejections =
    (await client.get<Detail>(`/v1/tasks/${id}`)).waiting?.rejections.map(({ reason }) => reason) ?? [];
  return shortLines(rejections, MAX_MACHINES);
}
