import type { IncomingMessage } from 'node:http';
import type { KillTarget } from '#model/boot-protocol.ts';
import { TaskOrgError } from '#model/errors.ts';
import { LIMITS } from '#model/limits.ts';
import type { ContainerAccess, PathInfo } from '#ports/container-access.ts';
import { cgroupsOf } from '../process/cgroup-fs.ts';
import { isFrozen } from '../process/fence-target.ts';
import { isAlive } from '../process/kill-target.ts';
import { dockerClient } from './docker-client.ts';
import { type EngineApi, EngineError, runtimeFailed } from './engine-api.ts';
import { subPathLinks, withSubPathsMounted } from './sub-path-mounts.ts';

/** The engine reports a file's type in the bits of Go's `fs.FileMode`. */
export const MODE = { directory: 0x8000_0000, link: 0x0800_0000, anyType: 0x8f28_0000 };

export function containerAccess(api: EngineApi, id: string, target: KillTarget): ContainerAccess {
  const archivePath = `/containers/${id}/archive`;
  /** The engine mounts the container's binds again for each request about its files. */
  const mounting = async <T>(signal: AbortSignal, request: () => Promise<T>): Promise<T> => {
    const { Mounts } = await dockerClient(api, { signal }).getContainer(id).inspect();
    return await withSubPathsMounted(subPathLinks(Mounts.map(({ Source }) => Source)), request);
  };
  const access: ContainerAccess = {
    stat: async (path, signal) => {
      try {
        const response: IncomingMessage = await mounting(signal, () =>
          dockerClient(api, { signal }).getContainer(id).infoArchive({ path }),
        );
        return pathInfoOf(String(response.resume().headers['x-docker-container-path-stat']));
      } catch (error) {
        if (!(error instanceof EngineError)) throw error;
        if (error.status === 404) return { kind: 'missing', target: '' };
        // The response to HEAD has no body, so the engine gives no reason.
        throw new TaskOrgError('runtime_failed', `cannot look up ${path} in the container`, {
          cause: error,
          hint: 'check that every part of the path but the last is a directory',
        });
      }
    },
    async *read(path, signal) {
      try {
        yield* await mounting(signal, () => api.stream({ method: 'GET', path: archivePath, query: { path }, signal }));
      } catch (error) {
        throw failed(error, `cannot read ${path}`);
      }
    },
    write: async (path, archive, asUser, signal) => {
      const query = { path, noOverwriteDirNonDir: true, ...(asUser && { copyUIDGID: true }) };
      const call = { method: 'PUT', path: archivePath, query, signal, timeoutMs: LIMITS.dataWorkMs } as const;
      await mounting(signal, () => api.upload(call, archive, () => {})).catch((error: unknown) =>
        Promise.reject(failed(error, `cannot write to ${path}`)),
      );
    },
    user: async (signal) => {
      const { readTable, resolveContainerUser } = await import('./container-user.ts');
      const { Config } = await dockerClient(api, { signal }).getContainer(id).inspect();
      return await resolveContainerUser(Config.User, (path) => readTable(access, path, signal));
    },
    pid: async (signal) => {
      const { Pid } = (await dockerClient(api, { signal }).getContainer(id).inspect()).State;
      return [...(cgroupsOf(Pid)?.values() ?? [])].some((group) => group.includes(id)) ? Pid : undefined;
    },
    processes: async (signal) => {
      const { Titles, Processes } = await api
        .call<{ Titles: string[]; Processes: string[][] | null }>({
          method: 'GET',
          path: `/containers/${id}/top`,
          signal,
        })
        .catch((error: unknown) => Promise.reject(failed(error, 'cannot list the processes')));
      return { titles: Titles, processes: Processes ?? [] };
    },
    isHalted: () => isFrozen(target) || isAlive(target) === false,
    isolate: async (signal) => {
      const { isolateContainer } = await import('./container-isolation.ts');
      return await isolateContainer(api, { id, target, pid: await access.pid(signal) }, signal);
    },
  };
  return access;
}

function pathInfoOf(header: string): PathInfo {
  const { mode, linkTarget } = JSON.parse(Buffer.from(header, 'base64').toString()) as {
    mode: number;
    linkTarget: string;
  };
  if (mode & MODE.link) return { kind: 'link', target: linkTarget };
  return { kind: mode & MODE.directory ? 'directory' : mode & MODE.anyType ? 'other' : 'file', target: '' };
}

function failed(error: unknown, doing: string): TaskOrgError {
  if (!(error instanceof EngineError) || error.status >= 500) return runtimeFailed(error, doing);
  return new TaskOrgError(error.status === 404 ? 'not_found' : 'refused', `${doing}: ${error.message}`, {
    cause: error,
  });
}
