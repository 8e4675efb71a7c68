import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { nodeName } from '#chaos/scenario/fleet.ts';
import type { HostLab } from '#test/fixtures/host-lab.ts';
import { Registry } from '#test/fixtures/registry.ts';
import { shopVersions } from '#test/fixtures/shop-versions.ts';
import { composeFile, type Images, PhotoApp } from './library-app.ts';
import { diskBytesOf, LibraryMeter } from './library-meter.ts';
import { compareReboots, REBOOTS_SETTING } from './library-reboots.ts';
import {
  compareSizes,
  LONG_MS,
  measureStep,
  PEER_HOSTS,
  type SizeCosts,
  type StepCost,
  type StepSite,
  silenceSeries,
  sizeName,
  stepSeries,
  untilSettled,
  writePhotos,
  writeSmallFiles,
} from './library-steps.ts';
import { copiesOfLibrary, type Library, measureFirstBackup, USES } from './library-uses.ts';
import { OurCluster } from './ours.ts';
import { type BenchReport, compare, limit, limitTotal, type Series } from './report.ts';
import { type BenchContext, onHosts } from './rig.ts';
import { recordAnswers } from './web-client.ts';

/** `smaller` runs the other parts with a tenth of the library first. */
export const LIBRARY_PARTS = ['smaller', 'steps', ...Object.keys(USES)];

const SIZE_BYTES = 4e9;
/** The host of the registry and the client. */
const OUTSIDE = 4;
const LIVE_SILENCE_MS = 2000;
const ALLOWED_MIB = 1024;
const [RESTART, RESTORE] = ['compose restart', 'restore'];
/** The hosts share one disk, so each would otherwise keep its own tenth of it free. */
const FLAGS = ['--set', 'images.registry=fallback', '--set', 'data.keepFree=2GiB'];

type Size = Pick<SizeCosts, 'sizeBytes'> & { readonly smallFiles: number };
type Measured = SizeCosts & { readonly series: readonly Series[]; readonly peakMib: number };

/** What it costs to run an adopted photo application with a database, at one or two sizes of its library. */
export async function benchLibrary(context: BenchContext): Promise<BenchReport> {
  const parts = context.parts ?? LIBRARY_PARTS;
  const [sizeBytes, smallFiles] = [context.sizeBytes ?? SIZE_BYTES, context.files ?? 0];
  const registry = await Registry.start();
  try {
    const images = shopVersions(registry);
    await images.pushDatabase();
    const engine = { engineArgs: ['--insecure-registry', context.subnet] };
    const measure = (size: Size): Promise<Measured> =>
      onHosts(context, OUTSIDE, true, (lab) => measureSize({ ...context, parts }, lab, registry, images, size), engine);
    const tenth = { sizeBytes: sizeBytes / 10, smallFiles: Math.round(smallFiles / 10) };
    const small = parts.includes('smaller') ? await measure(tenth) : undefined;
    const large = await measure({ sizeBytes, smallFiles });
    const sizes = small === undefined ? [large] : [small, large];
    const steps = new Set(large.costs.map(({ step }) => step).filter((step) => step !== RESTART));
    const restart = silenceSeries(large, RESTART);
    const skipped = LIBRARY_PARTS.filter((part) => !parts.includes(part));
    return {
      name: 'library',
      setting: [
        'an adopted application with PostgreSQL and photos of 200 kB, both replicated, on 3 hosts that share one disk',
        `${sizeName(large)} of photos and ${smallFiles} small files; the original is removed right after the adoption`,
        `the reference is ${RESTART} in the same cluster, at the larger size`,
        "read, written, CPU and memory are of task-org's processes; read includes the page cache, pipes and sockets",
        ...(parts.includes('reboots') ? REBOOTS_SETTING : []),
        ...(skipped.length > 0 ? [`skipped, and so not measured: ${skipped.join(', ')}`] : []),
      ],
      series: [...sizes.flatMap(({ series }) => series), ...stepSeries(sizes)],
      comparisons: [
        limitTotal('peak memory of a peer, MiB', large.peakMib, ALLOWED_MIB),
        ...(small === undefined ? [] : compareSizes(small, large).comparisons),
        ...(parts.includes('reboots') ? compareReboots(small, large) : []),
        ...(steps.has(RESTORE)
          ? [limit(`${RESTORE}: longest silence`, silenceSeries(large, RESTORE).samples, LIVE_SILENCE_MS)]
          : []),
        ...[...steps].flatMap(
          (step) => compare(`${step}: silence`, silenceSeries(large, step), restart, 'smaller') ?? [],
        ),
      ],
    };
  } finally {
    await registry.stop();
  }
}

async function measureSize(
  { trials, log, parts, scale }: BenchContext & { readonly parts: readonly string[] },
  lab: HostLab,
  registry: Registry,
  images: Images,
  size: Size,
): Promise<Measured> {
  const cluster = new OurCluster(lab, PEER_HOSTS, () => FLAGS);
  const meter = new LibraryMeter(lab, sizeName(size), log);
  try {
    const [{ address }] = await Promise.all([
      registry.serve(lab, OUTSIDE),
      cluster.form(),
      images.pushApp('good', '0'),
    ]);
    const project = join(lab.paths(1).home, 'photos');
    const original = join(project, 'library');
    mkdirSync(project);
    writeFileSync(join(project, 'compose.yaml'), JSON.stringify(composeFile(address)));
    const app = new PhotoApp(lab, images, writePhotos(original, size.sizeBytes));
    const smallChecksum = writeSmallFiles(original, size.smallFiles);
    const libraryBytes = await diskBytesOf([original]);
    await app.startUnderDocker();
    await meter.time('adopt', () => app.taskOrg('adopt', '--yes'));
    const { fleet } = cluster;
    await Promise.all([
      measureFirstBackup({ fleet, meter }),
      lab.run(1, ['rm', '-r', join(lab.homeInside, 'photos/library')], { timeoutMs: LONG_MS }),
    ]);
    await app.sql("insert into orders values ('kept')");
    // The client asks the host without a copy, which neither the move nor the failover concerns.
    const copies = await copiesOfLibrary(fleet);
    const ingress = PEER_HOSTS.find((host) => !copies.includes(nodeName(host))) as number;
    const answers = await recordAnswers(lab, OUTSIDE, `http://${lab.address(ingress)}:8080/version`);
    const site: StepSite = { lab, fleet, volumes: 2, answers, log };
    await untilSettled(site);
    await meter.recordStored(libraryBytes);
    const library: Library = { ...site, app, meter, scale, libraryBytes };
    const costs: StepCost[] = [];
    for (const [part, use] of Object.entries(USES)) {
      // The failover leaves two hosts, so it comes last.
      for (let trial = 0; part === 'failover' && parts.includes('steps') && trial < trials; trial++)
        for (const [step, prepare] of Object.entries(STEPS)) {
          costs.push(await measureStep(site, step, await prepare(app)));
          await app.verify(step);
          await app.backUp();
        }
      if (parts.includes(part)) await use(library);
    }
    await app.verify('the last part');
    await app.verifySmallFiles(smallChecksum);
    return { ...size, costs, ...meter.finish() };
  } finally {
    meter.close();
    cluster.close();
  }
}

/** Each prepares its step, and returns the part that is measured. */
const STEPS: Readonly<Record<string, (app: PhotoApp) => Promise<() => Promise<unknown>>>> = {
  [RESTART]: async (app) => {
    await app.backUp();
    return () => app.taskOrg('compose', 'restart');
  },
  [RESTORE]: async (app) => {
    const photo = await app.deletePhoto();
    return () => app.taskOrg('restore', '-y', photo);
  },
  'restore --stack': async (app) => {
    await app.backUp();
    await delay(1000);
    const at = new Date().toISOString();
    await app.sql("insert into orders values ('undone')");
    await app.deletePhoto();
    return () => app.taskOrg('restore', '--stack', 'photos', '--data-only', '--at', at, '-y');
  },
  'failed update': (app) => app.prepareUpdate('migrating'),
  update: (app) => app.prepareUpdate('good'),
};
