import { resolve } from 'node:path';
import type { MountKind } from '../../../model/mount-kinds.ts';
import { didYouMean } from '../../../model/suggest.ts';
import type { Mount } from './file-schema.ts';
import type { Project } from './load-project.ts';

// A service's `x-task-org.mounts`. A kind belongs to the source, so it holds for every service that mounts that source.

type Services = Pick<Project, 'allServices'>;

/** Undefined for an anonymous volume, which no other service can name. */
const sourceOf = ({ type, source }: Mount): string | undefined =>
  source ? (type === 'bind' ? resolve(source) : source) : undefined;

/** Every line of the project. `mount` is undefined if the service has none at that path. */
export const kindLines = ({ allServices }: Services) =>
  [...allServices].flatMap(([service, { volumes = [], 'x-task-org': { mounts: lines = {} } = {} }]) =>
    Object.entries(lines).map(([path, kind]) => {
      const mount = volumes.find(({ target }) => target === resolve('/', path));
      return { service, lines, path, kind, volumes, mount, source: mount && sourceOf(mount) };
    }),
  );

/** The kind that the project's files give this mount or its source. */
export function declaredKind(project: Services, mount: Mount): MountKind | undefined {
  const source = sourceOf(mount);
  return kindLines(project).find((line) => (source === undefined ? line.mount === mount : line.source === source))
    ?.kind;
}

export function checkMountKinds(project: Pick<Project, 'allServices' | 'diagnostics'>): void {
  const { diagnostics } = project;
  const all = kindLines(project);
  for (const { lines, path, kind, volumes, mount, source } of all) {
    const refuse = (message: string): void => diagnostics.error(diagnostics.locate(lines, path), message);
    const targets = volumes.map(({ target }) => target);
    const first = all.find((line) => source !== undefined && line.source === source);
    if (mount === undefined)
      refuse(
        `the service mounts nothing at ${path}${didYouMean(path, targets) || `; use a path in the container from its volumes: ${targets.join(', ') || 'it has none'}`}`,
      );
    else if (mount.type !== 'bind' && mount.type !== 'volume')
      refuse(`a ${mount.type} mount stores nothing; remove this line`);
    else if (first !== undefined && first.kind !== kind)
      refuse(
        `${source} cannot be ${kind} here and ${first.kind} at ${first.service}:${first.path}; give both one kind`,
      );
  }
}
