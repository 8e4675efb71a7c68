import { readlinkSync } from 'node:fs';
import { getPriority, setPriority } from 'node:os';

// Data threads normally run at a lower priority than tasks. They are raised while a replica is paused or waits for its data.

export const HIGH_PRIORITY = -10;

/** Runs `work` at a higher priority than tasks, if this process is allowed to (root). */
export function withHighPriority<T>(work: () => T): T {
  const thread = Number(readlinkSync('/proc/thread-self').split('/').at(-1));
  const usual = getPriority(thread);
  setThreadPriority(thread, HIGH_PRIORITY);
  try {
    return work();
  } finally {
    setThreadPriority(thread, usual);
  }
}

function setThreadPriority(thread: number, priority: number): void {
  try {
    setPriority(thread, priority);
  } catch {
    // Without the privilege, the thread keeps its priority.
  }
}
