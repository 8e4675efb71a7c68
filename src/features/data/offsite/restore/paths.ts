import { posix } from 'node:path';
import { HOST_PATH_PART, isHostPathSet, isSetOfPath } from '#model/host-path-backups.ts';
import { hostPathBehind } from '#model/host-path-behind.ts';
import { dataSetOf } from '#model/backups.ts';
import { imageVolumeAt, inBackup, locate } from '#model/data-paths.ts';
import { formatTime } from '#model/dates.ts';
import { TaskOrgError } from '#model/errors.ts';
import { printableOf } from '#model/file-names.ts';
import type { ExportedData } from '#features/data/export/client.ts';
import { findSaved, type SavedTask } from './plan.ts';

// Finds `TASK:/path` in a snapshot, and in the data of the task as it is now. The two differ if its volumes have changed.

export interface TaskPath {
  readonly task: string;
  readonly path: string;
}

export interface SavedPath {
  readonly name: string;
  readonly slot: number;
  readonly data: ExportedData;
  /** Printable, inside `data`. */
  readonly path: string;
}

/** Throws not_found or invalid_input. */
export async function findSavedPath(
  saved: readonly SavedTask[],
  wanted: TaskPath,
  has: (data: ExportedData, path: string) => Promise<boolean>,
): Promise<SavedPath> {
  const selected = findSaved(saved, wanted.task);
  const { slot = 0 } = selected;
  const { spec } = selected.task;
  const { name, group, replicas } = spec;
  if (selected.slot === undefined && replicas > 1 && group === undefined)
    throw new TaskOrgError('invalid_input', `${name} had ${replicas} replicas, each with data of its own`, {
      hint: `name one of them: ${dataSetOf(name, 0)}:${wanted.path}`,
    });
  const holder = group === undefined ? selected.task : findSaved(saved, group).task;
  const data = holder.data.find((one) => one.slot === (group === undefined ? slot : 0));
  if (data === undefined)
    throw new TaskOrgError('not_found', `the snapshot has no data of ${wanted.task}`, {
      hint: 'it had no volume or no backup then; --at chooses another snapshot',
    });
  // A snapshot does not list the volumes of an image, but their names follow from their paths.
  const imageVolumes = [];
  const names = wanted.path.split('/').filter((one) => one !== '' && one !== '.' && one !== '..');
  for (let depth = 1; depth <= names.length; depth++) {
    const volume = imageVolumeAt(`/${names.slice(0, depth).join('/')}`);
    if (spec.volumes.some(({ path }) => path === volume.path)) continue;
    if (await has(data, locate({ spec, imageVolumes: [volume] }, slot, volume.path).path)) imageVolumes.push(volume);
  }
  const path = printableOf(locate({ spec, imageVolumes }, slot, wanted.path).path);
  if (!(await has(data, path)))
    throw new TaskOrgError('not_found', `the snapshot has no ${wanted.path} in ${wanted.task}`, {
      hint: '--at chooses an earlier snapshot; symbolic links in the path are not followed',
    });
  return { name, slot, data, path };
}

/** For `SET:/path`, and for `TASK:/path` in a host path. Throws invalid_input if several machines had that path. */
export function findSavedHostPath(
  saved: readonly SavedTask[],
  keptData: readonly { readonly name: string; readonly data: readonly ExportedData[] }[],
  wanted: TaskPath,
): SavedPath | undefined {
  const sets = keptData.flatMap(({ name, data }) =>
    data.flatMap((one) => (isHostPathSet(dataSetOf(name, one.slot)) ? { name, slot: one.slot, data: one } : [])),
  );
  const inPart = (path: string): string => printableOf(inBackup(undefined, `${HOST_PATH_PART}/${path}`));
  const named = sets.find(({ name, slot }) => wanted.task === name || wanted.task === dataSetOf(name, slot));
  if (named !== undefined) return { ...named, path: inPart(wanted.path) };
  const path = hostPathBehind(findSaved(saved, wanted.task).task.spec, wanted.path);
  for (let top = path; top !== undefined && top !== '/'; top = posix.dirname(top)) {
    const [found, ...others] = sets.filter(({ name, slot }) => isSetOfPath(dataSetOf(name, slot), top));
    if (found === undefined) continue;
    if (others.length === 0) return { ...found, path: inPart(path?.slice(top.length) ?? '') };
    const times = [found, ...others].map(({ name, data }) => `${name} (${formatTime(data.at)})`);
    throw new TaskOrgError('invalid_input', `the snapshot has ${top} of several machines`, {
      hint: `write one of these in place of the task, as in NAME:/ - ${times.join(', ')}`,
    });
  }
  return undefined;
}
