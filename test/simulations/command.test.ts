import { spawnSync } from 'node:child_process';
import { expect, test } from 'vitest';

const ONE_SEED = '--seed test --hours 0.001 --seconds 10 --machines 1 --workers 1';

test.each([
  ['--min-seeds 1', 0, 'every invariant held'],
  ['--min-seeds 2', 1, 'only 1 of at least 2 seeds'],
  ['--at-most 0', 1, 'only 0 of at least 1 seeds'],
  ['--min-seeds many', 2, 'must be a whole number'],
  ['--defects misspelled', 2, "no defect 'misspelled'"],
  ['--replay-check 0', 2, '--replay-check must be a number above 0'],
])('simulating one seed with %s exits with %i', (flags, code, message) => {
  const args = `test/simulate/cli.ts ${ONE_SEED} ${flags}`.split(' ');
  const { status, stdout, stderr } = spawnSync(process.execPath, args, { encoding: 'utf8', timeout: 150_000 });
  expect(stdout + stderr).toContain(message);
  expect(status).toBe(code);
});
