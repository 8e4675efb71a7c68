import { execFile } from 'node:child_process';
import { mkdtempSync, readdirSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { promisify } from 'node:util';
import { expect, it, onTestFinished } from 'vitest';
import { lacks } from '#test/fixtures/prerequisites.ts';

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

it.skipIf(lacks('soak'))(
  'the learning demo falls back twice, and leaves only its plot',
  { timeout: 400_000 },
  async () => {
    const cwd = mkdtempSync(join(tmpdir(), 'to-demo-'));
    onTestFinished(() => rmSync(cwd, { recursive: true, force: true }));
    const args = [resolve('dist/demo.js'), '--show', 'learning', '--exit'];
    const { stdout } = await promisify(execFile)(process.execPath, args, { cwd, env: { ...process.env, TMPDIR: cwd } });
    expect(stdout).toMatch(/which is dead.*main-ready: switched.*below 0.6.*main-ready: switched/s);
    expect(readdirSync(cwd)).toEqual(['accuracy.svg']);
    expect(new Set(readFileSync(join(cwd, 'accuracy.svg'), 'utf8').match(/r="3.5" fill="#\w+/g)).size).toBe(2);
    expect(readFileSync(join(cwd, 'accuracy.svg'), 'utf8')).toMatch(/>killed<.*>restarted<.*>damaged</s);
  },
);
