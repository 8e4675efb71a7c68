import { spawn } from 'node:child_process';
import { mkdtempSync, readdirSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import { afterEach, expect, it } from 'vitest';

const dir = mkdtempSync(join(tmpdir(), 'to-demo-'));
afterEach(() => rmSync(dir, { recursive: true, force: true }));

it('Ctrl-C while the plug is being pulled ends the demo, and leaves nothing behind', async () => {
  const demo = spawn(process.execPath, ['dist/demo.js', '--exit', '--runtime', 'process'], {
    env: { ...process.env, TMPDIR: dir },
    stdio: ['ignore', 'pipe', 'pipe'],
  });
  let errors = '';
  demo.stderr.on('data', (data) => {
    errors += data;
  });
  // The next thing it does is to follow the events of the peers that stay, and to kill the one that runs the task.
  createInterface({ input: demo.stdout }).on('line', (line) => {
    if (line.startsWith('Its volume is backed up')) demo.kill('SIGINT');
  });
  const code = await new Promise((resolve) => demo.once('close', resolve));
  expect({ code, errors, left: readdirSync(dir) }).toEqual({ code: 130, errors: '', left: [] });
}, 90_000);
