import { execFileSync, spawn } from 'node:child_process';
import { mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, onTestFinished, test, vi } from 'vitest';
import { commandLine } from '#chaos/scenario/hosts/processes.ts';
import { fixturePath } from '#test/fixtures/failing-file.ts';
import { watchOverlaps } from '#test/fixtures/home.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

test.skipIf(lacks('linux', 'program:cc'))('a replaced service counts as an overlap only if it runs again', async () => {
  const dir = mkdtempSync(join(tmpdir(), 'overlaps-'));
  onTestFinished(() => rmSync(dir, { recursive: true }));
  execFileSync('cc', ['-O1', '-o', join(dir, 'service'), fixturePath('home-service.c')]);
  const pids: number[] = [];
  const startStopped = async (name: string): Promise<number> => {
    // It stays in its warm-up, and so opens no file and no port.
    const child = spawn(join(dir, 'service'), [name, '600000', '1', '40', '0000000000'], { argv0: 'home-service' });
    onTestFinished(() => void child.kill('SIGKILL'));
    const pid = child.pid as number;
    await expect.poll(() => Number(commandLine(pid)[5])).toBeGreaterThan(0);
    child.kill('SIGSTOP');
    await expect.poll(() => readFileSync(`/proc/${pid}/status`, 'utf8')).toContain('T (stopped)');
    pids.push(pid);
    return pid;
  };
  const thawed = await startStopped('thawed');
  for (const name of ['fenced', 'thawed', 'fenced']) await startStopped(name);
  const containerPids = vi.fn(() => pids);
  const stop = watchOverlaps({ containerPids } as never, [1]);
  const before = commandLine(thawed)[5];
  process.kill(thawed, 'SIGCONT');
  await expect.poll(() => commandLine(thawed)[5]).not.toBe(before);
  containerPids.mockClear();
  await expect.poll(() => containerPids).toHaveBeenCalled();
  expect(stop()).toEqual({ overlaps: ['thawed'], successors: 2 });
});
