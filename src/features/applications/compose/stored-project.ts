import { basename, relative, resolve } from 'node:path';
import { isWithin } from '#model/host-access.ts';
import { bindVolume, type DeployedTask, type MountPlan, planMounts } from '#features/data/project-volumes/document.ts';
import type { StoredProject } from './files-schemas.ts';
import { type LoadOptions, type Project, settingsOptions } from './loader/load-project.ts';
import { sortMounts } from './translate/mounts.ts';
import { serviceMounts } from './translate/stack.ts';

// Reads a project from what the cluster has stored, without its folder and without any I/O.

export const FROM_FOLDER = 'write the project into a folder with task-org compose checkout, and run task-org up there';

export function storedOptions(name: string, stored: StoredProject): LoadOptions {
  const { directory, files, variables } = stored;
  const texts = new Map(files.map(({ path, text }) => [resolve(directory, path), text]));
  const readFile = (path: string): string | undefined => texts.get(resolve(path));
  return { ...settingsOptions(stored, directory), cwd: directory, name, environment: variables, readFile };
}

export function storedBytes(
  { directory, resources, files }: StoredProject,
  path: string,
): Uint8Array | string | undefined {
  const name = relative(directory, path);
  const text = files.find((file) => file.path === name)?.text;
  return text ?? (Object.hasOwn(resources, name) ? Buffer.from(resources[name] ?? '', 'base64') : undefined);
}

/** The fields of a stored project that follow from its mounts. */
export function mountSettings(project: Project, { holdings }: MountPlan): Pick<StoredProject, 'binds' | 'hostPaths'> {
  const { name, directory } = project;
  const written = (volume: string, path: string): string =>
    bindVolume(name, relative(directory, path)) === volume ? relative(directory, path) : path;
  const onHost = [...sortMounts(project).values()].flatMap(({ binds }) => binds.map(({ source }) => source));
  const pairs = [...project.relativePaths].map((path) => [path, project.hostPaths.get(path) ?? path] as const);
  return {
    binds: Object.fromEntries(holdings.flatMap(({ volume, path }) => (path ? [[volume, written(volume, path)]] : []))),
    hostPaths: Object.fromEntries(
      pairs.filter(([, host]) => onHost.includes(host)).map(([path, host]) => [relative(directory, path), host]),
    ),
  };
}

/** Matches names such as nginx.conf, .env and Caddyfile, but not conf.d. */
export const looksLikeFile = (path: string): boolean => /\.(?!d$)[^.]+$|^[A-Z]\w*file$/.test(basename(path));

/**
 * Gives each copied bind the upload that the cluster has. `seedOf` also gets the seed of an empty folder. A new directory that
 * services write to starts empty if `mayBeEmpty`, and is then among `emptySeeds`. Throws invalid_input for any other bind.
 */
export function planStoredMounts(
  project: Project,
  deployed: readonly DeployedTask[],
  seedOf: (volume: string, emptySeed: string) => string | undefined,
  mayBeEmpty: (volume: string, emptySeed: string) => boolean,
): MountPlan & { readonly emptySeeds: string[] } {
  const { diagnostics, files, relativePaths } = project;
  const services = serviceMounts(project);
  const mounts = [...project.services.values()].flatMap(({ volumes = [] }) => volumes);
  const [seeds, emptySeeds] = [new Map<string, string>(), [] as string[]];
  for (const { volume, path, seed, isData, isLive } of planMounts({ ...project, deployed }, services).holdings) {
    if (path === undefined || seed === undefined || seeds.has(volume)) continue;
    const present = seedOf(volume, seed);
    seeds.set(volume, present ?? seed);
    if (present !== undefined) continue;
    const isFolder = relativePaths.has(path) && !looksLikeFile(path) && !files.some((file) => isWithin(file, path));
    if (isData && isFolder && !isLive && mayBeEmpty(volume, seed)) emptySeeds.push(seed);
    else
      diagnostics.error(
        diagnostics.locate(mounts.find(({ source }) => source && resolve(source) === path) ?? {}),
        `the cluster does not have ${diagnostics.fileName(path) || '.'}; for a file, use a config with content, or ${FROM_FOLDER}`,
      );
  }
  diagnostics.throwErrors();
  return { ...planMounts({ ...project, deployed, seeds }, services), emptySeeds };
}

/** A deployment from git has the author `git:REPOSITORY COMMIT`. No user or token has a colon in its name. */
export const isFromGit = (author: string): boolean => author.startsWith('git:');
