import { existsSync, writeSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { escapeLine } from '../../model/terminal-text.ts';
import { releaseReserve } from '../data-dir/reserve.ts';

// What keeps a peer from starting but can end without a change of its settings. The supervisor loads this, so it imports little.

const RETRY_MS = 1000;
const MAX_CAUSES = 8;
const DISK_FULL = /\b(ENOSPC|EDQUOT):|no space left|quota exceeded/i;

/** Messages too: LevelDB and libp2p keep the system's error only as text. */
function describeCauses(error: unknown, depth = 0): string {
  if (!(error instanceof Error) || depth > MAX_CAUSES) return '';
  const causes: unknown[] = error instanceof AggregateError ? error.errors : [error.cause];
  const own = `${(error as NodeJS.ErrnoException).code ?? ''}: ${error.message}`;
  return [own, ...causes.map((cause) => describeCauses(cause, depth + 1))].join('\n');
}

/** Completes "waiting for ...". Undefined if the error is not known to be temporary. */
export function awaitedCondition(error: unknown, dataDir: string): string | undefined {
  const text = describeCauses(error);
  const address = /\bEADDRNOTAVAIL: address not available (\S+?)(:\d+)?$/m.exec(text)?.[1];
  if (address !== undefined)
    return `the address ${address}, which this machine does not have; if it is wrong, change --listen`;
  if (DISK_FULL.test(text)) return `free space: the disk of the data directory ${dataDir} is full`;
  // For a new peer, a read-only directory is more likely the wrong one.
  if (/\b(EROFS|EIO):|read-only file system/i.test(text) && existsSync(join(dataDir, 'identity.key')))
    return `the disk of the data directory ${dataDir}, which is read-only or failing; see dmesg`;
  return /\b(ENFILE|ENOMEM):/.test(text) ? 'memory or file handles, which this machine has run out of' : undefined;
}

/** Repeats `attempt` while it fails for a temporary reason. Prints each new reason once, and calls `onWait` after every failure. */
export async function retryWhileTemporary<T>(
  attempt: () => Promise<T> | T,
  dataDir: string,
  onWait: (condition: string) => void,
): Promise<T> {
  for (let printed = ''; ; await sleep(RETRY_MS))
    try {
      return await attempt();
    } catch (error) {
      const condition = awaitedCondition(error, dataDir);
      if (condition === undefined) throw error;
      if (condition !== printed) printWait(condition);
      printed = condition;
      onWait(condition);
      // The next attempt may then succeed, and the peer can hand its tasks over.
      if (DISK_FULL.test(describeCauses(error))) await releaseReserve(dataDir).catch(() => {});
    }
}

function printWait(condition: string): void {
  try {
    writeSync(2, `task-org-peer: waiting for ${escapeLine(condition)}\n`);
  } catch {
    // The log may be on the disk that is full.
  }
}
