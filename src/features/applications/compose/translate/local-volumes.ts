import { DISK_TYPES, type Bind, type TmpfsVolume } from '#model/task-container.ts';
import type { Mount, Service } from '../loader/file-schema.ts';
import type { Project } from '../loader/load-project.ts';
import { driverOptionsOf } from './shares.ts';

// Volumes whose `driver_opts` name a tmpfs or a disk. They exist on one machine, so the services that use one run together.

const typeOf = (project: Project, mount: Mount): string => driverOptionsOf(project, mount)?.type ?? '';

export const isLocalVolume = (project: Project, mount: Mount): boolean =>
  typeOf(project, mount) === 'tmpfs' || DISK_TYPES.includes(typeOf(project, mount));

/** Returns undefined for any other mount. Reports what cannot work. */
export function localVolumeOf(
  project: Project,
  mount: Mount,
): { readonly tmpfs: TmpfsVolume } | { readonly disk: Bind } | undefined {
  const driver = driverOptionsOf(project, mount);
  if (driver === undefined || !isLocalVolume(project, mount)) return undefined;
  const { diagnostics } = project;
  const { source: key = '', target, volume = {} } = mount;
  if (volume.subpath)
    diagnostics.error(diagnostics.locate(volume, 'subpath'), `cannot be used with a volume of type ${driver.type}`);
  const readOnly = mount.read_only === true || driver.o.split(',').includes('ro');
  const settings = { ...(driver.o !== '' && { options: driver.o }), ...(volume.nocopy && { noCopy: true }) };
  if (driver.type === 'tmpfs') return { tmpfs: { name: key, target, readOnly, ...settings } };
  const filesystem = { type: driver.type, ...settings };
  return { disk: { source: driver.device, target, readOnly, pinned: true, create: false, filesystem } };
}

/** The keys of those that the service mounts, also through `volumes_from`. */
function localVolumesOf(project: Project, { volumes = [], volumes_from = [] }: Service): string[] {
  const borrowed = volumes_from.flatMap((from) => {
    const lender = project.services.get(from.split(':')[0] ?? '');
    return lender === undefined ? [] : localVolumesOf(project, lender);
  });
  return [...volumes.flatMap((mount) => (isLocalVolume(project, mount) ? (mount.source ?? []) : [])), ...borrowed];
}

/**
 * The group that keeps the service's replicas and one-off commands with its local volumes, and the other services that use one of
 * those. A global service has its own on each machine.
 */
export function localVolumeGroup(project: Project, service: Service): { name: string | undefined; users: string[] } {
  const keysOf = (one: Service): string[] => (one.deploy?.mode === 'global' ? [] : localVolumesOf(project, one));
  const own = keysOf(service).sort();
  if (own.length === 0) return { name: undefined, users: [] };
  const users = [...project.services].flatMap(([name, other]) =>
    other !== service && keysOf(other).some((key) => own.includes(key)) ? name : [],
  );
  return { name: own[0], users };
}
