import { spawnSync } from 'node:child_process';
import { expect, it } from 'vitest';

const FAULTS = new URL('../../src/agent/faults.ts', import.meta.url).href;

function run(code: string) {
  const script = `import { handleFaults } from '${FAULTS}';
    import { spawn } from 'node:child_process';
    import { createReadStream } from 'node:fs';
    import { PassThrough } from 'node:stream';
    import { pack } from 'tar-stream';
    handleFaults();
    process.once('beforeExit', () => console.log('alive'));
    ${code}`;
  return spawnSync(process.execPath, ['--input-type=module', '-e', script], { encoding: 'utf8' });
}

it('survives and reports errors of streams that have no listener', () => {
  const faults = [
    `new PassThrough().destroy(new Error('any'))`,
    `createReadStream('/nonexistent/file')`,
    `spawn('/nonexistent/program')`,
    `pack().entry({ name: 'a', size: 1 }).destroy(new Error('any'))`,
    `Promise.reject(Object.assign(new Error('reset'), { code: 'ECONNRESET' }))`,
  ];
  const { status, stdout, stderr } = run(faults.join(';'));
  expect({ status, stdout }).toEqual({ status: 0, stdout: 'alive\n' });
  expect(stderr.match(/the agent continues/g)?.length).toBeGreaterThanOrEqual(faults.length);
});

it.each([`setImmediate(() => { throw new Error('defect'); })`, `Promise.reject(new Error('defect'))`])(
  'exits on any other fault: %s',
  (code) => {
    const { status, stdout, stderr } = run(code);
    expect({ status, stdout }).toEqual({ status: 1, stdout: '' });
    expect(stderr).toContain('fault in the agent: Error: defect');
  },
);
