import { lstat, realpath } from 'node:fs/promises';
import { join, relative } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { hasErrno, TaskOrgError } from '../../model/errors.ts';
import { isWithin } from '../../model/host-access.ts';
import { readManifest } from './manifest.ts';

// Checks of a host path before it is copied into a volume.

const ENGINE_TIMEOUT_MS = 10_000;
/** A replica counts as stopped when its processes are gone. The engine lists it as running for a moment longer. */
const ENGINE_LAG_MS = 10_000;
const POLL_MS = 100;

/** Undefined if nothing is there. */
export const resolveSource = (path: string): Promise<string | undefined> =>
  realpath(path).catch((error: NodeJS.ErrnoException) => {
    if (error.code !== 'ENOENT') throw error;
    return undefined;
  });

/** Throws unless every file can be read, and a copy of `path` would serve each of the binds `sources` in it. */
export async function checkImportable(path: string, sources: readonly string[]): Promise<void> {
  const refusal = (why: string, hint: string, cause?: unknown) =>
    new TaskOrgError('refused', `${path} cannot be imported: ${why}`, { hint, cause });
  try {
    const root = await resolveSource(path);
    if (root === undefined) return;
    for (const source of sources) {
      const target = await resolveSource(source);
      if (target === undefined) continue;
      if (target !== join(root, relative(path, source)))
        throw refusal(`the bind ${source} in it is a symbolic link`, `bind ${target} instead`);
      const found = await lstat(target);
      if (!found.isFile() && !found.isDirectory())
        throw refusal(`the bind ${source} in it is a socket or device`, 'bind its directory instead');
    }
    await readManifest(root);
  } catch (cause) {
    if (cause instanceof TaskOrgError) throw cause;
    throw refusal((cause as Error).message, 'files that a container wrote may need sudo', cause);
  }
}

/** Throws if a container of the local engine can write to one of the paths. A machine without an engine has none. */
export async function expectUnused(paths: readonly string[], waitMs = ENGINE_LAG_MS): Promise<void> {
  for (const deadline = performance.now() + waitMs; ; await delay(POLL_MS)) {
    const writer = await findWriter(paths);
    if (writer === undefined) return;
    if (performance.now() >= deadline)
      throw new TaskOrgError('refused', `${writer.path} is in use by the container ${writer.name}`, {
        hint: 'stop it first, for example with docker compose stop',
      });
  }
}

async function findWriter(paths: readonly string[]): Promise<{ path: string; name: string | undefined } | undefined> {
  const { dockerClient } = await import('../../adapters/docker/docker-client.ts');
  const { EngineApi } = await import('../../adapters/docker/engine-api.ts');
  const docker = dockerClient(new EngineApi(), { signal: AbortSignal.timeout(ENGINE_TIMEOUT_MS) });
  const containers = await docker.listContainers().catch((cause: Error) => {
    if (hasErrno(cause, 'ENOENT', 'ECONNREFUSED')) return [];
    throw new TaskOrgError(
      'refused',
      `cannot tell whether a container writes to ${paths.join(', ')}: ${cause.message}`,
      {
        cause,
        hint: 'run this as a user who may use the Docker engine',
      },
    );
  });
  for (const path of paths) {
    const names = [path, (await resolveSource(path)) ?? path];
    const writes = (source: string): boolean =>
      source !== '/' && names.some((name) => isWithin(source, name) || isWithin(name, source));
    const writer = containers.find(({ Mounts }) => Mounts.some(({ RW, Source }) => RW && Source && writes(Source)));
    if (writer !== undefined) return { path, name: writer.Names[0]?.slice(1) };
  }
  return undefined;
}
