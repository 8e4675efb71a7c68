import { spawnSync } from 'node:child_process';
import { expect, test } from 'vitest';

/** Runs the soak's tests as soak.sh does, on a machine without lab hosts and earlier releases. */
function run(...args: string[]) {
  const { PATH, NODE_COMPILE_CACHE, TEST_RUN_ID } = process.env;
  const vitest = ['node_modules/vitest/vitest.mjs', 'run', '--config', 'config/tooling/vitest.config.ts'];
  return spawnSync(process.execPath, [...vitest, '--reporter', 'dot', ...args], {
    env: { PATH, NODE_COMPILE_CACHE, TEST_RUN_ID, TASKORG_TEST_SOAK: '1' },
    encoding: 'utf8',
  });
}

const SKIPPED = 'test/soak/hosts/site-upgrade';
const PASSING = 'test/fixtures/prerequisites';

test('a run whose tests were all skipped fails, and names every missing prerequisite', () => {
  const { status, stderr } = run(SKIPPED);
  expect(stderr).toMatch(/No test ran.*\n {2}release: EARLIER_RELEASES .*\n {2}lab: TASKORG_TEST_DOCKER is not 1/);
  expect([status, stderr.match(/No test ran/g)?.length]).toEqual([1, 1]);
});

test('a run fails if no test has the given name', () => {
  const { status, stderr } = run(PASSING, '-t', 'no such test');
  expect([status, stderr]).toEqual([1, expect.stringContaining('No test ran')]);
});
