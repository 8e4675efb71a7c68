import { readFileSync } from 'node:fs';
import { hasErrno } from '#model/errors.ts';

// Mount tables. Reading one touches no mounted file system.

const OWN_MOUNTS = '/proc/self/mountinfo';

export const LIVE_FOLDER_TYPE = 'fuse.task-org-live';
/** Marks the directory below the live folder of a bind. */
export const NOTICE_FILE = 'task-org-not-mounted.txt';

export interface MountEntry {
  readonly id: string;
  readonly parent: string;
  /** `MAJOR:MINOR` */
  readonly device: string;
  /** The directory of the file system that appears at `point`. */
  readonly root: string;
  readonly point: string;
  readonly type: string;
  readonly source: string;
  /** Those of the mount and those of its file system. */
  readonly options: readonly string[];
}

const unescaped = (field: string): string =>
  field.replaceAll(/\\([0-7]{3})/g, (_, octal) => String.fromCharCode(Number.parseInt(octal, 8)));

type Encoding = 'utf8' | 'latin1';

function textOf(file: string, encoding: Encoding = 'utf8'): string {
  try {
    return readFileSync(file, encoding);
  } catch (error) {
    // Not Linux, no such file, or a process that has ended. Other errors must not read as "nothing is mounted".
    if (hasErrno(error, 'ENOENT', 'ESRCH', 'EINVAL', 'EACCES')) return '';
    throw error;
  }
}

const rowsOf = (text: string, separator: string | RegExp): string[][] =>
  text === '' ? [] : text.split('\n').map((line) => line.trim().split(separator).map(unescaped));

/** The fields of each line of a table such as fstab. */
export const readTable = (file: string, separator: string | RegExp): string[][] => rowsOf(textOf(file), separator);

const parseMounts = (text: string): MountEntry[] =>
  rowsOf(text, ' ').flatMap(([id = '', parent = '', device = '', root = '', point, own, ...rest]) => {
    const [type = '', source = '', shared] = rest.slice(rest.indexOf('-') + 1);
    const options = `${own},${shared}`.split(',');
    return point === undefined ? [] : { id, parent, device, root, point, type, source, options };
  });

let last: { readonly text: string; readonly mounts: readonly MountEntry[] } | undefined;

/** Always reads the file. It is parsed only if it has changed, because that costs several times as much. */
export function readMounts(file = OWN_MOUNTS, encoding: Encoding = 'utf8'): readonly MountEntry[] {
  const text = textOf(file, encoding);
  if (text !== last?.text) last = { text, mounts: parseMounts(text) };
  return last.mounts;
}

/** All mount points as bytes, one Latin-1 character each, for paths that need not be UTF-8. */
export const rawMountPoints = (): string[] => readMounts(OWN_MOUNTS, 'latin1').map(({ point }) => point);

/** The paths at which live folders are mounted, whether or not they answer. */
export const liveMounts = (): string[] =>
  readMounts().flatMap(({ point, type }) => (type === LIVE_FOLDER_TYPE ? point : []));
