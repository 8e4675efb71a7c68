import { readFileSync } from 'node:fs';

export const LIVE_FOLDER_TYPE = 'fuse.task-org-live';

const unescaped = (field: string): string =>
  field.replaceAll(/\\([0-7]{3})/g, (_, octal) => String.fromCharCode(Number.parseInt(octal, 8)));

/** Touches no mounted file system. Empty except on Linux. */
export const mounts = () =>
  (process.platform === 'linux' ? readFileSync('/proc/self/mounts', 'utf8').split('\n') : []).map((line) => {
    const [device = '', path = '', type = '', options = ''] = line.split(' ').map(unescaped);
    return { device, path, type, options: options.split(',') };
  });

/** The paths at which live folders are mounted, whether or not they answer. */
export const liveMounts = (): string[] => mounts().flatMap(({ path, type }) => (type === LIVE_FOLDER_TYPE ? path : []));
