import { globSync } from 'node:fs';
import { availableParallelism } from 'node:os';
import { join, matchesGlob } from 'node:path';
import { defineConfig, type Plugin, type TestProjectInlineConfiguration } from 'vitest/config';
import { SkipReporter } from './skip-reporter.ts';
import { needsIsolation, runsWorkersInline } from './test-isolation.ts';

// `npm test` runs the projects whose names begin with "quick", `npm run test:e2e` those with "e2e", and `npm run soak` all.

const ROOT = new URL('../..', import.meta.url).pathname;

const isSoak = process.env.TASKORG_TEST_SOAK === '1';

/** The folders below `test/` that decide when a file runs. The first that holds the file counts. docs/testing.md explains each. */
const FOLDERS = {
  soakAlone: 'soak/{alone,virtual-machines}',
  soak: 'soak',
  slowUnits: '**/slow',
  simulations: 'simulations',
  timed: '{adapters/docker,adapters/host,boot,contract/servers,integration/libp2p}',
  alone: 'integration',
  processes: '{contract,e2e/quick}',
  hosts: 'e2e/hosts',
  long: 'e2e/{long,web}',
  peers: 'e2e',
  quickUnits: '**',
};
type Kind = keyof typeof FOLDERS;

function kindOf(file: string): Kind | undefined {
  return (Object.keys(FOLDERS) as Kind[]).find((kind) => matchesGlob(file, `test/${FOLDERS[kind]}/**`));
}

const FILES = Map.groupBy(globSync('test/**/*.test.ts', { cwd: ROOT }), kindOf);
const filesOf = (kind: Kind): string[] => FILES.get(kind) ?? [];
const inSoak = (kind: Kind): string[] => (isSoak ? filesOf(kind) : []);

const known = new Map<string, boolean>();
const isIsolated = (file: string): boolean => needsIsolation(join(ROOT, file), known);
const isInline = (file: string): boolean => isIsolated(file) && runsWorkersInline(join(ROOT, file), known);

/** A plugin, since --reporter replaces the configured reporters. */
const reportSkips: Plugin = {
  name: 'skip-reporter',
  configureVitest({ vitest: { config } }) {
    if (!config.reporters.some((one) => one instanceof SkipReporter)) config.reporters.push(new SkipReporter());
  },
};

type Options = NonNullable<TestProjectInlineConfiguration['test']>;

/** Node loads the source itself and caches the compiled code, which is faster than Vite. Modules cannot be mocked. */
const WITHOUT_VITE: Options = { deps: {}, experimental: { viteModuleRunner: false, nodeLoader: false } };

/** The groups of files, in the order in which they run. */
const GROUP = { units: 0, processes: 1, timed: 2, alone: 3, heavy: 4, light: 5, soak: 6 };

/** The other clusters, the simulations and the slow unit tests. The soak's versions of them are heavier, so there they get a processor each. */
const LIGHT_GROUP = isSoak ? GROUP.heavy : GROUP.light;

/** The files of one group run side by side, in the order of their projects' names, and the groups one after another.
 * Extending would load this file again for each. */
const project = (name: string, groupOrder: number, options: Options): TestProjectInlineConfiguration => ({
  extends: false,
  root: ROOT,
  plugins: [reportSkips],
  test: {
    name,
    sequence: { groupOrder },
    // The files of these two groups often wait for the disk or a timer, and assert no real time.
    maxWorkers: availableParallelism() + (groupOrder === GROUP.units || groupOrder === GROUP.light ? 1 : 0),
    pool: 'forks',
    setupFiles: ['config/tooling/vitest.setup.ts'],
    // These only end a test that hangs, so they leave room for a machine that is several times slower.
    testTimeout: 180_000,
    hookTimeout: 180_000,
    expect: { poll: { timeout: 50_000 } },
    // typebox is hundreds of small modules; bundled, each test file starts about half a second sooner.
    deps: {
      optimizer: {
        ssr: {
          enabled: true,
          include: ['typebox', 'typebox/compile', 'typebox/format', 'typebox/schema', 'typebox/value'],
        },
      },
    },
    ...options,
  },
});

const unitProjects = (name: string, groupOrder: number, files: string[]): TestProjectInlineConfiguration[] => [
  project(`${name} isolated`, groupOrder, { include: files.filter((file) => isIsolated(file) && !isInline(file)) }),
  // These all have the same mock, so they can share a process and its modules.
  project(`${name} inline workers`, groupOrder, { include: files.filter(isInline), isolate: false }),
  // Loading the source takes longer than most unit tests. These share a process, in which Node loads it once and without Vite.
  project(`${name} shared`, groupOrder, {
    include: files.filter((file) => !isIsolated(file)),
    isolate: false,
    ...WITHOUT_VITE,
  }),
];

export const PROJECTS = [
  ...unitProjects('quick', GROUP.units, filesOf('quickUnits')),
  project('quick processes', GROUP.processes, { include: filesOf('processes') }),
  project('e2e timed', GROUP.timed, { include: filesOf('timed') }),
  project('e2e alone', GROUP.alone, { include: [...filesOf('alone'), ...inSoak('soakAlone')], maxWorkers: 1 }),
  // The labs take longest, so their project starts first.
  project('e2e hosts', GROUP.heavy, { include: filesOf('hosts'), ...WITHOUT_VITE }),
  project('e2e long', GROUP.heavy, { include: filesOf('long'), ...WITHOUT_VITE }),
  project('e2e peers', LIGHT_GROUP, { include: filesOf('peers'), ...WITHOUT_VITE }),
  ...unitProjects('e2e simulations', LIGHT_GROUP, filesOf('simulations')),
  ...unitProjects('e2e units', LIGHT_GROUP, filesOf('slowUnits')),
  project('soak', GROUP.soak, { include: inSoak('soak'), maxWorkers: 2 }),
];

// Workers, peers and commands share compiled code; otherwise each new peer compiles the whole agent again.
process.env.NODE_COMPILE_CACHE ??= join(ROOT, 'node_modules/.cache/compiled');

export default defineConfig({
  root: ROOT,
  test: {
    globalSetup: ['config/tooling/leak-check.ts', 'config/tooling/built-workers.mjs'],
    reporters: ['default'],
    projects: PROJECTS,
  },
});
