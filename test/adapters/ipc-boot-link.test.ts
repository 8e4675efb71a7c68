import { spawn } from 'node:child_process';
import { once } from 'node:events';
import type { Readable } from 'node:stream';
import { expect, it } from 'vitest';

const MODULE = new URL('../../src/adapters/boot-probe/ipc-boot-link.ts', import.meta.url);

// The synchronous read keeps the agent from noticing that the channel has closed.
const AGENT = `
  import { readFileSync, writeSync } from 'node:fs';
  import { sendToSupervisor } from '${MODULE}';
  writeSync(1, 'ready');
  readFileSync(0);
  sendToSupervisor({ type: 'pong' });`;

it('raises no error for a message to a supervisor that has just died', async () => {
  const agent = spawn(process.execPath, ['--input-type=module', '-e', AGENT], {
    stdio: ['pipe', 'pipe', 'inherit', 'ipc'],
  });
  const exited = once(agent, 'exit');
  await once(agent.stdout as Readable, 'data');
  agent.disconnect();
  await once(agent, 'disconnect');
  agent.stdin?.end();
  expect(await exited).toEqual([0, null]);
});
