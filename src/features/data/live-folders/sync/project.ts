import { lstat } from 'node:fs/promises';
import { dirname, join, relative } from 'node:path';
import { type Entries, toLatin1 } from './entries.ts';
import { BIG, ignoreGone, stampOf } from './places.ts';

/** What a command on the host would read or run, relative to the project's folder. */
const PROTECTED = /^(\.env|(docker-)?compose(\.[^/]*)?\.ya?ml|\.git\/(config|hooks(\/.*)?))$/s;

/** The folder of the project to which a synchronized folder belongs. */
export interface Project {
  /** Differs after the project's folder was replaced by another. */
  readonly stamp: string;
  /** It has its Compose file. */
  readonly isPresent: boolean;
  /** It is the synchronized folder, or lies in it. */
  readonly isInside: boolean;
  isProtected(path: string): boolean;
}

/** For a stack whose records name no Compose file of this machine. */
export function ownComposeFile(directory: string, host: Entries): string | undefined {
  const name = ['compose.yaml', 'compose.yml', 'docker-compose.yaml', 'docker-compose.yml'].find((one) =>
    host.has(one),
  );
  return name && join(directory, name);
}

/** `file`: the Compose file that the stack was deployed from. Without it, the directory above counts as the project's. */
export async function inspectProject(directory: string, file: string | undefined): Promise<Project> {
  const folder = await lstat(dirname(file ?? directory), BIG).catch(ignoreGone);
  const place = file === undefined ? '../' : toLatin1(relative(directory, file));
  const isInside = !place.startsWith('../');
  const prefix = place.slice(0, place.lastIndexOf('/') + 1);
  const isProtected = (path: string): boolean =>
    path === place || PROTECTED.test(path) || (path.startsWith(prefix) && PROTECTED.test(path.slice(prefix.length)));
  return {
    stamp: folder ? stampOf(folder) : '',
    isPresent: folder !== undefined && (file === undefined || (await lstat(file).catch(ignoreGone)) !== undefined),
    isInside,
    isProtected: (path) => isInside && isProtected(path),
  };
}
