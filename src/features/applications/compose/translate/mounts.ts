import { isAbsolute, resolve } from 'node:path';
import { isWithin } from '#model/host-access.ts';
import { isDataPath, namedMachines, overlaps, pathUsers } from '#model/host-paths.ts';
import type { Bind, Share, TmpfsVolume } from '#model/task-container.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { Mount as ClusterMount, MountPlan } from '#features/data/project-volumes/document.ts';
import type { Mount } from '../loader/file-schema.ts';
import type { Project } from '../loader/load-project.ts';
import { declaredBindKind, declaredKind } from '../loader/mount-kinds.ts';
import { choiceFor } from './adoption.ts';
import { localVolumeOf } from './local-volumes.ts';
import { type FolderMount, folderMountOf } from './shared-folders.ts';
import { shareOf, withoutBindVolume } from './shares.ts';

export interface SortedMounts {
  /** Volumes and project files: they move with the service. */
  readonly mounts: ClusterMount[];
  /** Folders that other stacks use too. */
  readonly folders: FolderMount[];
  /** Paths of the machine. */
  readonly binds: Bind[];
  /** Volumes on NFS and SMB servers. */
  readonly shares: Share[];
  readonly tmpfs: string[];
  readonly tmpfsVolumes: TmpfsVolume[];
}

/** By service. */
export function sortMounts(project: Project): Map<string, SortedMounts> {
  const resolved = new Map<string, Mount[]>();
  const lenders = [...project.services.values()].flatMap(({ volumes_from = [] }) =>
    volumes_from.map((from) => from.split(':')[0]),
  );
  // Dependency order puts a service after those whose volumes it borrows.
  for (const [name, service] of project.services) {
    const borrowed = (service.volumes_from ?? []).flatMap((from) => {
      const [lender = '', mode] = from.split(':');
      const where = project.diagnostics.locate(service, 'volumes_from');
      if (!resolved.has(lender)) project.diagnostics.error(where, 'must name a service of this project');
      else
        project.diagnostics.warn(where, `shares the volumes that the file gives ${lender}, but not those of its image`);
      return (resolved.get(lender) ?? [])
        .filter(({ type }) => type !== 'tmpfs')
        .map((mount) => (mode ? { ...mount, read_only: mode === 'ro' } : mount));
    });
    const own = (service.volumes ?? []).map((mount) =>
      !mount.source && lenders.includes(name) ? { ...mount, source: `${name}:${mount.target}` } : mount,
    );
    resolved.set(name, [...new Map([...borrowed, ...own].map((mount) => [mount.target, mount])).values()]);
  }
  return new Map([...resolved].map(([name, mounts]) => [name, sortByKind(project, name, mounts)]));
}

function sortByKind(project: Project, service: string, mounts: readonly Mount[]): SortedMounts {
  const sorted: SortedMounts = {
    mounts: [],
    folders: [],
    binds: [],
    shares: [],
    tmpfsVolumes: [],
    tmpfs: [...(project.services.get(service)?.tmpfs ?? [])],
  };
  const isGlobal = project.services.get(service)?.deploy?.mode === 'global';
  for (const written of mounts) {
    const mount = withoutBindVolume(project, written);
    const { type, source = '', target, read_only: readOnly = false, ...options } = mount;
    const { share } = shareOf(project, mount) ?? {};
    const local = localVolumeOf(project, mount);
    const choice = type === 'bind' ? choiceFor(project, resolve(source)) : undefined;
    const importedFrom = type === 'bind' ? importOf(project, service, resolve(source)) : undefined;
    const folder = folderMountOf(project, mount);
    if (folder !== undefined && isGlobal) sorted.binds.push({ source: folder.importedFrom, target, readOnly });
    else if (folder !== undefined) sorted.folders.push(folder);
    else if (share !== undefined) sorted.shares.push(share);
    else if (local && 'disk' in local) sorted.binds.push(local.disk);
    else if (local) sorted.tmpfsVolumes.push(local.tmpfs);
    else if (type === 'volume') {
      const { name: dockerName, external } = project.model.volumes?.[source] ?? {};
      const identity = { dockerName, ...(external && { isExternal: true }) };
      const { subpath: subPath, nocopy } = options.volume ?? {};
      sorted.mounts.push({ type, source, target, readOnly, subPath, ...(nocopy && { noCopy: true }), ...identity });
    } else if (type === 'tmpfs') {
      const { size, mode } = options.tmpfs ?? {};
      const flags = [readOnly && 'ro', size && `size=${size}`, mode && `mode=${mode.toString(8)}`].filter(Boolean);
      sorted.tmpfs.push(flags.length === 0 ? target : `${target}:${flags.join()}`);
    } else if (choice?.as === 'replicated') {
      const adopted = { root: choice.root, storedAs: choice.path };
      sorted.mounts.push({ type: 'volume', source: resolve(source), target, readOnly, adopted });
    } else if (type === 'bind' && isProjectFile(project, source)) {
      // Only how a path is written decides, so that moving the project directory never changes where data lives.
      if (options.bind?.create_host_path === false)
        project.diagnostics.warn(
          project.diagnostics.locate(options.bind, 'create_host_path'),
          'is ignored for a relative bind: a missing source is an empty directory',
        );
      if (options.bind?.recursive === 'disabled')
        project.diagnostics.error(
          project.diagnostics.locate(options.bind, 'recursive'),
          'cannot be disabled for a bind that is copied; use an absolute path',
        );
      const named = (choice ? isAbsolute(choice.path) : !project.relativePaths.has(source)) && { isAbsolute: true };
      const live = declaredBindKind(project, source) === 'live' && { isLive: true };
      sorted.mounts.push({ type, source: resolve(source), target, readOnly, ...named, ...live });
    } else if (importedFrom !== undefined) {
      sorted.mounts.push({ type: 'volume', source: resolve(source), target, readOnly, importedFrom });
    } else if (type === 'bind') {
      const { propagation, selinux, recursive = 'enabled' } = options.bind ?? {};
      const create = options.bind?.create_host_path === false && { create: false as const };
      const kind = declaredKind(project, written) ?? choice?.as;
      sorted.binds.push({
        source: project.hostPaths.get(resolve(source)) ?? resolve(source),
        target,
        readOnly,
        ...(propagation && { propagation }),
        ...(selinux && { selinux }),
        ...(recursive !== 'enabled' && { recursive }),
        ...create,
        ...(kind === 'pinned' && { pinned: true as const }),
        ...(kind === 'shared' && { shared: true }),
      });
    }
  }
  return sorted;
}

/** Whether the source of a bind is uploaded by `up`. */
export function isProjectFile(project: Project, source: string): boolean {
  const stored = choiceFor(project, resolve(source))?.as;
  const declared = declaredBindKind(project, source);
  // These two leave the data where it is. An absolute path is then imported.
  const kind = declared === 'replicated' || declared === 'live' ? stored : (declared ?? stored);
  return kind === undefined ? project.relativePaths.has(source) : kind === 'copied';
}

/** A global service keeps the paths of its machines. */
const importOf = ({ services, importedBinds }: Project, service: string, path: string): string | undefined =>
  services.get(service)?.deploy?.mode === 'global' ? undefined : importedBinds?.find((root) => isWithin(path, root));

/** A read-only bind of a path that another service writes keeps its service on that machine. */
export function withTiedReaders(mounts: MountPlan['verdicts'], specs: readonly TaskSpec[]): MountPlan['verdicts'] {
  const sets = pathUsers(specs).filter((users) => namedMachines(users).length <= 1);
  return mounts.map((mount) => {
    for (const { specs: users, paths } of sets) {
      const bind = users
        .find(({ service }) => service === mount.service)
        ?.binds?.find(({ target }) => target === mount.target);
      if (bind?.readOnly && isDataPath(bind.source) && paths.some((path) => overlaps(path, bind.source)))
        return { ...mount, survives: false, reason: `reads ${bind.source} on the machine where it is written` };
    }
    return mount;
  });
}
