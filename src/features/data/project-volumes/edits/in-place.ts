import { constants, type Stats } from 'node:fs';
import { chmod, lstat, open, rename, rm } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { syncDirectory } from '#adapters/data-dir/data-dir.ts';
import { ignoreEnoent } from '#model/errors.ts';
import { fileAt } from '../manifest.ts';
import type { MergePlan } from '../merge.ts';

// Changes a read-only copy while containers have it mounted. They cannot write to it, so the paths stay as the plan found them.

const WRITE = constants.O_WRONLY | constants.O_NOFOLLOW;
const statOf = (path: Buffer): Promise<Stats | undefined> => lstat(path).catch(ignoreEnoent);

/** Carries out the moves from the directory or file `staged` to `mount`. It can be repeated after a crash. */
export async function moveInPlace(staged: string, mount: string, moves: MergePlan['moves']): Promise<void> {
  const incoming = new Set(moves.incoming);
  for (const path of incoming) {
    const from = fileAt(staged, path);
    const to = fileAt(mount, path);
    const next = await statOf(from);
    const former = await statOf(to);
    if (next === undefined) continue;
    if (path === '' && former?.isFile() && next.isFile()) await overwrite(from, to, next);
    else {
      if (former?.isDirectory() || (former && next.isDirectory())) await rm(to, { recursive: true });
      await rename(from, to);
    }
    if (next.isFile()) await announce(to, next, former);
  }
  for (const path of moves.outgoing)
    if (!incoming.has(path)) await rm(fileAt(mount, path), { recursive: true, force: true });
  for (const [path, mode] of moves.modes) await chmod(fileAt(mount, path), mode).catch(ignoreEnoent);
  for (const parent of new Set([...incoming, ...moves.outgoing].map((path) => dirname(join(mount, path)))))
    await syncDirectory(fileAt(parent));
}

/** A mount of a single file is a mount of its inode. The file is cut last, so it is never empty in between. */
async function overwrite(from: Buffer, to: Buffer, { size, uid, gid, mode }: Stats): Promise<void> {
  await using source = await open(from, constants.O_RDONLY | constants.O_NOFOLLOW);
  await using target = await open(to, WRITE);
  await target.writeFile(source.createReadStream({ highWaterMark: 1024 ** 2, autoClose: false }));
  await target.truncate(size);
  await target.chown(uid, gid);
  await target.chmod(mode & 0o7777);
  await target.sync();
}

/**
 * Causes the inotify events of a write, for which many programs wait, and which a rename lacks. A seed's times are whole seconds, so
 * a file that would look no newer than the one it replaces gets the present time.
 */
async function announce(path: Buffer, next: Stats, former: Stats | undefined): Promise<void> {
  // A program that runs cannot be opened for writing.
  await using file = await open(path, WRITE).catch(() => undefined);
  await file?.truncate(next.size);
  if (former === undefined || next.mtimeMs > former.mtimeMs) await file?.utimes(next.atime, next.mtime);
}
