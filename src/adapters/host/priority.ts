import { ChildProcess } from 'node:child_process';
import { getPriority, setPriority } from 'node:os';
import { readProcStat } from '../process/proc-fs.ts';
import { list, writeText } from './sysfs.ts';

// A machine that is busy with its tasks must still hear its neighbours: a peer that waits for a CPU loses mastery and leases,
// and moves tasks for nothing. So boot and agent go before them, where the system lets them (root, or CAP_SYS_NICE).

/** The share of 87 ordinary processes, by the kernel's weights. A parallel build can have hundreds. */
const PEER_NICENESS = -20;
/** The share of nine. Helpers move data in bulk, which must neither delay a renewal nor stop the tasks. */
const HELPER_NICENESS = -10;
const TASK_NICENESS = 0;

/** On Linux, each thread has its own priority. New threads inherit that of the main thread, so it is changed first. */
const threadsOf = (pid: number): number[] => list(`/proc/${pid}/task`).map(Number);

/** False if it is not allowed, or the thread has ended. With `from`, only a thread that has this niceness is changed. */
function renice(thread: number, niceness: number, from?: number): boolean {
  try {
    if (from === undefined || getPriority(thread) === from) setPriority(thread, niceness);
    return true;
  } catch {
    return false;
  }
}

/** Puts all threads of this process before others: its event loop also waits for those of the garbage collector. False if not allowed. */
export function raisePriority(): boolean {
  // RLIMIT_NICE may allow only the second.
  const niceness = [PEER_NICENESS, HELPER_NICENESS].find((wanted) => renice(process.pid, wanted));
  if (niceness === undefined) return false;
  for (const thread of threadsOf(process.pid)) renice(thread, niceness);
  // Where sessions are scheduled as groups (sched(7), autogroup), niceness counts only within one. That of somebody's terminal,
  // with all that runs there, is not ours to raise. A whole build is one such group, and ours includes the data threads.
  if (readProcStat(process.pid)?.session === process.pid) writeText('/proc/self/autogroup', String(HELPER_NICENESS));
  return true;
}

/** Gives the calling thread's future children the priority of helpers. That follows their start, for which the event loop waits. */
export function lowerPriorityOfChildren(): void {
  // `spawn`, `exec`, `execFile` and `fork` all end in this method.
  const prototype = ChildProcess.prototype as unknown as { spawn(this: ChildProcess, options: object): unknown };
  const { spawn } = prototype;
  prototype.spawn = function (options) {
    const result = spawn.call(this, options);
    if (this.pid === undefined) return result;
    renice(this.pid, HELPER_NICENESS, PEER_NICENESS);
    for (const thread of threadsOf(this.pid)) renice(thread, HELPER_NICENESS, PEER_NICENESS);
    return result;
  };
}

/** A task's process, started by one that was raised, as any other. */
export function usualPriority(pid: number): void {
  renice(pid, TASK_NICENESS);
}
