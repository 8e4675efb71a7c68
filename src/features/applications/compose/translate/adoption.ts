import { resolve } from 'node:path';
import type { AdoptionChoices } from '#core/state/adoptions.ts';
import { isWithin } from '#model/host-access.ts';
import { isRecord } from '#model/schema-check.ts';
import { asksForBackup } from '#model/task-document-words.ts';
import type { LoadOptions, Project } from '../loader/load-project.ts';
import { declaredKind } from '../loader/mount-kinds.ts';

/** An adopted project keeps its paths whoever runs the command, also under `sudo`. Returns `options` itself if nothing changes. */
export function withAdoptedHome(options: LoadOptions, choices: AdoptionChoices | undefined): LoadOptions {
  const HOME = choices?.home;
  if (HOME === undefined || HOME === options.environment.HOME) return options;
  return { ...options, environment: { ...options.environment, HOME } };
}

/** Applies the choices of `adopt` to the model in place. It is idempotent, and the project's own settings win. */
export function withChoices(project: Project, choices: AdoptionChoices | undefined): Project {
  if (choices === undefined) return project;
  const { model, services } = project;
  const { priority } = choices;
  const backup = model['x-task-org']?.backup ?? undefined;
  const defaults = {
    ...(choices.replication && (backup === undefined || asksForBackup(backup)) && { replication: 'sync' }),
    ...(priority && { priority }),
  };
  model['x-task-org'] = { ...defaults, ...model['x-task-org'] };
  for (const { service: name, target } of choices.volumes) {
    const service = services.get(name);
    const taken = [...(service?.volumes ?? []).map((one) => one.target), ...(service?.tmpfs ?? [])];
    if (service !== undefined && !taken.some((one) => one.split(':')[0] === target))
      service.volumes = [...(service.volumes ?? []), { type: 'volume', target }];
  }
  for (const { service: name, name: containerName } of choices.containerNames ?? []) {
    const service = project.allServices.get(name);
    if (service !== undefined && (service.deploy?.replicas ?? service.scale ?? 1) <= 1)
      service.container_name ??= containerName;
  }
  keepLiveBinds(project, choices);
  // A service's choice comes first, because it builds on the project's own setting and not on the choice for all services.
  const backups = (choices.backups ?? []).toSorted((a, b) => Number(!a.service) - Number(!b.service));
  for (const { service, choice } of backups) {
    const owner = service === undefined ? model : services.get(service);
    if (owner === undefined) continue;
    const { backup: own, ...rest } = owner['x-task-org'] ?? {};
    const given = own ?? model['x-task-org'].backup ?? undefined;
    // Replication needs backups. Without either, the service waits for its machine.
    const { replication: _replication, ...unreplicated } = rest;
    if (choice === 'off' && own == null) owner['x-task-org'] = { ...unreplicated, backup: 'off' };
    else if (choice !== 'off' && (given === undefined || asksForBackup(given))) {
      const policy = isRecord(given) ? given : given === undefined ? {} : { every: given };
      owner['x-task-org'] = { ...rest, backup: { history: choice, ...policy } };
    }
  }
  return { ...project, choices };
}

/** Gives the kind `live` to the binds that `adopt` made live, unless they have a kind. */
export function keepLiveBinds(project: Project, choices: AdoptionChoices | undefined): void {
  const live = (choices?.live ?? []).map((path) => resolve(project.directory, path));
  for (const service of project.services.values())
    for (const mount of service.volumes ?? [])
      if (mount.type === 'bind' && live.includes(resolve(mount.source ?? '')) && !declaredKind(project, mount)) {
        service['x-task-org'] ??= {};
        service['x-task-org'].mounts = { ...service['x-task-org'].mounts, [mount.target]: 'live' };
      }
}

/** The choice for the nearest path at or above `source`. `root` is that path on this machine. */
export function choiceFor({ choices, directory }: Project, source: string) {
  return (choices?.binds ?? [])
    .map((choice) => ({ ...choice, root: resolve(directory, choice.path) }))
    .filter(({ root, as }) => (as === 'replicated' ? isWithin(source, root) : source === root))
    .sort((a, b) => b.root.length - a.root.length)[0];
}
