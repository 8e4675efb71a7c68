import { type ChildProcess, type SpawnOptions, spawn } from 'node:child_process';
import { inheritableDescriptors, withoutInherited } from './inherited-descriptors.ts';

/** A descriptor that appears so many times is the shell's own, such as an emulator's or a preloaded library's. */
const RETRIES = 5;

/**
 * Like `spawn`, but the child gets no file beyond `stdio`. It must be a shell that waits before it runs anything, because it is
 * killed and started again if another thread opened a file just before the fork.
 */
export function spawnGated(
  program: string,
  args: readonly string[],
  options: SpawnOptions & { readonly stdio: readonly ('ignore' | 'pipe' | number)[] },
): ChildProcess {
  for (let retry = 0; ; retry++) {
    const stdio = withoutInherited(options.stdio) as SpawnOptions['stdio'];
    const child = spawn(program, args, { ...options, stdio });
    if (retry === RETRIES || child.pid === undefined) return child;
    // What a shell opens or duplicates by itself has O_CLOEXEC, which an inherited descriptor cannot have.
    if (inheritableDescriptors(child.pid, options.stdio.length).length === 0) return child;
    child.kill('SIGKILL');
    for (const pipe of child.stdio) pipe?.destroy();
  }
}
