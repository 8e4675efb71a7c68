import { posix } from 'node:path';
import { type DataSetId, partsOfDataSet } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { NamedVolume } from '#services/api/schemas-named-volumes.ts';

// Chooses the volumes that are listed, and the one that a name means. Pure.

/** A volume in one data set. After a move, the former holder's backups may have an outdated copy. */
export interface StoredVolume extends Omit<NamedVolume, 'ref' | 'dangling' | 'set'> {
  readonly set: DataSetId;
  /** Its name in specs and backups. Undefined if it is the whole set. */
  readonly storedAs?: string;
  /** It is one volume, whichever of its stack's tasks holds it. */
  readonly isOfProject: boolean;
  /** The copy with the highest rank is the current one. With Infinity it is in use, and below 0 it is outdated. */
  readonly rank: number;
}

export const isCopyOf = (a: StoredVolume, b: StoredVolume): boolean =>
  a.isOfProject &&
  b.isOfProject &&
  a.stack === b.stack &&
  a.storedAs === b.storedAs &&
  partsOfDataSet(a.set).slot === partsOfDataSet(b.set).slot;

export function currentVolumes(all: readonly StoredVolume[]): StoredVolume[] {
  const byName = Map.groupBy(all, ({ storedAs }) => storedAs);
  const isOutranked = (one: StoredVolume): boolean =>
    byName.get(one.storedAs)?.some((other) => isCopyOf(one, other) && other.rank > one.rank) === true;
  return all.filter((one) => one.rank >= 0 && !isOutranked(one));
}

/** The name of a stack's volume wins over the volumes of single tasks, which may all have the same one. */
function matching(volumes: readonly StoredVolume[], text: string): StoredVolume[] {
  const name = text.length > 1 ? text.replace(/\/+$/, '') : text;
  const named = volumes.filter((one) => one.name === name);
  const found = named.length > 0 ? named : volumes.filter(({ storedAs }) => storedAs === name);
  return found.some(({ isOfProject }) => isOfProject) ? found.filter(({ isOfProject }) => isOfProject) : found;
}

/** `isTask`: whether a task or data set has a name, which then means that one. */
export function viewOf(
  volume: StoredVolume,
  current: readonly StoredVolume[],
  isTask: (name: string) => boolean,
): NamedVolume {
  const { storedAs, isOfProject, rank: _rank, ...view } = volume;
  const isUnique = (name: string): boolean => !isTask(name) && matching(current, name).every((one) => one === volume);
  // In VOLUME:PATH, a name with a slash would be a path of this machine.
  const names = isOfProject ? [volume.name, storedAs ?? ''].filter((name) => name === posix.basename(name)) : [];
  return { ...view, ref: names.find(isUnique) ?? volume.set, dangling: volume.mounts.length === 0 };
}

/** Throws invalid_input if several have the name. */
export function volumeNamed(current: readonly StoredVolume[], name: string): StoredVolume | undefined {
  const found = matching(current, name);
  if (found.length <= 1) return found[0];
  const isStoredApart = new Set(found.map(({ storedAs }) => storedAs)).size === found.length;
  const choices = found.map(({ storedAs, set }) => (isStoredApart && storedAs) || set);
  throw new TaskOrgError('invalid_input', `${found.length} volumes are called ${name}`, {
    hint: `name one of these instead: ${choices.slice(0, 10).join(', ')}`,
  });
}
