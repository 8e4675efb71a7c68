import { statfsSync } from 'node:fs';
import { isDeepStrictEqual } from 'node:util';
import { printable } from '../../../model/file-names.ts';
import {
  failure,
  type FileStat,
  removeXattr,
  setMode,
  setOwner,
  setTime,
  setXattr,
  statAt,
  xattrsOf,
} from '../../../storage/snapshots/system-calls.ts';
import type { Entry } from './entries.ts';

/** SELinux labels and EVM signatures belong to one machine, and other namespaces to one kind of file system. */
const isCopied = (name: string): boolean =>
  /^(user\.|trusted\.(?!SGI_)|system\.posix_acl_|security\.(?!selinux$|evm$))/.test(name);

export const hasSameStat = (a: FileStat, b: FileStat): boolean =>
  a.uid === b.uid && a.gid === b.gid && a.mode === b.mode && a.mtime === b.mtime && a.mtimeNs === b.mtimeNs;

/** Copies owner, attributes, mode and time if any differs, after calling `onDifference`. Returns the target's new state. */
export function copyMetadata(
  source: Entry,
  stat: FileStat,
  { dir, name }: Entry,
  onDifference?: () => never,
): FileStat {
  const old = statAt(dir, name) as FileStat;
  const [wanted, found] = [xattrsOf(source.dir, source.name, isCopied), xattrsOf(dir, name, isCopied)];
  if (hasSameStat(stat, old) && isDeepStrictEqual(wanted, found)) return old;
  onDifference?.();
  for (const xattr of found) if (!removeXattr(dir, name, xattr.name)) throw failure(xattr.name);
  // The order matters: a new owner clears capabilities and setuid, and an ACL changes the mode.
  setOwner(dir, name, stat.uid, stat.gid);
  for (const xattr of wanted) {
    if (setXattr(dir, name, xattr)) continue;
    const error = failure(xattr.name);
    // ext4 has one block for a file's attributes, and reports ENOSPC when they exceed it.
    const isTooLarge = error.code === 'ENOSPC' && statfsSync(`/proc/self/fd/${dir}`).bavail > 0;
    throw isTooLarge ? new Error(`its attribute ${printable(xattr.name)} is too large for the target`) : error;
  }
  if (stat.kind !== 'link') setMode(dir, name, stat.mode);
  setTime(dir, name, stat.mtime, stat.mtimeNs);
  return statAt(dir, name) as FileStat;
}
