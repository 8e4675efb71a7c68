import { readFileSync, statSync } from 'node:fs';
import { basename, join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { list, readText } from '#adapters/host/sysfs.ts';
import { commandLine } from '#chaos/scenario/hosts/processes.ts';
import { Home } from '#test/fixtures/home.ts';
import type { HostLab } from '#test/fixtures/host-lab.ts';
import { OurCluster } from './ours.ts';
import { type BenchReport, type Comparison, limitTotal, type Series } from './report.ts';
import { type BenchContext, onHosts } from './rig.ts';

// A whole home under Docker, then adopted, and then in a failover onto two small machines. See README.md.

/** The number of containers. Each project has three, and the bystander is the hundredth. */
const SIZES = ['30', '100'];
/** `idle` has only the idle figures of 30 containers. */
export const HOME_PARTS = [...SIZES, 'idle'];
const PEERS = [1, 2, 3];
const CPUS = 0.7;
const WARM_UP_MS = 2000;
const IDLE = { settleMs: { docker: 20_000, adopted: 40_000 }, measureMs: 30_000 } as const;
/** Longer than a machine takes to report its new number of cores. */
const FACTS_MS = 15_000;
/** The copies are made after the last start, and the bystander must not notice that either. */
const AFTERWARDS_MS = 15_000;

interface IdleCost {
  readonly percentOfCore: number;
  readonly mib: number;
  readonly gbPerDay: number;
  readonly programs: string;
}

const sum = (values: readonly number[]): number => values.reduce((a, b) => a + b, 0);

/** Of the whole device, so nothing else may write to it meanwhile. */
function bytesWrittenTo(dir: string): number {
  const { dev } = statSync(dir);
  const device = `${(dev >> 8) & 0xfff}:${(dev & 0xff) | ((dev >> 12) & 0xfff00)}`;
  return 512 * Number(readFileSync(`/sys/dev/block/${device}/stat`, 'utf8').trim().split(/\s+/)[6]);
}

const mibOf = (pid: number): number =>
  Number(/^RssAnon:\s+(\d+)/m.exec(readText(`/proc/${pid}/status`) ?? '')?.[1] ?? 0) / 1024;

/** Of the threads that it has now. */
const cpuMsOf = (pid: number): number =>
  sum(
    list(`/proc/${pid}/task`).map((id) => Number.parseInt(readText(`/proc/${pid}/task/${id}/schedstat`) ?? '0', 10)),
  ) / 1e6;

function programOf(pid: number): string {
  const words = commandLine(pid);
  return basename(words.find((word) => word.endsWith('.js')) ?? words[0] ?? '');
}

/** What the three machines use without the containers' own processes. */
async function idleCost(lab: HostLab, dir: string, settleMs: number): Promise<IdleCost> {
  const read = () => [sum(PEERS.map((host) => lab.cpuSeconds(host).daemons)), bytesWrittenTo(dir)] as const;
  const pids = (): number[] => PEERS.flatMap((host) => lab.pids(host));
  await delay(settleMs);
  const [cpuBefore, writtenBefore] = read();
  const before = new Map(pids().map((pid) => [pid, cpuMsOf(pid)]));
  await delay(IDLE.measureMs);
  const [cpu, written] = read();
  const programs = [...Map.groupBy(pids(), programOf)].map(([name, own]) => {
    const cpuMs = sum(own.map((pid) => cpuMsOf(pid) - (before.get(pid) ?? 0)));
    return `${own.length} ${name}: ${((100 * cpuMs) / IDLE.measureMs).toFixed(1)} %, ${sum(own.map(mibOf)).toFixed()} MiB`;
  });
  return {
    percentOfCore: (100_000 * (cpu - cpuBefore)) / IDLE.measureMs,
    mib: sum(pids().map(mibOf)),
    gbPerDay: ((written - writtenBefore) / 1e9) * (86_400_000 / IDLE.measureMs),
    programs: programs.sort().join('; '),
  };
}

async function measureFailover(lab: HostLab, home: Home, bystander: number) {
  const survivors = [2, 3];
  for (const host of survivors) await lab.limit(host, CPUS, null);
  await home.startClient([bystander]);
  await Promise.all([home.untilBack(Date.now()), delay(FACTS_MS)]);
  const estimateMs = await home.estimateMs();
  const created = await home.followCreations(survivors);
  const cutAt = await lab.kill(1);
  const ours = [...(await home.untilBack(cutAt + 500)).values()].map((ms) => ms + 500);
  await delay(AFTERWARDS_MS);
  const counts = { created: created(), lost: home.countWrites().lost, silenceMs: home.longestSilenceMs(cutAt) };
  return { ours, estimateMs, ...counts };
}

async function measure(context: BenchContext, lab: HostLab, projects: number, isIdleOnly: boolean) {
  const home = new Home(lab, {
    projects,
    warmUpMs: isIdleOnly ? 0 : WARM_UP_MS,
    peers: PEERS,
    dir: join(context.dir, `${context.prefix}-home`),
  });
  const cluster = new OurCluster(lab, PEERS);
  try {
    // As on a real machine, the lease files are on a tmpfs. A lab host's /run is on the disk.
    for (const host of PEERS)
      await lab.run(host, ['sh', '-c', 'mkdir -p /run/task-org && mount -t tmpfs leases /run/task-org']);
    await Promise.all([home.prepare(), cluster.form()]);
    await home.createUnderDocker();
    if (!isIdleOnly) await lab.limit(1, CPUS, null);
    const docker = await home.startUnderDocker();
    home.stopClient();
    await lab.limit(1, null, null);
    context.log(`Docker has started ${projects} projects in ${Math.max(...docker) / 1000} s`);
    const idleUnderDocker = await idleCost(lab, context.dir, IDLE.settleMs.docker);
    context.log(`idle, under Docker: ${idleUnderDocker.programs}`);
    await home.adopt();
    const bystander = await home.runBystander();
    await home.untilInSync(1);
    context.log('they are adopted and in sync');
    const idleAdopted = await idleCost(lab, context.dir, IDLE.settleMs.adopted);
    context.log(`idle, adopted: ${idleAdopted.programs}`);
    const failover = isIdleOnly ? undefined : await measureFailover(lab, home, bystander);
    return { docker, idleUnderDocker, idleAdopted, failover };
  } finally {
    cluster.close();
  }
}

export async function benchHome(context: BenchContext): Promise<BenchReport> {
  const series: Series[] = [];
  const comparisons: Comparison[] = [];
  for (const part of context.parts ?? SIZES) {
    const isIdleOnly = part === 'idle';
    const projects = isIdleOnly ? 10 : Math.floor(Number(part) / 3);
    const found = await onHosts(context, PEERS.length + 1, true, (lab) => measure(context, lab, projects, isIdleOnly));
    const add = (subject: string, metric: string, unit: string, samples: readonly number[]): void =>
      void series.push({ subject, metric: `${part}: ${metric}`, unit, samples });
    const bound = (metric: string, ours: number, allowed: number): void =>
      void comparisons.push(limitTotal(`${part}: ${metric}`, ours, allowed));
    const { failover } = found;
    if (failover !== undefined) {
      const lastMs = Math.max(...failover.ours);
      const dockerMs = Math.max(...found.docker);
      add('Docker', 'start on one machine -> each project answers', 'ms', found.docker);
      add('task-org', 'power cut -> each project answers', 'ms', failover.ours);
      add('what-if', 'power cut -> the last project answers', 'ms', [failover.estimateMs]);
      bound("the last project is back, ms (limit: Docker's start)", lastMs, dockerMs);
      bound('the first project is back, ms', Math.min(...failover.ours), 15_000);
      bound(
        'the estimate is off by a factor of',
        Math.max(failover.estimateMs / lastMs, lastMs / failover.estimateMs),
        1.5,
      );
      bound('containers created', failover.created, 3 * projects);
      bound('acknowledged writes that were lost', failover.lost, 0);
      bound("the bystander's longest silence, ms", failover.silenceMs, 3000);
    }
    for (const [field, unit, allowed] of [
      ['percentOfCore', '% of a core', 8],
      ['mib', 'MiB', 300],
      ['gbPerDay', 'GB written a day', 2],
    ] as const) {
      add('Docker and idle peers', 'idle', unit, [found.idleUnderDocker[field]]);
      add('task-org', 'idle', unit, [found.idleAdopted[field]]);
      const extra = Math.max(0, found.idleAdopted[field] - found.idleUnderDocker[field]);
      bound(`idle, more than under Docker: ${unit}`, extra, (allowed * projects) / 10);
    }
  }
  return {
    name: 'home',
    setting: [
      `projects of three services on one of 3 hosts; an application computes for ${WARM_UP_MS / 1000} s before it serves, and its database for a quarter of that`,
      `Docker starts all on one host with ${CPUS} of a core; after adopt, that host loses power and two such hosts take over`,
      'the idle figures leave out the containers themselves; their limits are those for 30 containers, in proportion',
    ],
    series,
    comparisons,
  };
}
