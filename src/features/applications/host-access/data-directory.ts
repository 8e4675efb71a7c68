import { mkdir, realpath, stat } from 'node:fs/promises';
import { join, relative } from 'node:path';
import { type MountEntry, readMounts } from '#adapters/host/mounts.ts';
import { TaskOrgError } from '#model/errors.ts';
import { isWithin } from '#model/host-access.ts';
import { type Bind, cleanPath, hostMountTargets, tmpfsPath } from '#model/task-container.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { mountOf } from './mount-table.ts';

// Keeps the peer's data directory, with its keys and API socket, out of the binds that a user asks for. The binds that the peer adds
// itself, such as shares and the socket view, come from that directory, and are added after these checks.

/** In the data directory. It is always empty. */
const COVER = 'bind-cover';

/** The paths at which other mounts of the same file system would show `path`, unless something is mounted over them. */
export function aliasesOf(path: string, mounts: readonly MountEntry[]): string[] {
  const own = mountOf(mounts, path);
  if (own === undefined) return [];
  const inFileSystem = join(own.root, relative(own.point, path));
  return mounts
    .filter(({ device, root }) => device === own.device && isWithin(inFileSystem, root))
    .map(({ point, root }) => join(point, relative(root, inFileSystem)));
}

async function fileId(path: string): Promise<string | undefined> {
  const found = await stat(path, { bigint: true }).catch(() => undefined);
  return found && `${found.dev}:${found.ino}`;
}

/** Every path without symbolic links at which this machine has the data directory. */
export async function dataDirectoryPaths(dataDir: string): Promise<string[]> {
  const real = await realpath(dataDir);
  const id = await fileId(real);
  const paths = [real];
  for (const alias of new Set(aliasesOf(real, readMounts())))
    if (alias !== real && (await fileId(alias)) === id) paths.push(alias);
  return paths;
}

/** Throws invalid_input if the bind is of one of `hidden` or leads into it. `resolved` is its source without symbolic links. */
export function expectOutside(hidden: readonly string[], bind: Bind, resolved = bind.source): void {
  const directory = hidden.find((path) => isWithin(bind.source, path) || isWithin(resolved, path));
  if (directory !== undefined)
    throw new TaskOrgError('invalid_input', `cannot mount ${bind.source}: ${directory} is the peer's data directory`, {
      hint: "it holds the cluster's keys; keep a task's files elsewhere, and give a task a token to use the API",
    });
  const inside = hidden.find((path) => isWithin(path, resolved));
  if (inside !== undefined && propagatesOut(bind) && !bind.readOnly)
    throw new TaskOrgError(
      'invalid_input',
      `cannot mount ${bind.source} as ${bind.propagation}: it contains the peer's data directory ${inside}`,
      { hint: 'bind a directory that does not contain it, or use rslave' },
    );
}

/** With such a bind, the cover would appear on the machine too, and hide the directory from the peer. */
const propagatesOut = ({ propagation }: Bind): boolean => propagation === 'shared' || propagation === 'rshared';

/** The paths in the container at which its binds would show one of `hidden`. */
function exposedPaths(spec: TaskSpec, hidden: readonly string[]): string[] {
  const targets = [
    ...hostMountTargets(spec),
    ...spec.volumes.map(({ path }) => path),
    ...(spec.tmpfs ?? []).map(tmpfsPath),
  ].map(cleanPath);
  const exposed = (spec.binds ?? []).flatMap(({ source, target }) =>
    hidden
      .filter((path) => isWithin(path, source))
      .map((path) => join(target, relative(source, path)))
      // Another mount of the task may be in front of it.
      .filter((path) => !targets.some((other) => other.length > cleanPath(target).length && isWithin(path, other))),
  );
  return [...new Set(exposed)];
}

/**
 * Covers the data directory wherever a bind of a parent would show it. The sources must be resolved. The cover is a bind and not a
 * tmpfs, because the engine leaves a tmpfs out when it copies files from a container.
 */
export async function hideDataDirectory(spec: TaskSpec, dataDir: string, hidden: readonly string[]): Promise<TaskSpec> {
  const exposed = exposedPaths(spec, hidden);
  if (exposed.length === 0) return spec;
  const source = join(dataDir, COVER);
  await mkdir(source, { recursive: true, mode: 0o755 });
  const binds = (spec.binds ?? []).map((bind) =>
    propagatesOut(bind) && hidden.some((path) => isWithin(path, bind.source))
      ? { ...bind, propagation: 'rslave' }
      : bind,
  );
  return { ...spec, binds: [...binds, ...exposed.map((target) => ({ source, target, readOnly: true }))] };
}
