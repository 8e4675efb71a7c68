import { execFile } from 'node:child_process';
import { mkdtempSync, readdirSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { expect, it, onTestFinished } from 'vitest';
import { lacks } from '../fixtures/prerequisites.ts';

it.skipIf(lacks('soak')).each([
  ['chain', 'all 200 results arrived once and in order'],
  ['strategy', 'main-ready: switched from counter-fast to counter-accurate'],
])('the %s demo works and leaves nothing behind', { timeout: 180_000 }, async (show, line) => {
  const dir = mkdtempSync(join(tmpdir(), 'to-demo-'));
  onTestFinished(() => rmSync(dir, { recursive: true, force: true }));
  const options = { env: { ...process.env, TMPDIR: dir } };
  const { stdout } = await promisify(execFile)(process.execPath, ['dist/demo.js', '--show', show, '--exit'], options);
  expect([stdout, readdirSync(dir)]).toEqual([expect.stringContaining(line), []]);
});
