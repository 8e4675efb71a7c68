import { lstatSync, readdirSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { SEED_CONTENT } from '#model/task-mounts.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { holdsDatabase } from './databases.ts';
import type { MountRequest } from './model.ts';
import { SMALL_FOLDER } from './sync/model.ts';

// Decides how the path of a stored bind stays true on its machine: as a mount, or as real files that are synchronized.

export interface StoredBind {
  readonly stack: string;
  readonly volume: string;
  /** The real path. */
  readonly directory: string;
  /** Whether the project's files write it relative to their folder, where Git and build tools rename and remove directories. */
  readonly isRelative: boolean;
  readonly holdsProject: boolean;
  readonly copiedAt: number;
}

function isSmall(root: string): boolean {
  let files = 0;
  let sizeBytes = 0;
  const directories = [root];
  for (const directory of directories)
    for (const name of readdirSync(directory)) {
      const found = lstatSync(join(directory, name), { throwIfNoEntry: false });
      if (found?.isDirectory()) directories.push(join(directory, name));
      sizeBytes += found?.isFile() ? found.size : 0;
      if (++files > SMALL_FOLDER.files || sizeBytes > SMALL_FOLDER.sizeBytes) return false;
    }
  return true;
}

function staysReal({ directory, isRelative, holdsProject }: StoredBind): boolean {
  const found = statSync(directory, { throwIfNoEntry: false });
  if (holdsProject || found?.isDirectory() === false) return true;
  return isRelative && (found === undefined || (isSmall(directory) && !holdsDatabase(directory)));
}

/** Returns undefined unless the volume has one copy of the files for all who use it, and backups. `specs` are those of the stack. */
export function requestFor(bind: StoredBind, specs: readonly TaskSpec[]): MountRequest | undefined {
  const { stack, volume, directory, copiedAt } = bind;
  const uses = specs
    .filter(({ service, mode, group, replicas }) => service && mode !== 'global' && (group || replicas <= 1))
    .flatMap((spec) => spec.volumes.filter(({ name }) => name === volume).map((mount) => ({ spec, mount })))
    .filter(({ mount }) => !mount.readOnly);
  const use = uses.find(({ mount }) => mount.subPath === SEED_CONTENT) ?? uses[0];
  const holder = specs.find(({ name }) => name === (use?.spec.group ?? use?.spec.name));
  if (use === undefined || holder?.backup === undefined) return undefined;
  const target = { task: use.spec.name, path: use.mount.path, stack, volume, subPath: SEED_CONTENT };
  return { ...target, directory, copiedAt, ...(staysReal(bind) && { mode: 'synced' }) };
}
