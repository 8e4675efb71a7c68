import { setPriority } from 'node:os';
import { readProcStat } from '../process/proc-fs.ts';
import { writeText } from './sysfs.ts';

// A machine that is busy with its tasks must still hear its neighbours: a peer that waits for a CPU loses mastery and leases,
// and moves tasks for nothing. So boot and agent go before them, where the system lets them (root, or CAP_SYS_NICE).

/** Nine times the share of a process of the usual priority, by the kernel's weights. */
const PEER_NICENESS = -10;
const TASK_NICENESS = 0;

/** This process before others. Returns false where that is not allowed; nothing is worse than before then. */
export function raisePriority(): boolean {
  try {
    setPriority(PEER_NICENESS);
  } catch {
    return false;
  }
  // Where sessions are scheduled as groups (sched(7), autogroup), niceness counts only within one. That of somebody's terminal,
  // with all that runs there, is not ours to raise.
  if (readProcStat(process.pid)?.session === process.pid) writeText('/proc/self/autogroup', String(PEER_NICENESS));
  return true;
}

/** A task's process, started by one that was raised, as any other. */
export function usualPriority(pid: number): void {
  try {
    setPriority(pid, TASK_NICENESS);
  } catch {
    // it has ended already
  }
}
