import { availableParallelism } from 'node:os';
import { defineConfig } from 'vitest/config';

/** Clusters of processes, which mostly wait: as many at a time as there are processors. */
const CLUSTERS = ['cli', 'data', 'faults', 'recovery', 'upgrade'].map((room) => `test/e2e/${room}/**/*.test.ts`);

/** These have real machines, engines and processes, whose clocks run: one file after another keeps each of them quiet. */
const MACHINES = ['adapters/docker', 'adapters/host', 'boot', 'campaign', 'contract', 'e2e', 'integration'].map(
  (room) => `test/${room}/**/*.test.ts`,
);

/** Long runs: only with TASKORG_TEST_SOAK=1. */
const SOAK = ['test/soak/**/*.test.ts'];

// Workers, peers and commands share compiled code; otherwise each new peer compiles the whole agent again.
process.env.NODE_COMPILE_CACHE ??= new URL('../../node_modules/.cache/compiled', import.meta.url).pathname;

export default defineConfig({
  root: new URL('../..', import.meta.url).pathname,
  test: {
    setupFiles: ['config/tooling/vitest.setup.ts'],
    testTimeout: 60_000,
    hookTimeout: 120_000,
    pool: 'forks',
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
