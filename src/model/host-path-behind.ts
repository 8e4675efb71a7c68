import { posix } from 'node:path';
import { isWithin } from './host-access.ts';
import { writtenDataBinds } from './host-path-backups.ts';
import type { ContainerOptions } from './task-container.ts';

/** The host path behind a path in a container, unless the container only reads it, or sees a volume there. */
export function hostPathBehind(
  spec: ContainerOptions & { readonly volumes: readonly { readonly path: string }[] },
  text: string,
): string | undefined {
  if (!text.startsWith('/') || text.split('/').includes('..')) return undefined;
  const path = posix.resolve(text);
  const [target] = [...(spec.binds ?? []).map((bind) => bind.target), ...spec.volumes.map((volume) => volume.path)]
    .map((one) => posix.resolve('/', one))
    .filter((one) => isWithin(path, one))
    .sort((a, b) => b.length - a.length);
  const bind = writtenDataBinds(spec).find((one) => posix.resolve('/', one.target) === target);
  return bind && posix.join(bind.source, posix.relative(bind.target, path));
}
