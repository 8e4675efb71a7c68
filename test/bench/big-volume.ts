import { readFileSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { nodeName } from '#chaos/scenario/fleet.ts';
import { EngineApi } from '#test/fixtures/plain-engine-api.ts';
import { BUSYBOX_IMAGE } from '#chaos/scenario/hosts/image.ts';
import type { HostLab } from '#test/fixtures/host-lab.ts';
import { until } from '#chaos/scenario/until.ts';
import { formatBytes } from '#model/human-units.ts';
import type { WhatIfView } from '#services/api/schemas-data.ts';
import { MIDDLE_FILE, requireFiles, writeFiles } from './big-volume-files.ts';
import { measureRunning } from './big-volume-running.ts';
import type { WhyView } from '#services/api/schemas.ts';
import { OurCluster } from './ours.ts';
import { describePhases, recordedOutage } from './outage-phases.ts';
import { type BenchReport, type Comparison, compare, limit, type Series } from './report.ts';
import { type BenchContext, onHosts } from './rig.ts';

export const BIG_VOLUME_PARTS = ['standby', 'no-standby', 'early', 'building', 'running'] as const;
type Part = (typeof BIG_VOLUME_PARTS)[number];

const HOSTS = 3;
const SIZE_BYTES = 3000 * 1024 * 1024;
const FILES = 50_000;
const TASK = 'big';
const ALLOWED_MS = 6_000;
const EARLY_MS = 70_000;
const ESTIMATE_FACTOR = 1.3;
const TIMEOUT_MS = 3_600_000;
/** The other hosts have finished their restores and checks when they stay below QUIET_CORES for longer than a refresh interval. */
const QUIET_CORES = 0.25;
const QUIET_STEP_MS = 5_000;
const QUIET_STEPS = 7;
/** The hosts share one disk. With the default of up to 8 GiB, they would delete standbys that fit. */
const KEEP_FREE = 'data.keepFree=2GiB';
const APPEND = 'while :; do echo $(($(wc -l </data/log) + 1)) >>/data/log; sleep 1; done';

interface Scene {
  readonly context: BenchContext;
  readonly lab: HostLab;
  readonly cluster: OurCluster;
  readonly all: readonly number[];
}

/** In ms: the recovery, and what `ps` and `what-if` expected just before. */
type Trial = Readonly<Record<'real' | 'ps' | 'what-if', number>>;

/** A task with a large backed-up volume appends a line a second, and its host loses power. */
export async function benchBigVolume(context: BenchContext): Promise<BenchReport> {
  const sizeBytes = (context.sizeBytes ?? SIZE_BYTES) * context.scale;
  const files = Math.round((context.files ?? FILES) * context.scale);
  const series: Series[] = [];
  const comparisons: Comparison[] = [];
  for (const part of BIG_VOLUME_PARTS) {
    if (context.parts?.includes(part) === false) continue;
    if (part === 'running') {
      const running = await withTask(context, part, async (scene) => {
        const { host, dir } = await findVolume(scene);
        writeFiles(dir, sizeBytes, files);
        await backUp(scene, host);
        return await measureRunning(scene, host, TASK);
      });
      series.push(...running.series);
      comparisons.push(...running.comparisons);
      continue;
    }
    // Only a new cluster has a first backup.
    const [clusters, rounds] = part === 'early' || part === 'building' ? [context.trials, 1] : [1, context.trials];
    const trials: Trial[] = [];
    for (let i = 0; i < clusters; i++)
      trials.push(...(await withTask(context, part, (scene) => measure(scene, part, rounds, sizeBytes, files))));
    const real = trials.map((trial) => trial.real);
    series.push({ subject: part, metric: 'power cut to running', unit: 'ms', samples: real });
    if (part === 'standby') comparisons.push(limit(`${part}: power cut to running`, real, ALLOWED_MS));
    for (const by of ['ps', 'what-if'] as const) {
      series.push({ subject: part, metric: `estimate of ${by}`, unit: 'ms', samples: trials.map((one) => one[by]) });
      const factors = trials.map((one) => Math.max(one[by] / one.real, one.real / one[by]));
      comparisons.push(limit(`${part}: factor between ${by} and the real time`, factors, ESTIMATE_FACTOR));
    }
  }
  const [building, plain] = ['building', 'no-standby'].map((part) => series.find(({ subject }) => subject === part));
  return {
    name: 'big-volume',
    setting: [
      `${context.hosts ?? HOSTS} hosts of one machine; ${formatBytes(sizeBytes)} of random bytes in large files, and ${files} small files`,
      `the power is cut once the other hosts are idle, or (early) ${(EARLY_MS * context.scale) / 1000} s after the first backup, or (building) when a standby is half restored`,
      'times until the start event of another engine; every recovered file is compared',
    ],
    series,
    comparisons: [...comparisons, compare('building: no standby', building, plain, 'smaller', 1)].filter(
      (one) => one !== undefined,
    ),
  };
}

function withTask<T>(context: BenchContext, part: Part, work: (scene: Scene) => Promise<T>): Promise<T> {
  return onHosts(context, context.hosts ?? HOSTS, true, async (lab, all) => {
    const settings = [KEEP_FREE, ...(part === 'no-standby' ? ['data.standby=0'] : [])];
    const cluster = new OurCluster(lab, all, () => settings.flatMap((setting) => ['--set', setting]));
    const scene = { context, lab, cluster, all };
    try {
      await cluster.form();
      const command = ['sh', '-c', `touch /data/log; ${APPEND}`];
      // These two are compared. A second holder's standby would take half of the shared cores from the first.
      const policy = part === 'building' || part === 'no-standby' ? { backup: { copies: 1 } } : {};
      await cluster.fleet.submit({ name: TASK, image: BUSYBOX_IMAGE, command, volumes: ['data:/data'], ...policy });
      return await work(scene);
    } finally {
      cluster.close();
    }
  });
}

async function backUp({ context, cluster }: Scene, host: number): Promise<void> {
  // Writing the files blocks this thread for minutes. It must first notice the connections that the peer has closed meanwhile.
  await sleep(100);
  await cluster.fleet.client(host).request('POST', `/v1/tasks/${TASK}/backup`, undefined, TIMEOUT_MS);
  context.log('backed up');
}

async function measure(scene: Scene, part: Part, rounds: number, sizeBytes: number, files: number): Promise<Trial[]> {
  const { context, cluster } = scene;
  let { host, dir } = await findVolume(scene);
  const written = writeFiles(dir, sizeBytes, files);
  const trials: Trial[] = [];
  for (let round = 1; round <= rounds; round++) {
    const lines = readFileSync(join(dir, 'log'), 'utf8');
    await backUp(scene, host);
    if (part === 'early') await sleep(EARLY_MS * context.scale);
    else if (part === 'building') await untilHalfRestored(scene, host, dir);
    else await untilOthersAreIdle(scene, host);
    const [victim, begunAt] = [host, Date.now()];
    const trial = { ...(await estimates(scene, victim)), real: await cluster.timeRecovery(victim, TASK) };
    context.log(`${part}: ${JSON.stringify(trial)}`);
    trials.push(trial);
    ({ host, dir } = await findVolume(scene));
    const why = () => cluster.fleet.client(host).request<WhyView>('GET', `/v1/tasks/${TASK}/why`);
    context.log(describePhases(await recordedOutage(why, begunAt)));
    await requireFiles(dir, written, ['log']);
    if (!readFileSync(join(dir, 'log'), 'utf8').startsWith(lines)) throw new Error('backed-up lines were lost');
    if (round < rounds) await cluster.restore(victim);
  }
  return trials;
}

/** The host whose engine runs the task, and the volume's directory as seen from outside. */
function findVolume({ lab, all }: Scene): Promise<{ readonly host: number; readonly dir: string }> {
  return until(`${TASK} runs`, TIMEOUT_MS, async () => {
    for (const host of all.filter((one) => lab.isUp(one))) {
      const engine = new EngineApi(lab.socketPath(host));
      const running = await engine.call('GET', '/containers/json').finally(() => engine.close());
      const mounts = (running as { Mounts: { Source: string; Destination: string }[] }[]).flatMap((c) => c.Mounts);
      const source = mounts.find((mount) => mount.Destination === '/data')?.Source;
      if (source !== undefined) return { host, dir: `/proc/${lab.initPid(host)}/root${source}` };
    }
    return undefined;
  });
}

async function untilOthersAreIdle({ context, lab, all }: Scene, host: number): Promise<void> {
  const others = all.filter((other) => other !== host);
  const deadline = performance.now() + TIMEOUT_MS;
  for (let quiet = 0; quiet < QUIET_STEPS;) {
    if (performance.now() > deadline) throw new Error('the other hosts do not become idle');
    const before = others.map((other) => lab.cpuSeconds(other).daemons);
    await sleep(QUIET_STEP_MS);
    const cores = others.map((other, i) => (lab.cpuSeconds(other).daemons - (before[i] ?? 0)) / (QUIET_STEP_MS / 1000));
    context.log(`cores in use on the other hosts: ${cores.map((one) => one.toFixed(2)).join(', ')}`);
    quiet = Math.max(...cores) < QUIET_CORES ? quiet + 1 : 0;
  }
}

/** Until another host has begun to write the middle one of its standby's large files. */
function untilHalfRestored({ lab, all }: Scene, host: number, dir: string): Promise<boolean> {
  const path = join(dir.slice(`/proc/${lab.initPid(host)}/root`.length), MIDDLE_FILE);
  const blocksOn = (other: number) =>
    statSync(`/proc/${lab.initPid(other)}/root${path}`, { throwIfNoEntry: false })?.blocks;
  return until('a standby is half restored', TIMEOUT_MS, async () =>
    all.some((other) => other !== host && blocksOn(other)),
  );
}

async function estimates({ cluster }: Scene, host: number): Promise<Omit<Trial, 'real'>> {
  const client = cluster.fleet.client(host);
  const ps = (await client.tasks()).items.find(({ name }) => name === TASK)?.data?.recoveryMs;
  const { items } = await client.request<WhatIfView>('GET', `/v1/nodes/${nodeName(host)}/what-if`);
  return { ps: ps ?? Number.NaN, 'what-if': items.find(({ task }) => task === TASK)?.expectedMs ?? Number.NaN };
}
