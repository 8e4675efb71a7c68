import { hash } from 'node:crypto';
import { NAME_PATTERN } from '#model/task-spec.ts';

// The names under which a project's volumes and uploaded files are stored. Pure.

/** A project's named volumes, by the names under which they are stored. `name` is the one that Docker would use. */
export type KnownVolumes = Readonly<Record<string, { readonly name: string; readonly isExternal?: boolean }>>;

/** Ends the seed of a live bind, by which every copy of the project can tell that the volume is a live folder's. */
export const LIVE_SUFFIX = '000000000000';
export const isLiveSeed = (seed = ''): boolean => seed.endsWith(LIVE_SUFFIX);

/** Ends the seeds of an adopted folder. They have only git's files, which are a part of the folder. */
export const ADOPTED_SUFFIX = 'aaaaaaaaaaaa';
export const isAdoptedSeed = (seed = ''): boolean => seed.endsWith(ADOPTED_SUFFIX);

export const digest = (text: string, length: number): string => hash('sha256', text).slice(0, length);
export const seedPrefix = (project: string): string => `files-${digest(project, 12)}-`;

/** Stored in backups: the result for a given text must never change. */
export const validName = (text: string): string =>
  new RegExp(NAME_PATTERN).test(text) ? text : `${text.replaceAll(/[^\w-]+/g, '-').slice(0, 54)}-${digest(text, 8)}`;

/** The same whatever the files are: a seed is delivered once, so the original is never merged in again. */
export const importSeed = (project: string, path: string): string =>
  `${seedPrefix(project)}${digest(path, 8)}-${digest(path, 32)}`;

export const seedName = (project: string, path: string, ofFiles: string, suffix: string): string =>
  `${seedPrefix(project)}${digest(path, 8)}-${digest(ofFiles, 32 - suffix.length)}${suffix}`;

/** Holds the base of an adopted folder's first merge: git's files, as they were when the folder had them already. No task names it. */
export const baseSeed = (project: string, volume: string): string => seedName(project, volume, volume, ADOPTED_SUFFIX);

const withoutProject = (seed: string): string => seed.replace(/^files-[0-9a-f]{12}-/, '');

/** A seed keeps the hashes of its path and its files when its stack is renamed. */
export const isSameSeed = (a: string, b: string): boolean => withoutProject(a) === withoutProject(b);

export const hasDigest = (seed: string, ofFiles: string): boolean => seed.endsWith(`-${digest(ofFiles, 32)}`);

/** The seed of the same bind with other files. */
export const withDigest = (seed: string, ofFiles: string): string => `${seed.slice(0, -32)}${digest(ofFiles, 32)}`;

/** Whether it stands for a folder that did not exist. */
export const isEmptySeed = (seed = ''): boolean => hasDigest(seed, '');

/** `path`: relative to the project's directory if the files write it so. */
export const bindVolume = (project: string, path: string): string => validName(`${project}/${path}`);

/** Whether `directory` has the path of this bind in some copy of the project. */
export function mayBeBindOf(project: string, volume: string, directory: string): boolean {
  const tails = directory.split('/').map((_, i, names) => names.slice(i).join('/'));
  return tails.some((tail) => ['', '../', '../../'].some((up) => bindVolume(project, up + tail) === volume));
}

export const anonymousVolume = (project: string, service: string, target: string): string =>
  validName(`${project}_${service}:${target}`);

/**
 * As in Docker, the name identifies a volume, and its key does not. A new volume is stored under its key, unless that has the data
 * of another name.
 */
export function namedVolume(project: string, key: string, name: string, knownVolumes: KnownVolumes = {}): string {
  const own = validName(`${project}_${key}`);
  if (knownVolumes[own]?.name === name) return own;
  const [known] = Object.entries(knownVolumes).find(([, one]) => one.name === name) ?? [];
  return known ?? (knownVolumes[own] === undefined ? own : validName(`${project}_${key}:${name}`));
}

/** Whether this is the name that `planMounts` gives to a relative bind, `PROJECT/PATH` made valid. */
export const isBindVolume = (project: string, volume: string): boolean =>
  volume.startsWith(`${project}-`.slice(0, 54)) && /-[0-9a-f]{8}$/.test(volume);

/** Whether `planMounts` made this name for the project. Such a volume is the same one, whichever task holds it. */
export const isProjectVolume = (project: string, volume: string): boolean =>
  volume.startsWith(`${project}_`.slice(0, 54)) || isBindVolume(project, volume);
