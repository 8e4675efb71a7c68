import { posix } from 'node:path';
import type { ApiClient } from '#client/api-client.ts';
import { TaskOrgError } from '#model/errors.ts';
import { isWithin } from '#model/host-access.ts';
import { isHostPathSet } from '#model/host-path-backups.ts';
import { hostPathBehind } from '#model/host-path-behind.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { TaskDetail } from '#services/api/schemas.ts';

export interface OnHost {
  readonly node: string;
  /** On that machine. */
  readonly path: string;
  /** `SET:/PATH`, which names it in its backups. */
  readonly source: string;
}

/** Where `TASK:/PATH` is, if the task sees a host path there. */
export async function findOnHost(client: ApiClient, text: string): Promise<OnHost | undefined> {
  const [name = '', given = ''] = text.split(/:(.*)/s);
  if (!given.startsWith('/') || isHostPathSet(name) || isHostPathSet(`${name}.0`)) return undefined;
  // The command itself explains a name that is wrong.
  const inspect = (task: string) => client.get<TaskDetail>(`/v1/tasks/${encodeURIComponent(task)}`).catch(() => {});
  const [, owner, slot] = /^(.+)\.(\d+)$/.exec(name) ?? [];
  const whole = await inspect(name);
  const task = whole ?? (owner === undefined ? undefined : await inspect(owner));
  if (!task?.hostPathBackups) return undefined;
  const spec = task.spec as TaskSpec;
  const volumes = [...spec.volumes, ...(task.imageVolumes ?? [])];
  const path = hostPathBehind({ ...spec, volumes }, given);
  const node = whole ? undefined : task.slots[Number(slot)]?.node;
  const around = task.hostPathBackups
    .filter((one) => path !== undefined && isWithin(path, one.path) && one.node === (node ?? one.node))
    .sort((a, b) => b.path.length - a.path.length);
  const [found] = around;
  if (found === undefined || path === undefined) return undefined;
  if (around.some((one) => one.node !== found.node))
    throw new TaskOrgError('invalid_input', `${name} has ${path} on several machines, each with backups of its own`, {
      hint: `name one replica, as in ${name}.0:${given}`,
    });
  const top = found.isFile ? posix.dirname(found.path) : found.path;
  return { node: found.node, path, source: `${found.set}:/${posix.relative(top, path) || '.'}` };
}
