import { posix } from 'node:path';
import type { Peer } from '../../../core/peer/peer.ts';
import { membersOf } from '../../../core/state/groups.ts';
import { dataSetOf } from '../../../model/backups.ts';
import { inBackup, isBelow, locate } from '../../../model/data-paths.ts';
import { TaskOrgError } from '../../../model/errors.ts';
import { MEMBER_VOLUMES, volumesOf } from '../../../model/image-volumes.ts';
import type { TaskRecord } from '../../../model/records.ts';
import { SEED_CONTENT } from '../../../model/task-mounts.ts';
import type { FeatureViews } from '../../../services/api/feature-views.ts';
import { findSlot, type SlotData } from '../../../services/api/views-data.ts';
import type { Entries } from '../schemas.ts';

/** The data that holds a task's path, which for a member of a group is its owner's, and the path in its backups. */
export function findPlace(peer: Peer, volume: string, text = ''): { slot: SlotData; path: string } {
  const named = findSlot(peer, volume);
  const { task } = named;
  const slot = task?.spec.group === undefined ? named : findSlot(peer, dataSetOf(task.spec.group, 0));
  if (slot.set === undefined && slot.task?.spec.backup === undefined)
    throw new TaskOrgError('not_found', `${volume} has no backups, so its files cannot be listed`, {
      hint: 'give the task a volume, and do not set backup: off',
    });
  const isMounted = task !== undefined && text.startsWith('/') && text !== '/';
  return {
    slot,
    path: isMounted ? locate(task, named.slot, text).path : inBackup(undefined, text === '/' ? '' : text),
  };
}

/** The tasks that mount a slot's data. */
export const usersOf = (peer: Peer, { task }: SlotData): TaskRecord[] =>
  task ? [task, ...membersOf(peer.state(), task.spec.name)].filter(({ spec }) => !spec.volumesOnly) : [];

/** Where the user's files begin in a snapshot with these parts. A relative bind keeps its own records above that. */
export function mountsOf(peer: Peer, views: FeatureViews, slot: SlotData, parts: readonly string[]): Entries['mounts'] {
  const uses = usersOf(peer, slot).flatMap((task) =>
    volumesOf(task).map((volume) => ({ task, volume, path: locate(task, 0, volume.path).path })),
  );
  const tops = parts.flatMap((part) => {
    const own = uses.filter(({ path }) => isBelow(path, part));
    if (part === `volume/${MEMBER_VOLUMES}` && slot.task && own.every(({ task }) => task.spec.replicas === 1))
      return own.map(({ path }) => path);
    const isBind = slot.task?.spec.volumes.some(({ name, seed }) => `volume/${name}` === part && seed !== undefined);
    return part === 'memory' || part === 'image' ? [] : posix.join(part, isBind ? SEED_CONTENT : '');
  });
  const { volumes = [] } = views.volumeFields(slot.id, slot.task);
  return tops.map((top) => {
    const own = uses.filter(({ path }) => isBelow(path, top));
    const label = volumes.find(({ name }) => name !== MEMBER_VOLUMES && isBelow(top, `volume/${name}`))?.label;
    const mountedAt = own.map(({ task, volume }) => `${task.spec.name}:${volume.path}`);
    return { path: top, name: label ?? mountedAt[0] ?? posix.basename(top), mountedAt };
  });
}
