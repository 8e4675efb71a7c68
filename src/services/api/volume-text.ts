import type { NamedVolume } from './schemas-named-volumes.ts';

/** Such as `shop/db:/var/lib/data`, or `cache:/data` for a task outside a stack. */
export const describeMounts = ({ stack, mounts }: NamedVolume): string[] =>
  mounts.map(({ task, service, path }) => `${stack && service ? `${stack}/${service}` : task}${path && `:${path}`}`);

/** The number of other volumes that are stored and measured together with this one. */
export const storedWith = (volume: NamedVolume, all: readonly NamedVolume[]): number =>
  all.filter(({ set, path }) => set === volume.set && path !== volume.path).length;
