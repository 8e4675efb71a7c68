import { existsSync } from 'node:fs';
import { lstat, readdir, realpath } from 'node:fs/promises';
import { join, relative } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import type Docker from 'dockerode';
import { liveMounts, NOTICE_FILE } from '#adapters/host/mounts.ts';
import { homeDataDir, installedService } from '#client/local-peer.ts';
import { ignoreEnoent, TaskOrgError } from '#model/errors.ts';
import { isWithin } from '#model/host-access.ts';
import { overlaps } from '#model/host-paths.ts';
import { quoteWord } from '#model/shell-words.ts';
import { resolveLocalLinks } from '#features/applications/host-access/client.ts';
import { bytesIn, directoryTree, readManifest } from './manifest.ts';

// Checks of this machine's files before and while they are copied into the cluster.

/** A replica counts as stopped when its processes are gone. The engine lists it as running for a moment longer. */
const ENGINE_LAG_MS = 10_000;
const POLL_MS = 100;

async function expectNoDataDirectory(path: string, real: string): Promise<void> {
  for (const dataDir of [
    homeDataDir(),
    installedService()?.dataDir ?? [],
    installedService(true)?.dataDir ?? [],
  ].flat()) {
    const found = await realpath(dataDir).catch(() => undefined);
    if (found !== undefined && isWithin(found, real))
      throw new TaskOrgError(
        'refused',
        `${path} cannot be copied into the cluster: ${dataDir} is the peer's data directory`,
        { hint: 'bind only the folders that the service needs, or keep it a host path by its absolute name' },
      );
  }
}

/** Undefined if nothing is there. Throws refused if that would read a live folder, or the keys of this machine's peer. */
export async function resolveSource(path: string): Promise<string | undefined> {
  const real = await realpath(path).catch(ignoreEnoent);
  if (real !== undefined) await expectNoDataDirectory(path, real);
  const live = real && liveMounts().find((one) => overlaps(one, real));
  if (!live) return real;
  throw new TaskOrgError(
    'refused',
    `${path} cannot be copied into the cluster: the live folder ${live} is there already`,
    {
      hint: `keep that folder apart from other binds, or run task-org volume unmount ${quoteWord(live)}`,
    },
  );
}

/** Tells whether two processes see the same file at a path. Undefined if nothing is there. */
export async function inodeOf(path: string): Promise<string | undefined> {
  const found = await lstat(path, { bigint: true }).catch(() => undefined);
  return found && `${found.dev}-${found.ino}-${found.birthtimeMs}`;
}

/** Also true while the folder is not mounted. */
export async function isLiveFolder(path: string): Promise<boolean> {
  const mounts = liveMounts();
  const isMounted = mounts.length > 0 && mounts.includes(await realpath(path).catch(() => path));
  return isMounted || existsSync(join(path, NOTICE_FILE));
}

/** Throws unless every file can be read, and a copy of `path` would serve each of the binds `sources` in it. Returns their size. */
export async function checkImportable(path: string, sources: readonly string[]): Promise<number> {
  const refusal = (why: string, hint: string, cause?: unknown) =>
    new TaskOrgError('refused', `${path} cannot be imported: ${why}`, { hint, cause });
  try {
    const root = await resolveSource(path);
    if (root === undefined) return 0;
    for (const source of sources) {
      const target = await resolveSource(source);
      if (target === undefined) continue;
      if (target !== join(root, relative(path, source)))
        throw refusal(`the bind ${source} in it is a symbolic link`, `bind ${target} instead`);
      const found = await lstat(target);
      if (!found.isFile() && !found.isDirectory())
        throw refusal(`the bind ${source} in it is a socket or device`, 'bind its directory instead');
    }
    return bytesIn(await readManifest(directoryTree(root), root));
  } catch (cause) {
    if (cause instanceof TaskOrgError) throw cause;
    throw refusal((cause as Error).message, 'files that a container wrote may need sudo', cause);
  }
}

/** A running container with a writable mount at or below `path`, or with `isAbove` of a directory above it. */
export interface Writer {
  readonly path: string;
  readonly container: string;
  readonly isAbove: boolean;
}

/** Does nothing on a machine without an engine. Throws if the engine is there and does not answer. */
export const askLocalEngine = async <T>(ask: (docker: Docker) => Promise<T>): Promise<T | undefined> =>
  (await import('./local-engine.ts')).askEngine(true, ask);

/** With `isRequired`, task-org's own containers count too, and an engine that is there must answer. */
export async function findWriters(paths: readonly string[], isRequired: boolean): Promise<Writer[]> {
  if (paths.length === 0) return [];
  const { askEngine, isTaskContainer, withMountSources } = await import('./local-engine.ts');
  const running =
    (await askEngine(isRequired, async (docker) => withMountSources(docker, await docker.listContainers()))) ?? [];
  const writers: Writer[] = [];
  const spellings = async (path: string): Promise<string[]> => [path, await resolveLocalLinks(path)];
  for (const { Names, Mounts } of running.filter((one) => isRequired || !isTaskContainer(one))) {
    const sources = (
      await Promise.all(Mounts.flatMap(({ RW, Source }) => (RW && Source ? spellings(Source) : [])))
    ).flat();
    for (const path of paths) {
      const names = await spellings(path);
      const isInside = sources.some((source) => names.some((name) => isWithin(source, name)));
      if (isInside || sources.some((source) => names.some((name) => isWithin(name, source))))
        writers.push({ path, container: Names[0]?.slice(1) ?? '', isAbove: !isInside });
    }
  }
  return writers;
}

export const inUse = ({ path, container }: Writer): TaskOrgError =>
  new TaskOrgError(
    'refused',
    `${path} is in use by the container ${container}, so a copy would be damaged or outdated`,
    {
      hint: `stop it first: docker stop ${quoteWord(container)}`,
    },
  );

/** Throws if a container has one of the paths mounted for writing. Returns those that only mount a directory above. */
export async function expectUnused(
  paths: readonly string[],
  waitMs = ENGINE_LAG_MS,
  isRequired = true,
): Promise<Writer[]> {
  for (const deadline = performance.now() + waitMs; ; await delay(POLL_MS)) {
    const writers = await findWriters(paths, isRequired);
    const writer = writers.find(({ isAbove }) => !isAbove);
    if (writer === undefined) return writers;
    if (performance.now() >= deadline) throw inUse(writer);
  }
}

/**
 * Passes on `items`, which are read from `paths`, and throws before their end if a container writes there. An editor or a backup
 * tool may mount a directory above for ever, so such a container counts only if a file changes meanwhile.
 */
export async function* whileUnused<T>(
  paths: readonly string[],
  isRequired: boolean,
  items: AsyncIterable<T>,
): AsyncGenerator<T> {
  const watched = new Map<Writer, bigint>();
  for (const writer of await expectUnused(paths, 0, isRequired))
    watched.set(writer, await changeTimes(Buffer.from(writer.path)));
  yield* items;
  await expectUnused(paths, 0, isRequired);
  for (const [writer, before] of watched)
    if ((await changeTimes(Buffer.from(writer.path))) !== before) throw inUse(writer);
}

/** The sum of the change times at and below a path, which needs no clock to compare with. */
async function changeTimes(path: Buffer): Promise<bigint> {
  const found = await lstat(path, { bigint: true }).catch(ignoreEnoent);
  let sum = found?.ctimeNs ?? 0n;
  for (const name of found?.isDirectory() ? await readdir(path, 'buffer') : [])
    sum += await changeTimes(Buffer.concat([path, Buffer.from('/'), name]));
  return sum;
}

/** Whether anything at or below a path has changed after that time. */
export async function hasChangedSince(path: Buffer, sinceMs: number): Promise<boolean> {
  const found = await lstat(path);
  if (found.ctimeMs > sinceMs) return true;
  for (const name of found.isDirectory() ? await readdir(path, 'buffer') : [])
    if (await hasChangedSince(Buffer.concat([path, Buffer.from('/'), name]), sinceMs)) return true;
  return false;
}
