import { availableParallelism } from 'node:os';
import { defineConfig } from 'vitest/config';

/** Clusters of processes, which mostly wait: as many at a time as there are processors. */
const CLUSTERS = ['cli', 'data', 'faults', 'recovery'].map((room) => `test/e2e/${room}/**/*.test.ts`);

/** These have real machines, engines and processes, whose clocks run: one file after another keeps each of them quiet. */
const MACHINES = ['adapters/docker', 'adapters/host', 'boot', 'campaign', 'contract', 'e2e', 'integration'].map(
  (room) => `test/${room}/**/*.test.ts`,
);

/** Long runs on lab hosts: only with TASKORG_TEST_SOAK=1. */
const SOAK = ['test/soak/**/*.test.ts'];

export default defineConfig({
  root: new URL('../..', import.meta.url).pathname,
  test: {
    setupFiles: ['config/tooling/vitest.setup.ts'],
    testTimeout: 60_000,
    hookTimeout: 120_000,
    pool: 'forks',
    // Real processes on a shared machine: what fails there is run once more, and the report names it. At home nothing is.
    retry: process.env.CI ? 1 : 0,
    reporters: ['default'],
    projects: [
      {
        extends: true,
        test: {
          name: 'one process',
          include: ['test/**/*.test.ts'],
          exclude: [...MACHINES, ...SOAK],
          maxWorkers: availableParallelism(),
          sequence: { groupOrder: 0 },
        },
      },
      {
        extends: true,
        test: { name: 'clusters', include: CLUSTERS, maxWorkers: availableParallelism(), sequence: { groupOrder: 1 } },
      },
      {
        extends: true,
        test: {
          name: 'machines',
          include: process.env.TASKORG_TEST_SOAK === '1' ? [...MACHINES, ...SOAK] : MACHINES,
          exclude: CLUSTERS,
          fileParallelism: false,
          sequence: { groupOrder: 2 },
        },
      },
    ],
  },
});
