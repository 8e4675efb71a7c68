import { spawn } from 'node:child_process';
import { mkdirSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, onTestFinished, test, vi } from 'vitest';
import { readProcStat } from '#adapters/process/proc-fs.ts';
import { nameProcess, writeProcessFile } from '#adapters/process/process-file.ts';
import { peerClock, withPeerTimeout } from '#features/cluster/local-install/client.ts';

/** A data directory whose agent is in that state: runnable, or stopped. Time is simulated from then on. */
async function peerInState(state: 'R' | 'T'): Promise<string> {
  const dataDir = mkdtempSync(join(tmpdir(), 'task-org-clock-'));
  const agent = spawn('sh', ['-c', 'echo; while :; do :; done']);
  onTestFinished(() => {
    vi.useRealTimers();
    agent.kill('SIGKILL');
    rmSync(dataDir, { recursive: true });
  });
  await new Promise((resolve) => agent.stdout.once('data', resolve));
  if (state === 'T') agent.kill('SIGSTOP');
  await expect.poll(() => readProcStat(agent.pid as number)?.state).toBe(state);
  mkdirSync(join(dataDir, 'run'));
  writeProcessFile(join(dataDir, 'run', 'agent.pid'), nameProcess(agent.pid as number));
  vi.useFakeTimers();
  return dataDir;
}

test.for([
  { peer: 'is stopped', state: 'T', limitMs: 10_000 },
  { peer: 'runs or waits for a core', state: 'R', limitMs: 100_000 },
] as const)('a timeout of 10 s lasts $limitMs ms while the peer $peer', async ({ state, limitMs }) => {
  const dataDir = await peerInState(state);
  const clock = peerClock(dataDir);
  let reason: unknown;
  const request = (signal: AbortSignal) =>
    new Promise((resolve) => signal.addEventListener('abort', () => resolve(signal.reason)));
  void withPeerTimeout(dataDir, 10_000, request).then((result) => (reason = result));
  await vi.advanceTimersByTimeAsync(limitMs);
  expect([clock.mono(), reason]).toEqual([10_000, undefined]);
  await vi.advanceTimersByTimeAsync(1000);
  expect(reason).toMatchObject({ name: 'TimeoutError' });
  expect(vi.getTimerCount()).toBe(0);
});
