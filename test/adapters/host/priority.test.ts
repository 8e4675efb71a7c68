import { execFile } from 'node:child_process';
import { promisify } from 'node:util';
import { expect, it } from 'vitest';
import { lacks } from '#test/fixtures/prerequisites.ts';

const source = JSON.stringify(new URL('../../../src/adapters/host/priority.ts', import.meta.url).href);

const PROGRAM = `
import { spawn } from 'node:child_process';
import { readdirSync } from 'node:fs';
import { getPriority } from 'node:os';
import { lowerPriorityOfChildren, raisePriority } from ${source};

raisePriority();
lowerPriorityOfChildren();
const helper = spawn('cat');
const threads = new Set(readdirSync('/proc/self/task').map((thread) => getPriority(Number(thread))));
console.log(JSON.stringify({ threads: [...threads], helper: getPriority(helper.pid) }));
helper.kill();
`;

it.skipIf(lacks('root'))('every thread of a peer goes before its helpers, and those before tasks', async () => {
  const { stdout } = await promisify(execFile)(process.execPath, ['--input-type=module', '-e', PROGRAM]);
  expect(JSON.parse(stdout)).toEqual({ threads: [-20], helper: -10 });
});
