import { type ChildProcess, type SpawnOptions, spawn } from 'node:child_process';
import { constants, lstatSync, readdirSync, statSync } from 'node:fs';
import { createRequire } from 'node:module';

// LevelDB opens its files without O_CLOEXEC, and Node passes such descriptors on. A user's program could then write to the records,
// whatever its user or sandbox.

const F_SETFD = 2;
const FD_CLOEXEC = 1;
const ATTEMPTS = 3;

let fcntl: ((...args: unknown[]) => unknown) | undefined;

const descriptorsOf = (pid: number, first: number): number[] =>
  readdirSync(`/proc/${pid}/fd`)
    .map(Number)
    .filter((fd) => fd >= first);

/** False where that is not possible: without /proc or koffi. */
function closeAllOnExec(): boolean {
  try {
    const descriptors = descriptorsOf(process.pid, 3);
    fcntl ??= (createRequire(import.meta.url)('koffi') as typeof import('koffi'))
      .load(null)
      .func('int fcntl(int, int, ...)');
    for (const fd of descriptors) fcntl(fd, F_SETFD, 'int', FD_CLOEXEC);
    return true;
  } catch {
    return false;
  }
}

/** Others do not count, because a shell reads its libraries and duplicates its pipes. */
function hasWritableFile(pid: number, first: number): boolean {
  const QUIET = { throwIfNoEntry: false };
  const isWritableFile = (link: string): boolean =>
    ((lstatSync(link, QUIET)?.mode ?? 0) & constants.S_IWUSR) !== 0 && statSync(link, QUIET)?.isFile() === true;
  try {
    return descriptorsOf(pid, first).some((fd) => isWritableFile(`/proc/${pid}/fd/${fd}`));
  } catch {
    // It has exited.
    return false;
  }
}

/**
 * Like `spawn`, but the child gets no descriptor beyond `stdio`. It must be a shell that waits before it runs anything, because it is
 * killed and started again if another thread opened a file just before the fork.
 */
export function spawnGated(
  program: string,
  args: readonly string[],
  options: SpawnOptions & { readonly stdio: readonly ('ignore' | 'pipe' | number)[] },
): ChildProcess {
  for (let attempt = 0; attempt < ATTEMPTS; attempt++) {
    const isChecked = closeAllOnExec();
    const child = spawn(program, args, options);
    if (!isChecked || child.pid === undefined || !hasWritableFile(child.pid, options.stdio.length)) return child;
    child.kill('SIGKILL');
    for (const pipe of child.stdio) pipe?.destroy();
  }
  throw new Error(`${program} inherited open files in ${ATTEMPTS} attempts to start it`);
}
