import { globSync } from 'node:fs';
import { availableParallelism } from 'node:os';
import { join } from 'node:path';
import { defineConfig, type Plugin, type TestProjectInlineConfiguration } from 'vitest/config';
import { SkipReporter } from './skip-reporter.ts';
import { needsIsolation, runsWorkersInline } from './test-isolation.ts';

// `npm test` runs the projects whose names begin with "quick", `npm run test:e2e` those with "e2e", and `npm run soak` all.

const ROOT = new URL('../..', import.meta.url).pathname;

/** The one cluster of `npm test`, with a real failover. */
const QUICK_CLUSTERS = ['test/e2e/recovery/ledger.test.ts'];

/** Long simulations. They only compute, so `npm run test:e2e` runs them on the processor that HOME leaves idle. */
const SIMULATIONS = [
  'chaos/sim/{campaign,nat,overload,slow-disks,volumes,whole-home}',
  'cli/simulate',
  'core/state/rewrites',
  'features/compute/{chains,strategies}/simulated',
  'features/compute/jobs/simulation',
].map((name) => `test/${name}.test.ts`);

/** Unit tests that write much data or start large programs. `npm run test:e2e` runs them, after its clusters. */
const SLOW_UNITS = [
  'adapters/level/level-store',
  'adapters/libp2p/mdns-library',
  'features/data/backup/{large-standby,large-volumes,restore-in-place,rolled-back,rot,system-calls}',
  'features/network/https-domains/issuer',
  'storage/paths/paths',
  'features/applications/images/update-checks',
  'features/applications/rolling-updates/large-edit',
  'features/data/export/repository/safety',
  'features/applications/host-access/share-mounts',
  'features/compute/job-files/large-files',
  'features/network/service-network/fixed-addresses',
  'fuzz/fuzz',
  'rewording',
  'storage/chunks/parallel-sealer',
  'storage/snapshots/{baseline,consistency,integrity,pause,restore-cache,restore-during-download,reusing,tracking,update,update-cost,update-crashes}',
  'storage/transfer/chunk-exchange',
  'tooling/skip-reporter',
].map((name) => `test/${name}.test.ts`);

/** Contracts that start an engine or an SSH server. */
const SERVER_CONTRACTS = ['test/contract/{runtime-docker,image-store,object-store}.test.ts'];

/** Clusters on lab hosts or in a browser. These files are the longest, so they start first. Each lab needs its own prefix. */
const HOSTS = ['test/e2e/{hosts,web}/*.test.ts'];

/** These come next, with a processor each: they take long, or fail over with the default timeouts. */
const LONG = [
  'test/e2e/{cli/readme,faults/agent,faults/maintenance}.test.ts',
  'test/e2e/data/{commands,export,moves,replace-data,restore-in-place}.test.ts',
  'test/e2e/upgrade/{features,replication,rolling}.test.ts',
];

/** Spies on a module's export, which takes Vite. The other end-to-end files run without it. */
const WITH_SPIES = ['test/e2e/upgrade/state-machine.test.ts'];

/** These mostly wait, but assert real time: they run only beside each other, so that each has a processor. */
const TIMED = [
  'test/{adapters/docker,adapters/host,boot,integration/libp2p}/**/*.test.ts',
  // No other file of these may start an engine.
  'test/contract/{object-store,runtime-docker}.test.ts',
];

/** Its hosts are given a share of the processors, which another lab would take from them. */
const HOME = 'test/e2e/hosts/whole-home.test.ts';

/** These start an engine outside a lab, or inspect the machine's namespaces and disks: they run one at a time. */
const ALONE = [
  'test/adapters/docker/container-{layer,memory}.test.ts',
  'test/contract/image-store.test.ts',
  'test/integration/*.test.ts',
];

/** End-to-end files that only the soak runs, to keep CI short. Each group names what CI has instead. */
const E2E_IN_SOAK = [
  // hosts/compose-failover fails over a replicated volume.
  'hosts/replication',
  'data/replication{,-damage,-memory}',
  'cli/machine-tools',
  // The other upgrade tests, and the unit tests of peer-upgrades, local-install and chains.
  'hosts/{compose,release}-upgrade',
  'upgrade/chain-failures',
  // upgrade/rolling upgrades real peers. upgrade/state-machine and model/released check the records and messages of each release.
  'upgrade/{features,replication}',
  'hosts/site-upgrade',
  // hosts/compose-failover adopts, and data/restore-verb restores files. The unit tests of adopt, stack-updates, long-operations and
  // backup-files.
  'hosts/{compose-update,old-habits,tutorial}',
  // The unit tests of git read real repositories over SSH and HTTPS, and deploy to modelled machines.
  'hosts/git',
  // The unit tests of live-folders, key-rotation and bug-reports.
  'data/{live-folders,rotate-keys}',
  'cli/doctor-bundle',
  // chains.test.ts, and the simulator's tests of chains and strategies.
  'use-cases',
  // cli/compose, data/commands, hosts/compose-failover, and the unit tests of compose.
  'hosts/compose-differential',
  'cli/compose-{commands,files,three-peers}',
  // faults/agent, and the unit tests of the store and of joining.
  'faults/{cloned-disk,records,start}',
  // cli/readme and hosts/compose-failover follow a task through a power cut by its port and its name. The unit tests of sidecar.
  'faults/names',
  // web/page
  'web/{daily-use,editor,file-manager,files,views}',
  // data/secrets and upgrade/rolling restore an export into a new cluster. The unit tests of export.
  'data/{export,export-images,export-project-files,export-strategies,rehearse}',
  // data/commands restores, imports, regroups and rolls back data under faults. cli/basics and faults/maintenance move tasks.
  // hosts/compose-failover, and the unit tests of backup, project-volumes and rolling-updates.
  'data/{drill,mounts,moves,moving-in,preemption,regrouping,replace-data,rollout,verbs}',
  // data/offsite, and the unit tests of export.
  'data/offsite-only',
  // data/restore-in-place and data/offsite-restore restore paths. The unit tests of storage/paths.
  'data/one-path',
  // jobs/inputs, jobs/outputs and network-api, and the unit tests of jobs.
  'data/job-results',
  'hosts/job-files',
  'jobs/jobs',
  // cli/basics, cli/defaults, the contracts of the runtimes, and the unit tests of core/reconcile and the terminal.
  'cli/terminal',
  'faults/tasks',
  // cli/readme and recovery/ledger fail over from a backup. data/offsite-restore, data/code, and the unit tests of backup and offsite.
  'data/{damaged-chunks,offsite,revive,stack-backups}',
  // web/page has a strategy that falls back; faults/maintenance has a join and passes on a vote. The simulator's tests of both.
  'cli/strategies',
  'membership',
  // The simulator's tests of recovery, and the unit tests of logs and service-network.
  'recovery/recover-force',
  'logs',
  'cli/network-status',
  // model/foreign-documents checks the errors, and docs.test.ts the pages' links.
  'cli/other-systems',
  // CI runs the demo, and builds the static lists of features with every test.
  'cli/{demo,new-feature}',
].map((name) => `test/e2e/${name}.test.ts`);

const UNITS_IN_SOAK = [
  // hosts/compose-failover gets a certificate from the same CA.
  'test/features/network/https-domains/issuer.test.ts',
  // backup/large-standby and snapshots/update-cost.
  'test/features/data/backup/large-volumes.test.ts',
];

/** The files outside `test/soak/` that only the soak runs. */
export const IN_SOAK = [...E2E_IN_SOAK, ...UNITS_IN_SOAK];

/** Long runs, only with TASKORG_TEST_SOAK=1. Most wait for lab hosts, so two run at a time; each lab needs its own prefix. */
const SOAK = ['test/soak/**/*.test.ts'];

/** These need an idle machine, assert latencies, or start an engine outside a lab: they run one at a time. */
const SOAK_ALONE = [
  'test/soak/{arm64,chains,code-containers,container-options,detection,flood,release-upgrade,rollout,stock-machine,stock-memory,stock-shares,stock-tie-breaker,whole-home,wordpress}.test.ts',
];

const isSoak = process.env.TASKORG_TEST_SOAK === '1';
const inSoak = (files: string[]): string[] => (isSoak ? files : []);

const others = new Set(
  globSync([...SIMULATIONS, ...TIMED, ...ALONE, ...SOAK, 'test/{contract,e2e}/**/*.test.ts'], { cwd: ROOT }),
);
const slowUnits = globSync(SLOW_UNITS, { cwd: ROOT });
const quickUnits = globSync('test/**/*.test.ts', { cwd: ROOT }).filter(
  (file) => !others.has(file) && !slowUnits.includes(file),
);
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
export const GROUP = { units: 0, processes: 1, timed: 2, alone: 3, home: 4, heavy: 5, light: 6, soak: 7 };

/** The other clusters and the slow unit tests. The soak's versions of them are heavier, so there they get a processor each. */
const LIGHT_GROUP = isSoak ? GROUP.heavy : GROUP.light;

/** The files of one group run side by side, in the order of their projects' names, and the groups one after another.
 * `extends` would load this file again for each. */
const project = (name: string, groupOrder: number, options: Options): TestProjectInlineConfiguration => ({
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
    exclude: [...(options.exclude ?? []), ...(isSoak ? [] : IN_SOAK)],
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
  ...unitProjects('quick', GROUP.units, quickUnits),
  project('quick processes', GROUP.processes, {
    include: ['test/contract/**/*.test.ts', ...QUICK_CLUSTERS],
    exclude: SERVER_CONTRACTS,
  }),
  project('e2e timed', GROUP.timed, { include: TIMED, exclude: ALONE }),
  project('e2e alone', GROUP.alone, { include: [...ALONE, ...inSoak(SOAK_ALONE)], maxWorkers: 1 }),
  project('e2e home', GROUP.home, { include: [HOME], ...WITHOUT_VITE }),
  ...unitProjects('e2e simulations', GROUP.home, globSync(SIMULATIONS, { cwd: ROOT })),
  project('e2e hosts', GROUP.heavy, { include: HOSTS, exclude: [HOME], ...WITHOUT_VITE }),
  project('e2e long', GROUP.heavy, { include: LONG, ...WITHOUT_VITE }),
  project('e2e mocks', LIGHT_GROUP, { include: WITH_SPIES }),
  project('e2e peers', LIGHT_GROUP, {
    include: ['test/e2e/**/*.test.ts'],
    exclude: [...HOSTS, ...LONG, ...QUICK_CLUSTERS, ...WITH_SPIES],
    ...WITHOUT_VITE,
  }),
  ...unitProjects('e2e units', LIGHT_GROUP, slowUnits),
  project('soak', GROUP.soak, { include: inSoak(SOAK), exclude: SOAK_ALONE, maxWorkers: 2 }),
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
