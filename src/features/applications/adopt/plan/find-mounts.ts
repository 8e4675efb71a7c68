import { realpath, stat } from 'node:fs/promises';
import { relative, resolve } from 'node:path';
import { ignoreMissing } from '#adapters/docker/engine-api.ts';
import { readMounts } from '#adapters/host/mounts.ts';
import { hasErrno, ignoreEnoent, TaskOrgError } from '#model/errors.ts';
import { isWithin } from '#model/host-access.ts';
import { loadProjectTools, type Project } from '#features/applications/compose/client.ts';
import { inspectPath } from '#features/applications/host-access/client.ts';
import { engine } from '../docker/containers.ts';
import { isAnonymous } from '../docker/inspection.ts';
import type { ServiceContainer } from '../docker/inventory.ts';
import type { FoundBind, Shareable } from './bind-fates.ts';

// Finds a project's data on this machine, from its Compose files and its containers' mounts.

/** A path that does not exist is returned as it is. A stopped container's mount may have a file where a directory was. */
export const realPathOf = (path: string): Promise<string> =>
  realpath(path).catch((error: unknown) => {
    if (!hasErrno(error, 'ENOENT', 'ENOTDIR')) throw error;
    return path;
  });

export async function findBinds(project: Project): Promise<FoundBind[]> {
  const { declaredBindKind, sortMounts } = await loadProjectTools();
  const uses = [...sortMounts(project)].flatMap(([service, { mounts, binds }]) => {
    const isGlobal = project.services.get(service)?.deploy?.mode === 'global';
    return [
      ...mounts.flatMap(({ type, source, readOnly }) =>
        type === 'bind' ? { source, readOnly, isPerMachine: isGlobal } : [],
      ),
      ...binds.map(({ source, readOnly, propagation = 'private' }) => ({
        source,
        readOnly,
        isPerMachine: isGlobal || !propagation.endsWith('private'),
      })),
    ];
  });
  const found: FoundBind[] = [];
  for (const [path, own] of Map.groupBy(uses, ({ source }) => source)) {
    const { mount, failure } = await inspectPath(path);
    if (failure !== undefined)
      throw new TaskOrgError('refused', `${path} is ${failure}`, { hint: 'if it is on a share, mount that first' });
    const entry = await stat(path).catch(ignoreEnoent);
    const realPath = await realPathOf(path);
    found.push({
      path,
      storedAs: project.relativePaths.has(path) ? relative(project.directory, path) || '.' : path,
      chosen: declaredBindKind(project, path),
      realPath,
      kind: entry === undefined ? 'missing' : entry.isDirectory() ? 'directory' : entry.isFile() ? 'file' : 'special',
      isWritten: own.some(({ readOnly }) => !readOnly),
      isOnNetwork: mount?.isNetwork === true,
      hasMountInside: readMounts().some(({ point }) => point !== realPath && isWithin(point, realPath)),
      isPerMachine: own.some(({ isPerMachine }) => isPerMachine),
    });
  }
  return found;
}

/** The project's named volumes that Docker has in directories of its own. */
export async function findVolumes(project: Project): Promise<Shareable[]> {
  const { kindLines, sortMounts } = await loadProjectTools();
  const uses = [...sortMounts(project).values()].flatMap(({ mounts }) => mounts);
  const found: Shareable[] = [];
  for (const [name, own] of Map.groupBy(uses, ({ dockerName }) => dockerName)) {
    if (name === undefined) continue;
    const volume = await engine().getVolume(encodeURIComponent(name)).inspect().catch(ignoreMissing);
    if (volume?.Driver !== 'local' || volume.Options?.device !== undefined) continue;
    const path = await realPathOf(volume.Mountpoint);
    const flags = { isWritten: own.some(({ readOnly }) => !readOnly), isOnNetwork: false, isPerMachine: false };
    const chosen = kindLines(project).find((line) => own.some(({ source }) => source === line.source))?.kind;
    found.push({ path, storedAs: path, realPath: path, kind: 'directory', dockerVolume: name, chosen, ...flags });
  }
  return found;
}

/**
 * Throws unless the files describe the mounts that the containers have: otherwise the services would start on other data. Returns
 * the volumes that only their images declare.
 */
export async function compareMounts(
  project: Project,
  containers: readonly ServiceContainer[],
): Promise<{ service: string; target: string }[]> {
  const { hasDriverOptions, sortMounts } = await loadProjectTools();
  const sorted = sortMounts(project);
  const undeclared = new Map<string, { service: string; target: string }>();
  for (const [service, { mounts, binds }] of sorted)
    for (const { container } of containers.filter((one) => one.service === service)) {
      const {
        secrets = [],
        configs = [],
        volumes = [],
        volumes_from: lenders = [],
      } = project.services.get(service) ?? {};
      const wanted = new Map<string, string>();
      for (const { target, source } of binds) wanted.set(resolve(target), await realPathOf(source));
      for (const { type, target, source, dockerName } of mounts)
        wanted.set(resolve(target), type === 'bind' ? await realPathOf(source) : (dockerName ?? ANONYMOUS));
      // Docker reports a mount with driver options as a volume, although the data is elsewhere.
      for (const mount of volumes.filter((one) => hasDriverOptions(project, one)))
        wanted.set(resolve(mount.target), project.model.volumes?.[mount.source ?? '']?.name ?? '');
      const present = new Map<string, string>();
      for (const { Type, Name, Source, Destination, RW } of container.Mounts) {
        // Compose mounts secrets and configs as read-only binds.
        if (Type === 'bind' && !RW && !wanted.has(Destination) && secrets.length + configs.length > 0) continue;
        if (Type === 'bind') present.set(Destination, await realPathOf(Source));
        else if (Type === 'volume')
          present.set(Destination, isAnonymous(Name) && wanted.get(Destination) !== Name ? ANONYMOUS : (Name ?? ''));
        if (present.get(Destination) !== ANONYMOUS || wanted.has(Destination)) continue;
        wanted.set(Destination, ANONYMOUS);
        if (lenders.length === 0 || !undeclared.has(Name ?? ''))
          undeclared.set(Name ?? '', { service, target: Destination });
      }
      const target = [...present.keys(), ...wanted.keys()].find((one) => present.get(one) !== wanted.get(one));
      if (target !== undefined)
        throw new TaskOrgError(
          'refused',
          `${service}: its container has ${present.get(target) ?? 'nothing'} at ${target}, but the Compose file says ${wanted.get(target) ?? 'nothing'}`,
          {
            hint: 'if the file has changed, run docker compose up -d first; if it uses variables of your shell, put them into .env',
          },
        );
    }
  return [...new Map([...undeclared.values()].map((one) => [`${one.service}:${one.target}`, one])).values()];
}

const ANONYMOUS = 'an anonymous volume';
