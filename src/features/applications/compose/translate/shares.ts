import { isAbsolute } from 'node:path';
import { DISK_TYPES, SHARE_TYPES, type Share } from '#model/task-container.ts';
import type { Mount } from '../loader/file-schema.ts';
import type { Project } from '../loader/load-project.ts';

// Translates volumes with `driver_opts` of the local driver. No message may quote `o`, which can hold a password.

/** As in the kernel, two commas stand for one in the password. */
const PASSWORD = /(?:^|,)pass(?:word)?=((?:[^,]|,,)*)/;

type Volumes = Pick<Project, 'name' | 'model' | 'diagnostics'>;

export function driverOptionsOf({ model }: Volumes, { type, source = '' }: Mount) {
  const options = type === 'volume' ? model.volumes?.[source]?.driver_opts : undefined;
  if (options === undefined || Object.keys(options).length === 0) return undefined;
  const text = (key: string): string => String(options[key] ?? '');
  return { given: options, type: text('type'), device: text('device'), o: text('o') };
}

export const hasDriverOptions = (project: Volumes, mount: Mount): boolean =>
  driverOptionsOf(project, mount) !== undefined;

/** Turns a volume with `o: bind` into the equivalent bind. As in Docker, a missing source is not created. */
export function withoutBindVolume(project: Volumes, mount: Mount): Mount {
  const { o = '', device = '' } = driverOptionsOf(project, mount) ?? {};
  const flags = o.split(',');
  if (!flags.some((flag) => flag === 'bind' || flag === 'rbind') || !isAbsolute(device)) return mount;
  const { volume, ...rest } = mount;
  const source = volume?.subpath ? `${device}/${volume.subpath}` : device;
  return {
    ...rest,
    type: 'bind',
    source,
    ...(flags.includes('ro') && { read_only: true }),
    bind: { create_host_path: false },
  };
}

/** Returns the share that a volume describes, and its password. The password is deployed as a secret. */
export function shareOf(project: Volumes, mount: Mount): { share: Share; password?: string } | undefined {
  const options = driverOptionsOf(project, mount);
  if (options === undefined) return undefined;
  const { diagnostics } = project;
  const type = SHARE_TYPES.find((one) => one === options.type);
  const unknown = Object.keys(options.given).find((key) => !['type', 'device', 'o'].includes(key));
  if (unknown === undefined && (options.type === 'tmpfs' || DISK_TYPES.includes(options.type))) return undefined;
  if (type === undefined || unknown !== undefined) {
    diagnostics.error(
      diagnostics.locate(options.given, unknown),
      `expected type (${SHARE_TYPES.join(', ')}, tmpfs, or a disk's file system such as ext4), device and o; or o: bind with an absolute path as device, or a relative one and driver: local`,
    );
    return undefined;
  }
  const password = PASSWORD.exec(options.o)?.[1]?.replaceAll(',,', ',');
  const rest = options.o.replace(PASSWORD, '').replace(/^,/, '');
  const share = {
    type,
    device: options.device,
    target: mount.target,
    readOnly: mount.read_only === true || rest.split(',').includes('ro'),
    ...(rest !== '' && { options: rest }),
    ...(mount.volume?.subpath && { subPath: mount.volume.subpath }),
    ...(password && {
      password: `${project.name}_${mount.source}`
        .replace(/[^\w.-]/g, '-')
        .slice(0, 90)
        .concat('_password'),
    }),
  };
  return { share, ...(password && { password }) };
}
