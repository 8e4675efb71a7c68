import { existsSync, readFileSync, rmSync, statSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { listProcesses } from '#adapters/process/proc-fs.ts';
import { openRclone } from '#adapters/rclone/rclone-store.ts';
import { mustRun } from '#chaos/scenario/hosts/command.ts';
import { commandLine } from '#chaos/scenario/hosts/processes.ts';
import { findTool } from '#chaos/scenario/hosts/requirements.ts';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import type { TargetView } from '#features/data/offsite/schemas.ts';
import { TestCluster } from '#test/fixtures/cluster.ts';
import { S3_KEY, type S3Server, startS3 } from '#test/fixtures/storage-servers.ts';
import { Restic } from './reference/restic.ts';
import { type BenchReport, type Comparison, compare, limitTotal, type Series } from './report.ts';
import type { BenchContext } from './rig.ts';
import { changeSampleTree, makeSampleTree, type SampleTree, writePages } from './sample-tree.ts';

export const OFFSITE_PARTS = ['speed', 'one-command', 'memory'];

const SPEED_BYTES = 300e6;
const MEMORY_BYTES = 1e9;
const MEMORY_GROWTH = 1.25;
const SAMPLE_EVERY_MS = 50;
const TIMEOUT_MS = 3_600_000;
const OURS = 'task-org';

/** One peer with a task whose files both sides back up, and the S3 prefixes of both. */
interface Bed {
  readonly cluster: TestCluster;
  readonly tree: SampleTree;
  readonly restic: Restic;
  readonly prefix: { readonly ours: string; readonly reference: string };
  readonly keyFile: string;
  /** The task writes its work directory here when it starts. */
  readonly startedFile: string;
}

interface Run {
  readonly context: BenchContext;
  readonly s3: S3Server;
  /** With its version. */
  readonly restic: string;
  record(subject: string, metric: string, unit: string, value: number): void;
}

export async function benchOffsite(context: BenchContext): Promise<BenchReport> {
  for (const program of ['rclone', 'weed'])
    if (findTool(program) === undefined) throw new Error(`${program} is not installed; see test/bench/README.md`);
  const restic = context.sides.has('reference') ? await Restic.version() : 'restic';
  const parts = context.parts ?? OFFSITE_PARTS;
  const memorySizes = [MEMORY_BYTES * context.scale, ...(context.sizeBytes === null ? [] : [context.sizeBytes])];
  const series = new Map<string, Series>();
  const record: Run['record'] = (subject, metric, unit, value) => {
    const samples = [...(series.get(`${metric} ${subject}`)?.samples ?? []), value];
    series.set(`${metric} ${subject}`, { subject, metric, unit, samples });
    context.log(`${subject}, ${metric}: ${value.toFixed(2)} ${unit}`);
  };
  await disposing(
    await startS3(),
    (s3) => s3.stop(),
    async (s3) => {
      const run = { context, s3, restic, record };
      for (let trial = 0; parts.includes('speed') && trial < context.trials; trial++)
        await onBed(run, `speed-${trial}`, SPEED_BYTES * context.scale, (bed) => measureSpeed(run, bed, trial));
      for (let trial = 0; parts.includes('one-command') && context.sides.has('ours') && trial < context.trials; trial++)
        await onBed(run, `one-${trial}`, SPEED_BYTES * context.scale, (bed) => measureOneCommand(run, bed, trial));
      for (const [index, bytes] of parts.includes('memory') ? memorySizes.entries() : [])
        await onBed(run, `memory-${index}`, bytes, (bed) => measureMemory(run, bed, bytes));
    },
  );
  const all = [...series.keys()].sort().flatMap((key) => series.get(key) ?? []);
  const [small, large] = memorySizes.map((bytes) => series.get(`${memoryMetric(bytes)} ${OURS}`)?.samples[0]);
  return {
    name: 'offsite',
    setting: [
      `${(SPEED_BYTES * context.scale) / 1e6} MB, half of it one file of database pages; one peer, restic and SeaweedFS on this machine`,
      'first, 1 % changed: `backup now` and `offsite now`; upload only: `offsite now` alone; restic: `backup` for both',
      'one command: `offsite now` without an earlier `backup now`, so that it takes the backup itself',
      'restore: `offsite cp`; into a new cluster: `cluster restore` until the task runs; restic: `restore` without its cache for both',
      'every command is started anew; restored files are on disk, and equal to the source',
      'niceness: both uploads 5; our restore commands inherit it, and restic restores at -10',
      'memory is the peak RSS of one first upload, ours with its rclone',
    ],
    series: all,
    comparisons: [
      ...all.flatMap((ours): Comparison[] => {
        if (ours.subject !== OURS) return [];
        const reference = series.get(`${ours.metric.replace(/, [^:]*/, '')} ${restic}`);
        // Memory is measured once, so it is shown without a target.
        const target = ours.unit === 'MiB' ? null : 1;
        const comparison = compare(ours.metric, ours, reference, 'smaller', target);
        return comparison === undefined ? [] : [comparison];
      }),
      ...(small && large ? [limitTotal('memory at --size, MiB', large, small * MEMORY_GROWTH)] : []),
    ],
  };
}

const disposals = new Set<() => Promise<void>>();
const interrupt = (): void =>
  void Promise.allSettled([...disposals].map((dispose) => dispose())).then(() => process.exit(130));

/** Also on a signal, which peers would outlive. */
async function disposing<T>(
  thing: T,
  dispose: (thing: T) => Promise<void>,
  work: (thing: T) => Promise<void>,
): Promise<void> {
  const disposal = (): Promise<void> => dispose(thing);
  if (disposals.size === 0) process.on('SIGINT', interrupt).on('SIGTERM', interrupt);
  disposals.add(disposal);
  try {
    await work(thing);
  } finally {
    await disposal();
    disposals.delete(disposal);
    if (disposals.size === 0) process.off('SIGINT', interrupt).off('SIGTERM', interrupt);
  }
}

const onNewCluster = async (work: (cluster: TestCluster) => Promise<void>): Promise<void> =>
  disposing(await TestCluster.start(1), (cluster) => cluster.dispose(), work);

const cli = (cluster: TestCluster, ...args: string[]): Promise<string> =>
  mustRun([process.execPath, join(dirname(peerProgram()), 'task-org.js'), '--data-dir', cluster.dataDir(1), ...args], {
    timeoutMs: TIMEOUT_MS,
  });

const workDirectory = (startedFile: string): Promise<string> =>
  until(
    'the task runs',
    TIMEOUT_MS,
    async () => existsSync(startedFile) && readFileSync(startedFile, 'utf8').trim(),
    20,
  );

async function onBed({ s3 }: Run, name: string, bytes: number, work: (bed: Bed) => Promise<void>): Promise<void> {
  await onNewCluster(async (cluster) => {
    const prefix = { ours: `${name}-ours`, reference: `${name}-restic` };
    const [keyFile, startedFile] = [join(cluster.dir, 'key'), join(cluster.dir, 'started')];
    const command = ['sh', '-c', 'pwd >"$0"; exec sleep 1000000', startedFile];
    await cluster.fleet.submit({ name: 'data', runtime: 'process', command, backup: { every: '1d' } });
    const directory = await workDirectory(startedFile);
    // Adding a target starts an upload, so it happens while the task has no data.
    await cli(cluster, 'offsite', 'add', 's3', ...s3.args(prefix.ours), '--key-file', keyFile, '--schedule', '1d');
    await untilIdle(cluster);
    const restic = new Restic(join(cluster.dir, 'restic'), {
      RESTIC_REPOSITORY: `s3:${s3.endpoint}/${s3.bucket}/${prefix.reference}`,
      AWS_ACCESS_KEY_ID: S3_KEY.accessKeyId,
      AWS_SECRET_ACCESS_KEY: S3_KEY.secretAccessKey,
      AWS_DEFAULT_REGION: 'us-east-1',
    });
    const tree = makeSampleTree(join(directory, 'tree'), bytes);
    // This machine may have too few files for their half.
    const missingBytes = tree.files.reduce((left, file) => left - statSync(file).size, bytes - tree.databaseBytes);
    if (missingBytes > bytes / 100) writePages(join(tree.path, 'archive'), 'w', 0, missingBytes, -1);
    await work({ cluster, tree, restic, prefix, keyFile, startedFile });
  });
}

/** A check of the target may follow an upload, and must not run during another measurement. */
const untilIdle = (cluster: TestCluster): Promise<unknown> =>
  until('the target has no run', TIMEOUT_MS, async () => {
    const { runs, results } = await cluster.call<TargetView>(1, 'GET', '/v1/offsite/s3');
    return runs.length === 0 && results.length > 0;
  });

/** Without the writes of earlier steps. */
async function secondsOf(work: () => Promise<unknown>): Promise<number> {
  await mustRun(['sync'], { timeoutMs: TIMEOUT_MS });
  const start = performance.now();
  await work();
  return (performance.now() - start) / 1000;
}

async function megabytesAt(s3: S3Server, prefix: string): Promise<number> {
  const store = await openRclone(s3.connection(prefix));
  const objects = await store.list('', AbortSignal.timeout(TIMEOUT_MS)).finally(() => store.close());
  return objects.reduce((sum, { sizeBytes }) => sum + sizeBytes, 0) / 1e6;
}

async function measureSpeed({ context, s3, restic, record }: Run, bed: Bed, trial: number): Promise<void> {
  const { cluster, tree, prefix } = bed;
  // The side that comes second may find more in the caches.
  const sides = (turn: number) => ((trial + turn) % 2 === 0 ? [...context.sides] : [...context.sides].reverse());
  if (context.sides.has('reference')) await bed.restic.init();
  for (const [turn, row] of ['first', '1 % changed'].entries()) {
    if (turn > 0) changeSampleTree(tree, 100, trial + 1);
    for (const side of sides(turn)) {
      const before = await megabytesAt(s3, prefix[side]);
      if (side === 'ours') {
        const local = await secondsOf(() => cli(cluster, 'backup', 'now', 'data'));
        const upload = await secondsOf(() => cli(cluster, 'offsite', 'now', 's3'));
        record(OURS, `${row}: time`, 's', local + upload);
        record(OURS, `${row}, upload only: time`, 's', upload);
        await untilIdle(cluster);
      } else record(restic, `${row}: time`, 's', await secondsOf(() => bed.restic.backUp(tree.path)));
      record(side === 'ours' ? OURS : restic, `${row}: stored`, 'MB', (await megabytesAt(s3, prefix[side])) - before);
    }
  }
  const into = join(cluster.dir, 'restored');
  const source = [...s3.args(prefix.ours), '--key-file', bed.keyFile];
  const expectEqual = (path: string) => mustRun(['diff', '-rq', tree.path, path], { timeoutMs: TIMEOUT_MS });
  for (const side of sides(0)) {
    if (side === 'ours') {
      const copy = async (): Promise<void> => {
        await cli(cluster, 'offsite', 'cp', ...source, 'data:work/tree', into);
        await mustRun(['sync', '-f', into], { timeoutMs: TIMEOUT_MS });
      };
      record(OURS, 'restore: time', 's', await secondsOf(copy));
      await expectEqual(into);
    } else {
      rmSync(join(cluster.dir, 'restic', 'cache'), { recursive: true });
      record(restic, 'restore: time', 's', await secondsOf(() => bed.restic.restore(into)));
      await expectEqual(join(into, tree.path));
    }
    rmSync(into, { recursive: true });
  }
  if (!context.sides.has('ours')) return;
  rmSync(bed.startedFile);
  await onNewCluster(async (fresh) => {
    const restore = async (): Promise<void> => {
      await cli(
        fresh,
        'cluster',
        'restore',
        '--take-over',
        '--staging-dir',
        join(fresh.dir, 'staging'),
        '--from',
        ...source,
      );
      await workDirectory(bed.startedFile);
    };
    record(OURS, 'restore, into a new cluster: time', 's', await secondsOf(restore));
    await expectEqual(join(await workDirectory(bed.startedFile), 'tree'));
  });
}

async function measureOneCommand({ record }: Run, { cluster, tree }: Bed, trial: number): Promise<void> {
  for (const [turn, row] of ['first', '1 % changed'].entries()) {
    if (turn > 0) changeSampleTree(tree, 100, trial + 1);
    record(OURS, `${row}, one command: time`, 's', await secondsOf(() => cli(cluster, 'offsite', 'now', 's3')));
    await untilIdle(cluster);
  }
  const into = join(cluster.dir, 'restored');
  await cli(cluster, 'offsite', 'cp', 's3', 'data:work/tree', into);
  await mustRun(['diff', '-rq', tree.path, into], { timeoutMs: TIMEOUT_MS });
}

const memoryMetric = (bytes: number): string => `memory at ${Math.round(bytes / 1e6)} MB`;

async function measureMemory({ context, restic, record }: Run, bed: Bed, bytes: number): Promise<void> {
  const { cluster } = bed;
  if (context.sides.has('ours')) {
    await cli(cluster, 'backup', 'now', 'data');
    const peak = await peakMebibytes(cluster.agentPid(1), 'offsite-runner', () => cli(cluster, 'offsite', 'now', 's3'));
    record(OURS, memoryMetric(bytes), 'MiB', peak);
    await untilIdle(cluster);
  }
  if (context.sides.has('reference')) {
    await bed.restic.init();
    const peak = await peakMebibytes(process.pid, 'restic backup', () => bed.restic.backUp(bed.tree.path));
    record(restic, memoryMetric(bytes), 'MiB', peak);
  }
}

/** The RSS of the child of `parent` that runs `program`, with that of its own children. */
async function peakMebibytes(parent: number, program: string, work: () => Promise<unknown>): Promise<number> {
  let peakPages = 0;
  const timer = setInterval(() => {
    const all = listProcesses();
    const main = all.find(({ pid, ppid }) => ppid === parent && commandLine(pid).join(' ').includes(program))?.pid;
    const family = all.filter(({ pid, ppid }) => pid === main || ppid === main);
    peakPages = Math.max(
      peakPages,
      family.reduce((sum, { rssPages }) => sum + rssPages, 0),
    );
  }, SAMPLE_EVERY_MS);
  await work().finally(() => clearInterval(timer));
  if (peakPages === 0) throw new Error(`no process of ${program} was seen`);
  return (peakPages * Number(await mustRun(['getconf', 'PAGESIZE']))) / 2 ** 20;
}
