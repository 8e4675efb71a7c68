import { lstatSync, mkdirSync, realpathSync } from 'node:fs';
import { join } from 'node:path';
import { TaskOrgError } from '../../model/errors.ts';

/** The real path of `subPath` in a volume's directory; created as a directory if missing. Links may not lead outside. */
export function resolveSubPath(volume: string, subPath = ''): string {
  const root = realpathSync(volume);
  let path = root;
  for (const name of subPath.split('/').filter(Boolean)) {
    path = join(path, name);
    if (lstatSync(path, { throwIfNoEntry: false }) === undefined) mkdirSync(path, 0o755);
    path = realpathSync(path);
    if (!`${path}/`.startsWith(`${root}/`))
      throw new TaskOrgError('invalid_input', `subPath ${subPath} leads out of its volume`, {
        hint: 'mount the target of the symbolic link instead',
      });
  }
  return path;
}
