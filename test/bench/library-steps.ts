import { createHash, hash, randomBytes } from 'node:crypto';
import { mkdirSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import type { VolumeView } from '#services/api/schemas-data.ts';
import type { Fleet } from '#test/fixtures/fleet.ts';
import type { HostLab } from '#test/fixtures/host-lab.ts';
import { MB } from './replication-cluster.ts';
import { type Comparison, formatNumber, limit, limitTotal, type Series } from './report.ts';

// What `library` and `files` share: a library of photos, the cost of one step, and the comparison of two sizes.

export const LONG_MS = 4 * 3_600_000;
export const PEER_HOSTS = [1, 2, 3];
const PHOTO_BYTES = 200_000;
const SMALL_BYTES = 1000;
const PHOTOS_PER_FOLDER = 500;
const POLL_MS = 250;
/** The final backups and their copies of a step may follow its command. */
const SETTLE_MS = 3000;
export const ALLOWED_RATIO = 1.5;
/** A ratio takes smaller figures as these, because those are noise. */
export const FLOOR = { silenceMs: 1000, sentMb: 10 };

export const photoPath = (index: number): string =>
  `${String(Math.floor(index / PHOTOS_PER_FOLDER)).padStart(5, '0')}/photo-${String(index).padStart(8, '0')}`;

/** Prints one checksum of the names and contents of all files of that kind below the current directory. */
export const checksumScript = (kind: 'photo' | 'small'): string =>
  `busybox find . ${kind === 'photo' ? '-path ./small -prune -o ' : ''}-name '${kind}-*' -print | busybox sort | busybox xargs -r busybox sha256sum | busybox sha256sum`;

/** A million of them are in 10,000 folders. */
function smallPath(index: number): string {
  const digits = String(index).padStart(8, '0');
  return `small/${digits.slice(0, 4)}/${digits.slice(4, 6)}/small-${digits}`;
}

/** Writes incompressible files, and returns what `checksumScript` must print for them. */
function writeFiles(dir: string, count: number, bytes: number, pathOf: (index: number) => string): string {
  const checksum = createHash('sha256');
  for (let index = 0; index < count; index++) {
    const [path, content] = [pathOf(index), randomBytes(bytes)];
    mkdirSync(dirname(join(dir, path)), { recursive: true });
    writeFileSync(join(dir, path), content);
    checksum.update(`${hash('sha256', content)}  ./${path}\n`);
  }
  return `${checksum.digest('hex')}  -\n`;
}

export const writePhotos = (dir: string, sizeBytes: number): string =>
  writeFiles(dir, sizeBytes / PHOTO_BYTES, PHOTO_BYTES, photoPath);
export const writeSmallFiles = (dir: string, count: number): string => writeFiles(dir, count, SMALL_BYTES, smallPath);

export interface StepCost {
  readonly step: string;
  /** Until the command has ended. */
  readonly tookMs: number;
  readonly silenceMs: number;
  readonly sentMb: number;
  /** For how long a replicated volume had fewer than two copies in sync. */
  readonly unprotectedMs: number;
}

export interface StepSite {
  readonly lab: HostLab;
  readonly fleet: Fleet;
  /** The number of replicated volumes. */
  readonly volumes: number;
  /** When the client was answered, in epoch ms and in order. */
  readonly answers: () => readonly number[];
  readonly log: (message: string) => void;
}

export const taskOrgCommand = (lab: HostLab, args: readonly string[]): string[] => [
  ...[process.execPath, join(dirname(peerProgram()), 'task-org.js')],
  ...['--data-dir', join(lab.homeInside, 'task-org'), ...args],
];

async function replicationOf({ fleet }: StepSite) {
  const { items } = await fleet.request<{ items: VolumeView[] }>('GET', '/v1/volumes');
  return items.flatMap(({ replication }) => replication ?? []);
}

/** Waits until every volume is mounted and in sync, and the client has been answered since. */
export async function untilSettled(site: StepSite): Promise<void> {
  const isInSync = async () => (await replicationOf(site)).filter(({ state }) => state === 'in-sync').length;
  await until('every volume is in sync', LONG_MS, async () => (await isInSync()) === site.volumes, POLL_MS);
  await delay(SETTLE_MS);
  const now = Date.now();
  await until('the client is answered', LONG_MS, () => (site.answers().at(-1) ?? 0) > now, POLL_MS);
}

export const longestGap = (times: readonly number[]): number =>
  times.reduce((longest, at, i) => Math.max(longest, at - (times[i - 1] ?? at)), 0);

/** Measures from the start of `act` until the site has settled again. */
export async function measureStep(site: StepSite, step: string, act: () => Promise<unknown>): Promise<StepCost> {
  const sentBytes = (): number => PEER_HOSTS.reduce((sum, host) => sum + site.lab.counters(host).txBytes, 0);
  await untilSettled(site);
  const [first, sentBefore] = [site.answers().length - 1, sentBytes()];
  let [isOver, unprotectedMs, tookMs] = [false, 0, 0];
  async function watchCopies(): Promise<void> {
    for (let last = performance.now(); !isOver; await delay(POLL_MS)) {
      const inSync = (await replicationOf(site)).filter((one) => one.inSync.length >= 2).length;
      const now = performance.now();
      if (inSync < site.volumes) unprotectedMs += now - last;
      last = now;
    }
  }
  const begunAt = Date.now();
  const acting = act().then(() => {
    tookMs = Date.now() - begunAt;
    return untilSettled(site);
  });
  await Promise.all([watchCopies(), acting.finally(() => (isOver = true))]);
  const silenceMs = longestGap(site.answers().slice(first));
  const sentMb = (sentBytes() - sentBefore) / MB;
  const copies = unprotectedMs === 0 ? 'stayed in sync' : `were out of sync for ${Math.round(unprotectedMs)} ms`;
  site.log(
    `${step}: took ${tookMs} ms, silent for ${silenceMs} ms, ${formatNumber(sentMb)} MB sent, two copies ${copies}`,
  );
  return { step, tookMs, silenceMs, sentMb, unprotectedMs };
}

export interface SizeCosts {
  readonly sizeBytes: number;
  readonly costs: readonly StepCost[];
}

export const sizeName = ({ sizeBytes }: Pick<SizeCosts, 'sizeBytes'>): string => `${formatNumber(sizeBytes / MB)} MB`;
const samplesOf = ({ costs }: SizeCosts, step: string, figure: Exclude<keyof StepCost, 'step'>): number[] =>
  costs.filter((one) => one.step === step).map((one) => one[figure]);

export const silenceSeries = (size: SizeCosts, step: string): Series => ({
  subject: sizeName(size),
  metric: `${step}: longest silence`,
  unit: 'ms',
  samples: samplesOf(size, step, 'silenceMs'),
});

const stepsOf = (size: SizeCosts | undefined): string[] => [...new Set(size?.costs.map(({ step }) => step))];

/** Each step's figures at each size. */
export const stepSeries = (sizes: readonly SizeCosts[]): Series[] =>
  stepsOf(sizes[0]).flatMap((step) => {
    const each = (what: string, unit: string, figure: Exclude<keyof StepCost, 'step'>): Series[] =>
      sizes.map((size) => ({
        subject: sizeName(size),
        metric: `${step}: ${what}`,
        unit,
        samples: samplesOf(size, step, figure),
      }));
    return [
      ...each('time', 'ms', 'tookMs'),
      ...sizes.map((size) => silenceSeries(size, step)),
      ...each('sent', 'MB', 'sentMb'),
      ...each('without two copies in sync', 'ms', 'unprotectedMs'),
    ];
  });

/** Each step's figures at both sizes, and as limits their ratios and the steps that left a volume with one copy. */
export function compareSizes(small: SizeCosts, large: SizeCosts): { series: Series[]; comparisons: Comparison[] } {
  const comparisons = stepsOf(small).flatMap((step) => {
    const ratio = (what: string, figure: keyof typeof FLOOR): Comparison => {
      const [below = [], above = []] = [small, large].map((size) =>
        samplesOf(size, step, figure).map((sample) => Math.max(sample, FLOOR[figure])),
      );
      const ratios = above.map((sample, trial) => sample / (below[trial] ?? Number.NaN));
      return limit(`${step}: ${what}, ${sizeName(large)} / ${sizeName(small)}`, ratios, ALLOWED_RATIO);
    };
    const unprotected = [small, large].flatMap((size) => samplesOf(size, step, 'unprotectedMs')).filter((ms) => ms > 0);
    return [
      ratio('silence', 'silenceMs'),
      ratio('sent', 'sentMb'),
      limitTotal(`${step}: trials without two copies in sync`, unprotected.length, 0),
    ];
  });
  return { series: stepSeries([small, large]), comparisons };
}
