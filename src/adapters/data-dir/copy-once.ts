import { chmod, mkdir, rename, rm, stat } from 'node:fs/promises';
import { dirname } from 'node:path';
import { ignoreEnoent } from '#model/errors.ts';
import { runProgram } from '../process/run-program.ts';
import { syncDirectory } from './data-dir.ts';

/**
 * Creates the directory `target` unless it exists: as a copy of the one that `findSource` names, or empty. After a crash it is
 * complete or absent.
 */
export async function copyOnce(
  target: string,
  findSource: () => Promise<string | undefined>,
  signal: AbortSignal,
): Promise<void> {
  if (await stat(target).catch(ignoreEnoent)) return;
  const source = await findSource();
  const partial = `${target}.partial`;
  await rm(partial, { recursive: true, force: true });
  await mkdir(partial, { recursive: true });
  await chmod(partial, 0o755);
  if (source !== undefined) {
    // Node's own copy loses owners, hard links, holes and extended attributes.
    await runProgram(['cp', '-a', `${source}/.`, partial], { signal });
    await runProgram(['sync', '-f', partial], { signal });
  }
  await rename(partial, target);
  await syncDirectory(dirname(target));
}
