import { posix } from 'node:path';
import type { Peer } from '#core/peer/peer.ts';
import { dataSetOf } from '#model/backups.ts';
import { inBackup, isBelow, locate } from '#model/data-paths.ts';
import { TaskOrgError } from '#model/errors.ts';
import { bytesOfName, printableOf } from '#model/file-names.ts';
import { inHostPathSet } from '#model/host-path-backups.ts';
import { MEMBER_VOLUMES } from '#model/image-volumes.ts';
import { SEED_CONTENT } from '#model/task-mounts.ts';
import type { FeatureViews } from '#services/api/feature-views.ts';
import { mountPointsOf, usersOf } from '#services/api/mount-points.ts';
import { findSlot, type SlotData } from '#services/api/views-data.ts';
import type { Entries, MountPoint } from '../schemas.ts';

/** The data that holds a task's path, which for a member of a group is its owner's, and the path in its backups. */
export function findPlace(peer: Peer, volume: string, given = ''): { slot: SlotData; path: string } {
  const named = findSlot(peer, volume);
  const { task } = named;
  const text = inHostPathSet(named.id, given);
  const slot = task?.spec.group === undefined ? named : findSlot(peer, dataSetOf(task.spec.group, 0));
  if (slot.set === undefined && slot.task?.spec.backup === undefined)
    throw new TaskOrgError('not_found', `${volume} has no backups, so its files cannot be listed`, {
      hint: 'give the task a volume, and do not set backup: off',
    });
  if (task === undefined && /^\/./.test(text))
    throw new TaskOrgError('invalid_input', `the task of ${slot.id} was removed, so its mount paths are unknown`, {
      hint: `use a path that task-org volume files ${slot.id} lists`,
    });
  const wanted = printableOf(bytesOfName(text === '/' ? '' : text));
  return {
    slot,
    path: task && wanted.startsWith('/') ? locate(task, named.slot, wanted).path : inBackup(undefined, wanted),
  };
}

/** Throws invalid_input unless `path`, which `findPlace` made of `given`, can name a user's file. */
export function expectInVolume(volume: string, path: string, given = ''): void {
  if (/^(work|layer|volume\/[^/]+)(\/|$)/.test(path)) return;
  throw new TaskOrgError('invalid_input', `path: expected one in a volume, such as /data/file, found '${given}'`, {
    hint: `task-org volume files ${volume} lists the volumes`,
  });
}

/** Where the user's files begin in a snapshot with these parts. A relative bind keeps its own records above that. */
export function mountsOf(peer: Peer, views: FeatureViews, slot: SlotData, parts: readonly string[]): Entries['mounts'] {
  const [users, points] = [usersOf(peer.state(), slot.task), mountPointsOf(peer.state(), slot.task)];
  const pointsIn = (top: string): MountPoint[] => points.filter(({ path }) => isBelow(path, top));
  const tops = parts.flatMap((part) => {
    if (part === `volume/${MEMBER_VOLUMES}` && slot.task && users.every(({ spec }) => spec.replicas === 1))
      return pointsIn(part).map(({ path }) => path);
    if (part === 'memory' || part === 'image' || (part === 'work' && users[0] !== slot.task)) return [];
    const isBind = slot.task?.spec.volumes.some(({ name, seed }) => `volume/${name}` === part && seed !== undefined);
    return posix.join(part, isBind ? SEED_CONTENT : '');
  });
  const { volumes = [] } = views.volumeFields(slot.id, slot.task);
  return tops.sort().map((top) => {
    const label = volumes.find(({ name }) => name !== MEMBER_VOLUMES && isBelow(top, `volume/${name}`))?.label;
    const mountedAt = pointsIn(top).map(({ task, at }) => `${task}:${at}`);
    return { path: top, name: label ?? mountedAt[0] ?? posix.basename(top), mountedAt };
  });
}
