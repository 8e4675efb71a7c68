import { type FileHandle, lstat, mkdir, open, readlink, realpath } from 'node:fs/promises';
import { join } from 'node:path';
import { ignoreEnoent, TaskOrgError } from '#model/errors.ts';

// A running task can replace any directory of its volume with a symbolic link, so a checked path is used through a descriptor.

const O_PATH = 0o10000000;

/** Names an open file, whatever is renamed meanwhile. Only on Linux. */
export const descriptorPath = ({ fd }: FileHandle): string => `/proc/${process.pid}/fd/${fd}`;

/** Opens the real path `path` for `descriptorPath`. Throws if it now has a link. */
export async function openReal(path: string, hint?: string): Promise<FileHandle> {
  const file = await open(path, O_PATH);
  if ((await readlink(descriptorPath(file)).catch(() => undefined)) === path) return file;
  await file.close();
  throw new TaskOrgError(
    'refused',
    `${path} was replaced by a symbolic link after it was checked`,
    hint ? { hint } : {},
  );
}

/** Runs `work` with a path that names the file at the real path `path`, whatever is renamed meanwhile. Throws if it now has a link. */
export async function withOpened<T>(path: string, work: (opened: string) => Promise<T>): Promise<T> {
  if (process.platform !== 'linux') return await work(path);
  await using file = await openReal(path, 'find the task that changed it, and restart the task that mounts it');
  return await work(descriptorPath(file));
}

/** The real path of `subPath` in a volume's directory; created as a directory if missing. Links may not lead outside. */
export async function resolveSubPath(volume: string, subPath = ''): Promise<string> {
  // No call here may block the event loop: the volume of a test stack can be a mount that waits for this process.
  const root = await realpath(volume);
  let path = root;
  for (const name of subPath.split('/').filter(Boolean)) {
    if ((await lstat(join(path, name)).catch(ignoreEnoent)) === undefined)
      await withOpened(path, (parent) => mkdir(join(parent, name), { recursive: true, mode: 0o755 }));
    path = await realpath(join(path, name));
    if (!`${path}/`.startsWith(`${root}/`))
      throw new TaskOrgError('invalid_input', `subPath ${subPath} leads out of its volume`, {
        hint: 'mount the target of the symbolic link instead',
      });
  }
  return path;
}
