import { closeSync } from 'node:fs';

// The application can swap any name for a link or a device at any time, so a file is used only through a descriptor.

export const failure = (code: string): Error => Object.assign(new Error(code), { code });

/** Throws EINVAL unless the name stays in its directory. */
export function expectName(name: string): string {
  if (/^\.{0,2}$|[/\0]/.test(name)) throw failure('EINVAL');
  return name;
}

/** Names are Latin-1 strings, which preserves any bytes. */
export const pathOf = (fd: number, name?: string): Buffer =>
  Buffer.from(`/proc/self/fd/${fd}${name === undefined ? '' : `/${expectName(name)}`}`, 'latin1');

export function closing<T>(fd: number, work: (fd: number) => T): T {
  try {
    return work(fd);
  } finally {
    closeSync(fd);
  }
}
