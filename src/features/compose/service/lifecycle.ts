import { TaskOrgError } from '../../../model/errors.ts';
import type { TaskRecord } from '../../../model/records.ts';
import { type ApiContext, commitAndApply } from '../../../services/api/context.ts';
import { stopInOrder } from '../../../services/api/stop-task.ts';
import { removeStack } from '../core/commands.ts';
import { stackTasks } from '../model.ts';

export function findStack({ driver }: ApiContext, name: string): TaskRecord[] {
  const tasks = stackTasks(driver.peer.state(), name);
  if (tasks.length === 0)
    throw new TaskOrgError('not_found', `no stack ${name}`, {
      hint: 'task-org compose ls lists them; task-org compose up deploys one',
    });
  return tasks;
}

const needs = ({ spec }: TaskRecord, other: TaskRecord): boolean =>
  spec.group === other.spec.name || spec.dependsOn?.some(({ task }) => task === other.spec.name) === true;

/** Dependents first. Tasks in a cycle share a wave. */
export function stopWaves(tasks: readonly TaskRecord[]): (readonly TaskRecord[])[] {
  const free = tasks.filter((task) => !tasks.some((other) => needs(other, task)));
  return free.length === 0 ? [tasks] : [free, ...stopWaves(tasks.filter((task) => !free.includes(task)))];
}

async function stopAll(api: ApiContext, tasks: readonly TaskRecord[]): Promise<void> {
  for (const wave of stopWaves(tasks)) await Promise.all(wave.map((task) => stopInOrder(api, task)));
}

/** Stops the services in order, so that their last writes are backed up, and removes them. */
export async function takeDown(api: ApiContext, name: string, data: boolean): Promise<readonly TaskRecord[]> {
  const tasks = stackTasks(api.driver.peer.state(), name);
  await stopAll(api, tasks);
  await commitAndApply(
    api,
    `stack ${name}`,
    removeStack.create({ by: api.self, at: api.clock.wall() }, { name, data }),
  );
  return tasks;
}

/** `services` empty: all. */
export async function changeServices(
  api: ApiContext,
  name: string,
  verb: 'start' | 'stop' | 'restart',
  services: readonly string[],
): Promise<readonly TaskRecord[]> {
  const all = findStack(api, name);
  const unknown = services.find((service) => !all.some(({ spec }) => spec.service === service));
  if (unknown !== undefined)
    throw new TaskOrgError('not_found', `stack ${name} has no service ${unknown}`, { hint: 'task-org compose ps -a' });
  const chosen = new Set(all.filter(({ spec }) => services.length === 0 || services.includes(spec.service ?? '')));
  if (verb === 'stop') {
    await stopAll(api, [...chosen]);
    return [...chosen];
  }
  // Both sets grow while they are walked.
  const restarted = new Set(
    [...chosen].filter(({ spec }) => verb === 'restart' && !all.some((other) => other.spec.group === spec.name)),
  );
  for (const { spec } of restarted)
    for (const other of all)
      if (
        other.desired === 'running' &&
        other.spec.dependsOn?.some(({ task, restart }) => restart && task === spec.name)
      )
        restarted.add(other);
  const started = new Set([...chosen, ...restarted]);
  for (const task of started)
    for (const other of all) if (other.desired === 'stopped' && needs(task, other)) started.add(other);
  const ordered = stopWaves([...started])
    .flat()
    .reverse();
  for (const task of ordered)
    await commitAndApply(api, `stack ${name}`, {
      type: 'task.desire',
      by: api.self,
      at: api.clock.wall(),
      taskId: task.id,
      desired: 'running',
      restart: restarted.has(task),
    });
  return ordered;
}
