import { replacementOf } from '#core/state/replacements.ts';
import { ownSpec } from '#core/state/volume-holds.ts';
import type { Command } from '#model/commands.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { TaskRecord } from '#model/records.ts';
import { type ApiContext, commitAndApply, metaOf } from '#services/api/context.ts';
import { holdRefusal } from '../core/volume-holds.ts';
import { stackTasks } from '../model.ts';

export function findStack({ driver }: ApiContext, name: string): TaskRecord[] {
  const tasks = stackTasks(driver.peer.state(), name);
  if (tasks.length === 0)
    throw new TaskOrgError('not_found', `no stack ${name}`, {
      hint: 'task-org compose ls lists them; task-org compose up deploys one',
    });
  return tasks;
}

type Desire = Omit<Extract<Command, { type: 'task.desire' }>, 'type' | 'by' | 'at' | 'taskId'>;

/** `what` names the change in errors. */
export const commitDesire = (api: ApiContext, what: string, { id }: TaskRecord, desire: Desire): Promise<void> =>
  commitAndApply(api, what, { type: 'task.desire', ...metaOf(api), taskId: id, ...desire });

/** `timeout`: seconds, instead of its stop grace. 0 also kills a task that is stopping already. */
export async function orderStop(api: ApiContext, task: TaskRecord, timeout: number | undefined): Promise<void> {
  const staysStopped = task.desired === 'stopped' && replacementOf(api.driver.peer.state(), task.id) === undefined;
  if (staysStopped && timeout !== 0) return;
  const grace = timeout !== undefined && { graceMs: timeout * 1000 };
  await commitDesire(api, `stop ${task.spec.name}`, task, { desired: 'stopped', restart: false, ...grace });
}

/** The stack's tasks, and those of the named services. Without names, all are chosen. */
export function chooseServices(
  api: ApiContext,
  name: string,
  services: readonly string[] = [],
): { all: TaskRecord[]; chosen: TaskRecord[] } {
  const { peer } = api.driver;
  const tasks = findStack(api, name);
  for (const task of tasks) {
    const isChosen = services.length === 0 || services.includes(ownSpec(peer.state(), task).service ?? '');
    const refusal = isChosen ? holdRefusal(peer.state(), task) : undefined;
    if (refusal !== undefined) throw new TaskOrgError('refused', `${task.spec.name}: ${refusal.reason}`);
  }
  // As in Docker, one-off tasks are not among the services.
  const all = tasks.filter(({ spec }) => !spec.oneOff);
  const unknown = services.find((service) => !all.some(({ spec }) => spec.service === service));
  if (unknown !== undefined)
    throw new TaskOrgError('not_found', `stack ${name} has no service ${unknown}`, { hint: 'task-org compose ps -a' });
  return { all, chosen: all.filter(({ spec }) => services.length === 0 || services.includes(spec.service ?? '')) };
}
