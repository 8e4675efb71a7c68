import { execFileSync } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import * as fs from 'node:fs';
import { basename, dirname, join } from 'node:path';
import { NOTICE_FILE } from '#adapters/host/mounts.ts';
import { hasErrno } from '#model/errors.ts';
import { isPartOfDatabase } from '../databases.ts';
import type { Folder } from '../model.ts';
import { closing, pathOf } from './nodes.ts';

// The files that a bind's directory had before it became a live folder. They stay below the mount, where no backup tool finds them,
// except for those that the cluster may lack. A user may own the tree, so each name is opened relative to its directory, and no link is
// followed. Each step may be repeated after a crash.

/** The original before and after it was searched for changes, and the changes that were found. */
const UNCHECKED = '.task-org-unchecked';
const ORIGINAL = '.task-org-original';
const CHANGED = '.task-org-changed';
const OWN_NAMES = [UNCHECKED, ORIGINAL, CHANGED, NOTICE_FILE];
const NOTICE = `This is a live folder of task-org, and it is not mounted. Its files are in the cluster.
Start the peer, and see: task-org volume mounts
`;

type Place = Pick<Folder, 'directory' | 'access'>;

const namesIn = (fd: number): string[] => fs.readdirSync(pathOf(fd), 'latin1');
const has = (fd: number, name: string): boolean =>
  fs.lstatSync(pathOf(fd, name), { throwIfNoEntry: false }) !== undefined;
const inside = <T>(fd: number, name: string, work: (fd: number) => T): T =>
  closing(fs.openSync(pathOf(fd, name), fs.constants.O_DIRECTORY | fs.constants.O_NOFOLLOW), work);

/** Creates the directories on the way. */
function below<T>(fd: number, [name, ...rest]: readonly string[], work: (fd: number) => T): T {
  if (name === undefined) return work(fd);
  if (!has(fd, name)) fs.mkdirSync(pathOf(fd, name), OWN_NAMES.includes(name) ? 0o700 : 0o755);
  return inside(fd, name, (inner) => below(inner, rest, work));
}

/** Overwrites nothing. */
function move(from: number, name: string, to: number): void {
  fs.renameSync(pathOf(from, name), pathOf(to, has(to, name) ? `${Date.now()}-${name}` : name));
}

/** A directory counts as a whole if it is new, or was moved here. A change of its entries alone does not count. */
function hasChanged(stats: fs.Stats, since: number): boolean {
  return stats.ctimeMs >= since && (!stats.isDirectory() || stats.birthtimeMs >= since || stats.mtimeMs < since);
}

/** Empties the directory just before it is mounted. It takes one rename for each entry at its top. */
export function setAside(fd: number, copiedAt: number): void {
  const isFirst = !has(fd, NOTICE_FILE);
  for (const name of namesIn(fd).filter((one) => !OWN_NAMES.includes(one))) {
    const isKnown = isFirst && !hasChanged(fs.lstatSync(pathOf(fd, name)), copiedAt);
    below(fd, [isKnown ? UNCHECKED : CHANGED], (to) => move(fd, name, to));
  }
  if (isFirst) fs.writeFileSync(pathOf(fd, NOTICE_FILE), NOTICE, { flag: 'wx' });
}

/** Moves what has changed in the directories below `fd` to the same place in CHANGED. */
function collectChanges(root: number, fd: number, names: readonly string[], since: number): void {
  for (const name of namesIn(fd)) {
    const stats = fs.lstatSync(pathOf(fd, name));
    // The entries at the top were judged before their rename, which has changed their times.
    if (names.length > 0 && hasChanged(stats, since)) below(root, [CHANGED, ...names], (to) => move(fd, name, to));
    else if (stats.isDirectory()) inside(fd, name, (inner) => collectChanges(root, inner, [...names, name], since));
  }
}

/** Moves all entries of `from` into `to`, and merges directories that both have. */
function merge(from: number, to: number): void {
  for (const name of namesIn(from)) {
    const isDirectoryIn = (fd: number): boolean =>
      fs.lstatSync(pathOf(fd, name), { throwIfNoEntry: false })?.isDirectory() === true;
    if (isDirectoryIn(from) && isDirectoryIn(to)) {
      inside(from, name, (source) => inside(to, name, (target) => merge(source, target)));
      fs.rmdirSync(pathOf(from, name));
    } else move(from, name, to);
  }
}

function mergeInto(fd: number, from: string, to: readonly string[]): void {
  if (!has(fd, from)) return;
  below(fd, to, (target) => inside(fd, from, (source) => merge(source, target)));
  fs.rmdirSync(pathOf(fd, from));
}

const filesIn = (path: string): string[] =>
  fs
    .readdirSync(path, { recursive: true, withFileTypes: true })
    .flatMap((entry) => (entry.isDirectory() ? [] : join(entry.parentPath, entry.name)));

/** Runs a program of coreutils, which is safe from links that appear meanwhile. */
const runIn = (fd: number, program: string, ...args: string[]): void =>
  void execFileSync(program, args, { cwd: `/proc/${process.pid}/fd/${fd}`, stdio: ['ignore', 'ignore', 'pipe'] });

const newName = (directory: string): string => `${basename(directory)}.before-live-${randomBytes(3).toString('hex')}`;

/** Gives a directory to the folder's owner. */
function handOver(fd: number, name: string, { uid, gid, mode }: Folder['access']): void {
  inside(fd, name, (own) => {
    fs.fchownSync(own, uid, gid);
    fs.fchmodSync(own, mode);
  });
}

/** Searches the original for changes. They move to a directory beside the folder, which is returned. `fd` is below the mount. */
export function settleOriginal(
  fd: number,
  { directory, access, copiedAt = 0 }: Folder,
): { keptIn?: string; hasOriginal: boolean } {
  if (has(fd, UNCHECKED)) {
    inside(fd, UNCHECKED, (top) => collectChanges(fd, top, [], copiedAt));
    const changed = `${pathOf(fd, CHANGED)}`;
    const inOriginal = (path: string): string => `${pathOf(fd, UNCHECKED)}${path.slice(changed.length)}`;
    const isDatabase = (path: string): boolean =>
      isPartOfDatabase(path, changed) || isPartOfDatabase(inOriginal(path), inOriginal(changed));
    // The changed files of a database are of no use without the others.
    const isWhole = has(fd, CHANGED) && filesIn(changed).some(isDatabase);
    mergeInto(fd, UNCHECKED, [isWhole ? CHANGED : ORIGINAL]);
  }
  const hasOriginal = has(fd, ORIGINAL);
  if (!has(fd, CHANGED)) return { hasOriginal };
  // Docker creates the missing source of a bind while the folder is not mounted.
  if (filesIn(`${pathOf(fd, CHANGED)}`).length === 0) {
    runIn(fd, 'rm', '-rf', CHANGED);
    return { hasOriginal };
  }
  const name = newName(directory);
  handOver(fd, CHANGED, access);
  runIn(fd, 'mv', '-T', CHANGED, `../${name}`);
  return { hasOriginal, keptIn: join(dirname(directory), name) };
}

export const removeOriginal = (fd: number): void => runIn(fd, 'rm', '-rf', ORIGINAL);

/** Clears an unmounted directory of what `setAside` has put there. Returns where the original is, unless it is `inPlace` or empty. */
export function giveBack(fd: number, { directory, access }: Place, inPlace: boolean): string | undefined {
  for (const name of [UNCHECKED, CHANGED]) mergeInto(fd, name, [ORIGINAL]);
  if (inPlace) mergeInto(fd, ORIGINAL, []);
  let keptIn: string | undefined;
  if (has(fd, ORIGINAL)) {
    const name = newName(directory);
    handOver(fd, ORIGINAL, access);
    try {
      fs.renameSync(pathOf(fd, ORIGINAL), `${pathOf(fd)}/../${name}`);
      keptIn = join(dirname(directory), name);
    } catch (error) {
      // The directory is the top of a disk.
      if (!hasErrno(error, 'EXDEV')) throw error;
      fs.renameSync(pathOf(fd, ORIGINAL), `${pathOf(fd)}/${name}`);
      keptIn = join(directory, name);
    }
  }
  fs.rmSync(pathOf(fd, NOTICE_FILE), { force: true });
  return keptIn;
}
