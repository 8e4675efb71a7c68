import { hash } from 'node:crypto';
import { existsSync } from 'node:fs';
import { mkdir, readdir, readlink, rmdir, stat, symlink, unlink, writeFile } from 'node:fs/promises';
import { basename, dirname, join } from 'node:path';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { serialQueue } from '#driver/serial-queue.ts';
import { hasErrno, ignoreEnoent } from '#model/errors.ts';
import { isWithin } from '#model/host-access.ts';
import { withOpened } from '../data-dir/sub-path.ts';
import { readMounts } from '../host/mounts.ts';
import { runProgram, tryProgram } from '../process/run-program.ts';
import type { Owner } from './container-spec.ts';
import type { EngineApi } from './engine-api.ts';
import { engineDirectories } from './images/engine-directories.ts';

// The engine looks up the source of a bind when a container starts, and again for each copy of files. A task that shares the volume
// could by then have put a symbolic link to the host's files there. So a source is a link in a directory that only root can change.
// While the engine looks, that directory is covered by a tmpfs, with the opened and checked files mounted in place of the links.

const PREFIX = 'task-org-subpaths-';
/** By directory of links, while it is in use. */
const queues = new Map<string, { readonly inTurn: ReturnType<typeof serialQueue>; users: number }>();

const rootOf = (engineDir: string, { nodeId }: { readonly nodeId: string }): string => join(engineDir, PREFIX + nodeId);

/** Makes the links `0`, `1` and so on to these real paths, and returns their directory. Undefined where the peer cannot mount. */
export async function linkSubPaths(
  engineDir: string,
  owner: Owner,
  { spec, slot }: DesiredReplica,
  paths: readonly string[],
): Promise<string | undefined> {
  if (paths.length === 0 || process.getuid?.() !== 0 || !existsSync(engineDir)) return undefined;
  // Later containers use the same links, so they do not pile up.
  const key = JSON.stringify([spec.oneOff ? '' : spec.name, slot, paths]);
  const dir = join(rootOf(engineDir, owner), hash('sha256', key).slice(0, 32));
  await inTurn(dir, async () => {
    await mkdir(dir, { recursive: true, mode: 0o711 });
    for (const [i, path] of paths.entries())
      await symlink(path, join(dir, String(i))).catch((error) => hasErrno(error, 'EEXIST') || Promise.reject(error));
  });
  return dir;
}

/** The directory of links among the sources of a container's mounts. */
export const subPathLinks = (sources: readonly string[]): string | undefined =>
  sources.map((source) => dirname(source)).find((dir) => basename(dirname(dir)).startsWith(PREFIX));

/** Runs `work`, in which the engine may mount the links of `dir`. Throws if the target of one is no longer a real path. */
export async function withSubPathsMounted<T>(dir: string | undefined, work: () => Promise<T>): Promise<T> {
  if (dir === undefined) return await work();
  return await inTurn(dir, async () => {
    const links = (await readdir(dir)).map((name) => join(dir, name));
    const targets = new Map(await Promise.all(links.map(async (link) => [link, await readlink(link)] as const)));
    // Root in a container may be unable to mount. The check then stands alone.
    const isCovered = !(await tryProgram(['mount', '-n', '-t', 'tmpfs', '-o', 'mode=711', 'task-org', dir])).failure;
    try {
      for (const [link, target] of targets)
        await withOpened(target, async (opened) => {
          if (!isCovered) return;
          await ((await stat(opened)).isDirectory() ? mkdir(link) : writeFile(link, ''));
          await runProgram(['mount', '-n', '--no-canonicalize', '--bind', opened, link]);
        });
      return await work();
    } finally {
      // A container keeps its own mounts.
      if (isCovered) await uncover(dir);
    }
  });
}

/** Removes the mounts that a killed agent left, which would keep a replicated volume busy. */
export async function releaseSubPaths(engineDir: string, owner: { readonly nodeId: string }): Promise<void> {
  const root = rootOf(engineDir, owner);
  if (!existsSync(root)) return;
  for (const { point } of readMounts()) if (dirname(point) === root && !queues.has(point)) await uncover(point);
}

const uncover = (dir: string): Promise<unknown> => runProgram(['umount', '-n', '-l', dir]);

async function inTurn<T>(dir: string, work: () => Promise<T>): Promise<T> {
  const queue = queues.get(dir) ?? { inTurn: serialQueue(), users: 0 };
  queues.set(dir, queue);
  queue.users++;
  try {
    return await queue.inTurn(work);
  } finally {
    if (--queue.users === 0) queues.delete(dir);
  }
}

/** Removes the directories of links that lead into `dir`. No container may use them any more. */
export async function unlinkSubPaths(engineDir: string, nodeId: string, dir: string): Promise<void> {
  const root = rootOf(engineDir, { nodeId });
  await releaseSubPaths(engineDir, { nodeId });
  for (const name of (await readdir(root).catch(ignoreEnoent)) ?? [])
    await inTurn(join(root, name), async () => {
      const links = (await readdir(join(root, name))).map((link) => join(root, name, link));
      const targets = await Promise.all(links.map((link) => readlink(link)));
      if (!targets.some((target) => isWithin(target, dir))) return;
      for (const link of links) await unlink(link);
      await rmdir(join(root, name));
    });
}

/** For an uninstall: the links of these peers. Removing them never descends, since a mount there would be a volume's data. */
export async function subPathLeftovers(api: EngineApi, nodes: readonly string[]) {
  const [engineDir] = await engineDirectories(api, AbortSignal.timeout(10_000)).catch(() => []);
  if (engineDir === undefined) return [];
  return nodes
    .map((nodeId) => ({ nodeId, root: rootOf(engineDir, { nodeId }) }))
    .filter(({ root }) => existsSync(root))
    .map(({ nodeId, root }) => ({
      name: root,
      remove: async (): Promise<void> => {
        await releaseSubPaths(engineDir, { nodeId });
        for (const dir of await readdir(root)) {
          for (const link of await readdir(join(root, dir))) await unlink(join(root, dir, link));
          await rmdir(join(root, dir));
        }
        await rmdir(root);
      },
    }));
}
