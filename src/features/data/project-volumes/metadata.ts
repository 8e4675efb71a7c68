import type { Stats } from 'node:fs';
import { chmod, lchown, lstat, readdir } from 'node:fs/promises';
import { join } from 'node:path';
import { ignoreEnoent } from '#model/errors.ts';

/**
 * Gives the files at `to` the owners and modes of their earlier versions at `from`, for files that come from git and have none of their
 * own. A new entry belongs to the owner of its directory, and the executable bit stays. It follows no link on either side.
 */
export async function copyMetadata(from: string | undefined, to: string, parent?: Stats): Promise<void> {
  const [found, present] = [from === undefined ? undefined : await lstat(from).catch(ignoreEnoent), await lstat(to)];
  const isSameKind = found?.isDirectory() === present.isDirectory() && found.isFile() === present.isFile();
  const old = isSameKind ? found : undefined;
  const owner = old ?? parent;
  if (owner && process.getuid?.() === 0) await lchown(to, owner.uid, owner.gid);
  if (old?.isDirectory() || (old?.isFile() && (old.mode & 0o100) === (present.mode & 0o100)))
    await chmod(to, old.mode & 0o7777);
  for (const name of present.isDirectory() ? await readdir(to) : [])
    await copyMetadata(old && from && join(from, name), join(to, name), owner);
}
