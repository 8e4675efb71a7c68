import { resolve, dirname, relative } from 'node:path';
import { isWithin } from '#model/host-access.ts';
import { isDataPath } from '#model/host-paths.ts';
import { asksForBackup } from '#model/task-document-words.ts';
import { bindVolume } from '#features/data/project-volumes/document.ts';
import type { Project } from '../loader/load-project.ts';
import { declaredBindKind, kindLines } from '../loader/mount-kinds.ts';
import { choiceFor } from './adoption.ts';
import { isLocalVolume } from './local-volumes.ts';
import { sortMounts } from './mounts.ts';
import { asksForReplication } from './replication.ts';
import { hasDriverOptions } from './shares.ts';

// Checks that each mount can have the kind that the project's files give it.

export const HOW_TO_MOVE_OUT =
  'undo that change, and run sudo task-org eject, which writes the present data to its path; then change the kind, and run task-org down -v and sudo task-org adopt';

export function checkKindsFit(project: Project): void {
  const { services, diagnostics, importedBinds = [] } = project;
  for (const { service: name, lines, path, kind, mount, source = '' } of kindLines(project)) {
    const service = services.get(name);
    if (service === undefined) continue;
    const refuse = (message: string): void => diagnostics.error(diagnostics.locate(lines, path), message);
    const { replication, backup, onNodeLoss = 'wait' } = service['x-task-org'] ?? {};
    const isBind = mount?.type === 'bind';
    const isInCluster =
      isBind && (choiceFor(project, source)?.as === 'replicated' || importedBinds.some((one) => isWithin(source, one)));
    const hasOptions = mount !== undefined && hasDriverOptions(project, mount);
    if (hasOptions && (kind !== 'shared' || isLocalVolume(project, mount)))
      refuse(`a volume with driver_opts cannot be ${kind}; for a path of the machine, use a bind`);
    else if (kind === 'shared' && !isBind && !hasOptions)
      refuse('only a bind, or a volume with driver_opts, can be shared');
    else if (kind === 'replicated') {
      if (service.deploy?.mode === 'global')
        refuse('a global service has its own data on each machine; remove the mode');
      else if ((replication && !asksForReplication(replication)) || (backup != null && !asksForBackup(backup)))
        refuse('the service turns replication or backups off; remove that setting, or this one');
    } else if (kind === 'live') {
      const obstacle = isBind
        ? obstacleToLive(project, source)
        : 'only a bind can be; for a volume, use task-org volume mount';
      if (obstacle !== undefined) refuse(`${source || path} cannot be live: ${obstacle}`);
    } else if (isInCluster)
      refuse(`${source} cannot become ${kind}, since its present data is in the cluster; ${HOW_TO_MOVE_OUT}`);
    else if ((kind === 'copied' || kind === 'pinned') && !isBind)
      refuse(`only a bind can be ${kind}; to keep the service on its machine, set x-task-org.onNodeLoss: wait`);
    else if (kind === 'copied' && !isDataPath(source))
      refuse(`${source} belongs to the machine; it can only be pinned`);
    else if (kind === 'pinned' && onNodeLoss !== 'wait')
      refuse('a pinned mount makes the service wait for its machine; remove its onNodeLoss');
  }
}

/** Each bind of the kind `live`, with the first service that writes to it. */
export function liveBinds(project: Project): { source: string; service: string; target: string }[] {
  const uses = [...project.services].flatMap(([service, { volumes = [] }]) =>
    volumes.flatMap(({ type, source = '', target, read_only }) =>
      type === 'bind' && !read_only && declaredBindKind(project, source) === 'live'
        ? { source: resolve(source), service, target }
        : [],
    ),
  );
  return uses.filter((use) => use === uses.find(({ source }) => source === use.source));
}

function obstacleToLive(project: Project, source: string): string | undefined {
  const writer = liveBinds(project).find((one) => one.source === source);
  if (writer === undefined) return 'every service mounts it read-only; remove :ro from one';
  if (project.services.get(writer.service)?.deploy?.mode === 'global')
    return 'a global service has other files on each machine';
  if (project.files.some((file) => isWithin(file, source)))
    return "it holds the project's files; bind a directory in it";
  const copied = [...sortMounts(project).values()].flatMap(({ mounts }) =>
    mounts.filter(({ type }) => type === 'bind'),
  );
  const outer = copied.find((one) => one.source !== source && isWithin(source, one.source));
  return outer && `it is inside the bind ${outer.source}; move it out of that, or make only that one live`;
}

/** The host paths of these services that are to be replicated or live, and so have to be imported first. */
export function pathsToImport(project: Project, services: Iterable<string> = project.services.keys()): string[] {
  const sorted = sortMounts(project);
  const sources = [...services].flatMap((name) => sorted.get(name)?.binds ?? []).map(({ source }) => resolve(source));
  return [...new Set(sources)].filter((source) =>
    ['replicated', 'live'].includes(declaredBindKind(project, source) ?? ''),
  );
}

const withParents = (path: string): string[] => (path === '/' ? [] : [path, ...withParents(dirname(path))]);

/** Names the volumes that would have the data at `source` if it, or a directory above it, was a copied bind. */
export const enclosingBindVolumes = ({ name, directory, relativePaths }: Project, source: string): string[] =>
  withParents(source).map((path) => bindVolume(name, relativePaths.has(source) ? relative(directory, path) : path));
