import { type ChildProcess, type SpawnOptions, spawn } from 'node:child_process';
import { readdirSync } from 'node:fs';
import { createRequire } from 'node:module';
import { readText } from '../host/sysfs.ts';

// LevelDB opens its files without O_CLOEXEC, and Node passes such descriptors on. A user's program could then write to the records,
// whatever its user or sandbox.

const F_SETFD = 2;
const FD_CLOEXEC = 1;
const O_CLOEXEC = 0o2000000;
/** A descriptor that appears so many times is the shell's own, such as an emulator's or a preloaded library's. */
const RETRIES = 5;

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

/** What a shell opens or duplicates by itself has O_CLOEXEC, which an inherited descriptor cannot have. */
function hasInherited(pid: number, first: number): boolean {
  const flagsOf = (fd: number): number =>
    Number.parseInt(/^flags:\s*(\d+)/m.exec(readText(`/proc/${pid}/fdinfo/${fd}`) ?? '')?.[1] ?? '', 8);
  try {
    return descriptorsOf(pid, first)
      .map(flagsOf)
      .some((flags) => !Number.isNaN(flags) && (flags & O_CLOEXEC) === 0);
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
  for (let retry = 0; ; retry++) {
    const isChecked = closeAllOnExec() && retry < RETRIES;
    const child = spawn(program, args, options);
    if (!isChecked || child.pid === undefined || !hasInherited(child.pid, options.stdio.length)) return child;
    child.kill('SIGKILL');
    for (const pipe of child.stdio) pipe?.destroy();
  }
}
