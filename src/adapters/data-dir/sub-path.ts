import { lstatSync, realpathSync } from 'node:fs';
import { mkdir } from 'node:fs/promises';
import { join } from 'node:path';
import { TaskOrgError } from '../../model/errors.ts';

/** The real path of `subPath` in a volume's directory; created as a directory if missing. Links may not lead outside. */
export async function resolveSubPath(volume: string, subPath = ''): Promise<string> {
  const root = realpathSync(volume);
  let path = root;
  for (const name of subPath.split('/').filter(Boolean)) {
    path = join(path, name);
    if (lstatSync(path, { throwIfNoEntry: false }) === undefined) await mkdir(path, { recursive: true, mode: 0o755 });
    path = realpathSync(path);
    if (!`${path}/`.startsWith(`${root}/`))
      throw new TaskOrgError('invalid_input', `subPath ${subPath} leads out of its volume`, {
        hint: 'mount the target of the symbolic link instead',
      });
  }
  return path;
}
