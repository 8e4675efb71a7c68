import { spawnSync } from 'node:child_process';
import { closeSync, mkdtempSync, openSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, it, onTestFinished } from 'vitest';
import { lacks } from '../fixtures/prerequisites.ts';

it.skipIf(lacks('program:prlimit'))('lines that the disk refuses are written once it takes them', () => {
  const dir = mkdtempSync(join(tmpdir(), 'task-org-log-'));
  onTestFinished(() => rmSync(dir, { recursive: true }));
  const script = `
    import { execFileSync } from 'node:child_process';
    import { fstatSync } from 'node:fs';
    import { setTimeout as delay } from 'node:timers/promises';
    import { createAgentLog } from ${JSON.stringify(new URL('../../src/agent/log.ts', import.meta.url).href)};
    const limit = (bytes) => execFileSync('prlimit', ['--pid', String(process.pid), '--fsize=' + bytes + ':']);
    limit(0);
    createAgentLog('info', {}).info({}, 'kept');
    await delay(100);
    limit('unlimited');
    while (fstatSync(2).size === 0) await delay(20);`;
  const fd = openSync(join(dir, 'log'), 'a');
  const { status } = spawnSync(process.execPath, ['--input-type=module', '-e', script], {
    stdio: ['ignore', 'ignore', fd],
    timeout: 20_000,
  });
  closeSync(fd);
  expect([status, JSON.parse(readFileSync(join(dir, 'log'), 'utf8')).msg]).toEqual([0, 'kept']);
});
