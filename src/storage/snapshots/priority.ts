import { readlinkSync } from 'node:fs';
import { getPriority, setPriority } from 'node:os';

// Threads that work on data stand behind the machine's tasks. Not while a copy is paused, or somebody waits for its data: then the
// work is over sooner for everybody.

export const HIGH_PRIORITY = -10;

/** Runs `work` ahead of the machine's tasks, where this process may do that (root). */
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
    // Not allowed: it takes its turn.
  }
}
