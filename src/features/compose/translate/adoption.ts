import { resolve } from 'node:path';
import type { AdoptionChoices } from '../../../core/state/adoptions.ts';
import { isWithin } from '../../../model/host-access.ts';
import type { Project } from '../loader/load-project.ts';
import { declaredKind } from '../loader/mount-kinds.ts';

/** Applies the choices of `adopt` to the model in place. It is idempotent, and the project's own settings win. */
export function withChoices(project: Project, choices: AdoptionChoices | undefined): Project {
  if (choices === undefined) return project;
  const { model, services } = project;
  const { priority } = choices;
  const defaults = {
    loopbackOnEveryMachine: true,
    ...(choices.replication && { replication: 'sync' }),
    ...(priority && { priority }),
  };
  model['x-task-org'] = { ...defaults, ...model['x-task-org'] };
  for (const { service: name, target } of choices.volumes) {
    const service = services.get(name);
    const taken = [...(service?.volumes ?? []).map((one) => one.target), ...(service?.tmpfs ?? [])];
    if (service !== undefined && !taken.some((one) => one.split(':')[0] === target))
      service.volumes = [...(service.volumes ?? []), { type: 'volume', target }];
  }
  keepLiveBinds(project, choices);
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
