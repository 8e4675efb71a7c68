import { resolve } from 'node:path';
import { isWithin } from '../../../model/host-access.ts';
import { isDataPath } from '../../../model/host-paths.ts';
import { asksForBackup } from '../../../model/task-document-backup.ts';
import type { Project } from '../loader/load-project.ts';
import { declaredBindKind, kindLines } from '../loader/mount-kinds.ts';
import { choiceFor } from './adoption.ts';
import { sortMounts } from './mounts.ts';
import { asksForReplication } from './replication.ts';
import { hasDriverOptions } from './shares.ts';

// Whether the kinds in a project's files can be met.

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
    if (hasOptions && kind !== 'shared')
      refuse(`a volume with driver_opts cannot be ${kind}; for a path of the machine, use a bind`);
    else if (kind === 'shared' && !isBind && !hasOptions)
      refuse('only a bind, or a volume with driver_opts, can be shared');
    else if (kind === 'replicated') {
      if (service.deploy?.mode === 'global')
        refuse('a global service has its own data on each machine; remove the mode');
      else if ((replication && !asksForReplication(replication)) || (backup != null && !asksForBackup(backup)))
        refuse('the service turns replication or backups off; remove that setting, or this one');
    } else if (kind !== 'live' && isInCluster)
      refuse(`${source} cannot become ${kind}, since its present data is in the cluster; ${HOW_TO_MOVE_OUT}`);
    else if ((kind === 'copied' || kind === 'pinned') && !isBind)
      refuse(`only a bind can be ${kind}; to keep the service on its machine, set x-task-org.onNodeLoss: wait`);
    else if (kind === 'copied' && !isDataPath(source))
      refuse(`${source} belongs to the machine; it can only be pinned`);
    else if (kind === 'pinned' && onNodeLoss !== 'wait')
      refuse('a pinned mount makes the service wait for its machine; remove its onNodeLoss');
  }
}

/** The host paths of these services that are to be replicated, and so have to be imported first. */
export function pathsToImport(project: Project, services: Iterable<string> = project.services.keys()): string[] {
  const sorted = sortMounts(project);
  const sources = [...services].flatMap((name) => sorted.get(name)?.binds ?? []).map(({ source }) => resolve(source));
  return [...new Set(sources)].filter((source) => declaredBindKind(project, source) === 'replicated');
}
