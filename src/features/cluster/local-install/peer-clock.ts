import { join } from 'node:path';
import { isRunnable } from '#adapters/process/proc-fs.ts';
import { isRunning, readProcessFile } from '#adapters/process/process-file.ts';

// Timeouts for this machine's peer. A peer that is stopped or stuck sleeps. One that is only slow runs or waits for a core, and gets longer.

const SLOWDOWN = 10;
const SAMPLE_MS = 200;

function isBusy(dataDir: string): boolean {
  return ['boot.lock', 'agent.pid'].some((file) => {
    const name = readProcessFile(join(dataDir, 'run', file));
    return name !== undefined && isRunning(name) && isRunnable(name.pid);
  });
}

/** Starts at 0, and runs at a tenth of the speed while the supervisor or the agent is runnable. Each reading samples that, so read it often. */
export function peerClock(dataDir: string): { mono(): number } {
  let elapsedMs = 0;
  let readAt = performance.now();
  return {
    mono: () => {
      const now = performance.now();
      elapsedMs += (now - readAt) / (isBusy(dataDir) ? SLOWDOWN : 1);
      readAt = now;
      return elapsedMs;
    },
  };
}

/** Aborts the request with a TimeoutError after `timeoutMs` of the peer's clock. */
export async function withPeerTimeout<T>(
  dataDir: string,
  timeoutMs: number,
  request: (signal: AbortSignal) => Promise<T>,
): Promise<T> {
  const clock = peerClock(dataDir);
  const late = new AbortController();
  const timer = setInterval(() => {
    if (clock.mono() > timeoutMs) late.abort(new DOMException('the peer does not answer in time', 'TimeoutError'));
  }, SAMPLE_MS);
  try {
    return await request(late.signal);
  } finally {
    clearInterval(timer);
  }
}
