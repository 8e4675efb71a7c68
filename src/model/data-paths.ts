import { hash } from 'node:crypto';
import { join } from 'node:path';
import { type DataSetId, dataSetOf } from './backups.ts';
import { TaskOrgError } from './errors.ts';
import { isImageVolumePart, MEMBER_VOLUMES, type Volume, volumesOf } from './image-volumes.ts';
import type { TaskRecord } from './records.ts';
import { keepsLayer } from './task-spec.ts';

// Where a path that a task sees is in its backups.

/** The volume for a path that an image declares. The name is stored in backups: it must never change for a given path. */
export function imageVolumeAt(path: string): Volume {
  const readable = path
    .slice(1)
    .replaceAll(/[^A-Za-z0-9]+/g, '-')
    .slice(-40);
  return { name: `image-${readable}-${hash('sha256', path).slice(0, 8)}`, path, readOnly: false };
}

/** Maps a task's path to a backup's: `/data/file` is `volume/NAME/file` inside a volume, else `layer/data/file`. */
export function inBackup(task: Pick<TaskRecord, 'spec' | 'imageVolumes'> | undefined, text: string): string {
  const names = text.split('/').filter((name) => name !== '' && name !== '.');
  if (names.includes('..')) throw new TaskOrgError('invalid_input', `${text}: expected a path without ..`);
  const path = names.join('/');
  if (!text.startsWith('/')) return path;
  const mounts = (task === undefined ? [] : volumesOf(task)).map((v) => ({
    ...v,
    at: v.path.split('/').filter(Boolean).join('/'),
  }));
  const over = mounts
    .filter(({ at }) => path === at || path.startsWith(`${at}/`))
    .sort((a, b) => b.at.length - a.at.length);
  const [volume] = over;
  if (volume !== undefined) return `volume/${join(volume.name, volume.subPath ?? '')}${path.slice(volume.at.length)}`;
  if (task !== undefined && keepsLayer(task.spec)) return path === '' ? 'layer' : `layer/${path}`;
  throw new TaskOrgError('invalid_input', `${text} is in no volume of the task`, {
    hint: `volumes: ${mounts.map((v) => v.path).join(', ') || 'none'}; of a process task's work directory: work/FILE`,
  });
}

/** The data set that holds a path of a task's slot, and the path inside its backups. Throws invalid_input outside the volumes. */
export function locate(
  task: Pick<TaskRecord, 'spec' | 'imageVolumes'>,
  slot: number,
  text: string,
): { set: DataSetId; path: string } {
  const { name, group } = task.spec;
  const path = inBackup(task, text);
  if (group === undefined) return { set: dataSetOf(name, slot), path };
  const isOfImage = isImageVolumePart(path.split('/', 2).join('/'));
  const asMember = `volume/${MEMBER_VOLUMES}/${dataSetOf(name, slot)}/${path.slice('volume/'.length)}`;
  return { set: dataSetOf(group, 0), path: isOfImage ? asMember : path };
}

/** The part of a backup that a path is in, such as `volume/data` or `work`. */
export const partOf = (path: string): string => path.split('/', path.startsWith('volume/') ? 2 : 1).join('/');

/** Whether `path` is `top` or inside it. */
export const isBelow = (path: string, top: string): boolean => path === top || path.startsWith(`${top}/`);

/** A task sees a backup's `path` at `at`, where it `hides` a path of another volume. */
export interface MountPoint {
  readonly task: string;
  readonly at: string;
  readonly path: string;
  readonly hides?: string;
}

/** Maps a backup's path, or a message that begins with one, to a task's path. A path that no task sees stays as it is. */
export function inTask(path: string, points: readonly MountPoint[]): string {
  const isHidden = points.some(({ hides }) => hides && path.startsWith(`${hides}/`));
  const point = isHidden ? undefined : points.find((one) => isBelow(path, one.path));
  return point ? point.at + path.slice(point.path.length) : path;
}

export const noSuchPath = (path: string): TaskOrgError =>
  new TaskOrgError('not_found', `the backup has no ${path}`, {
    hint: 'look for its versions in the other backups; symbolic links in a path are not followed',
  });
