import { posix } from 'node:path';
import { membersOf } from '#core/state/groups.ts';
import type { ClusterState } from '#core/state/types.ts';
import { isBelow, locate, type MountPoint } from '#model/data-paths.ts';
import { volumesOf } from '#model/image-volumes.ts';
import type { TaskRecord } from '#model/records.ts';

// Which tasks see the data of an owner, and at which paths.

/** The tasks that use a slot's data. The owner of a stack's group only holds it. */
export function usersOf(state: ClusterState, task: TaskRecord | undefined): TaskRecord[] {
  if (task === undefined) return [];
  const { name, runtime, stack, volumesOnly } = task.spec;
  const members = membersOf(state, name);
  return volumesOnly || (runtime === 'process' && stack && members.length > 0) ? [...members] : [task, ...members];
}

export const mountPointsOf = (state: ClusterState, owner: TaskRecord | undefined): MountPoint[] =>
  usersOf(state, owner).flatMap((task) =>
    volumesOf(task)
      .map(({ path }) => ({ task: task.spec.name, at: posix.resolve('/', path), path: locate(task, 0, path).path }))
      .sort((a, b) => b.at.length - a.at.length)
      .map((one, i, all) => {
        const outer = all.slice(i + 1).find(({ at }) => isBelow(one.at, at));
        return outer ? { ...one, hides: outer.path + one.at.slice(outer.at.length) } : one;
      }),
  );
