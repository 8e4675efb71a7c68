import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { requireTool } from '../../src/chaos/scenario/hosts/requirements.ts';
import type { UpdatesView } from '../../src/features/stack-updates/model.ts';
import type { HostLab } from '../fixtures/host-lab.ts';
import { PGDATA, postgresProgram } from '../fixtures/postgres-image.ts';
import { Registry } from '../fixtures/registry.ts';
import { shopProject, shopVersions } from '../fixtures/shop-versions.ts';
import {
  CHECKSUM_SCRIPT,
  compareSizes,
  LONG_MS,
  measureStep,
  PEER_HOSTS,
  photoPath,
  type SizeCosts,
  type StepCost,
  type StepSite,
  silenceSeries,
  taskOrgCommand,
  untilSettled,
  writePhotos,
} from './library-steps.ts';
import { OurCluster } from './ours.ts';
import { type BenchReport, compare, limit } from './report.ts';
import { type BenchContext, onHosts } from './rig.ts';
import { recordAnswers } from './web-client.ts';

const SIZE_BYTES = 4e9;
/** The host of the registry and the client. */
const OUTSIDE = 4;
const LIBRARY = '/www/library';
const LIVE_SILENCE_MS = 2000;
const [RESTART, RESTORE] = ['compose restart', 'restore'];

type Images = ReturnType<typeof shopVersions>;

/** The application writes into its library at each start, so a rollback always has a file to change there. */
function composeFile(registry: string): object {
  const { db, app } = shopProject(registry).services;
  const command = ['/bin/sh', '-c', `busybox date >${LIBRARY}/started; exec /start`];
  return {
    services: {
      db: { image: db.image, restart: db.restart, volumes: [`rows:${PGDATA}`], healthcheck: db.healthcheck },
      app: { ...app, command, volumes: [`./library:${LIBRARY}`] },
    },
    volumes: { rows: {} },
  };
}

/** An owner's monthly steps on an adopted photo application with a database, at two sizes of its library. */
export async function benchLibrary(context: BenchContext): Promise<BenchReport> {
  const sizeBytes = context.sizeBytes ?? SIZE_BYTES;
  const registry = await Registry.start();
  try {
    const images = shopVersions(registry);
    await images.pushDatabase();
    const engine = { engineArgs: ['--insecure-registry', context.subnet] };
    const measure = async (bytes: number): Promise<SizeCosts> => ({
      sizeBytes: bytes,
      costs: await onHosts(context, OUTSIDE, true, (lab) => measureSize(context, lab, registry, images, bytes), engine),
    });
    const [small, large] = [await measure(sizeBytes / 10), await measure(sizeBytes)];
    const { series, comparisons } = compareSizes(small, large);
    const steps = new Set(large.costs.map(({ step }) => step).filter((step) => step !== RESTART));
    const restart = silenceSeries(large, RESTART);
    return {
      name: 'library',
      setting: [
        'an adopted application with PostgreSQL and photos of 200 kB, both replicated, on 3 hosts that share one disk',
        `the reference is ${RESTART} in the same cluster, at the larger size`,
      ],
      series,
      comparisons: [
        ...comparisons,
        limit(`${RESTORE}: longest silence`, silenceSeries(large, RESTORE).samples, LIVE_SILENCE_MS),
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
  { trials, log }: BenchContext,
  lab: HostLab,
  registry: Registry,
  images: Images,
  sizeBytes: number,
): Promise<StepCost[]> {
  const cluster = new OurCluster(lab, PEER_HOSTS, () => ['--set', 'images.registry=fallback']);
  try {
    const [{ address }] = await Promise.all([
      registry.serve(lab, OUTSIDE),
      cluster.form(),
      images.pushApp('good', '0'),
    ]);
    const project = join(lab.paths(1).home, 'photos');
    mkdirSync(project);
    writeFileSync(join(project, 'compose.yaml'), JSON.stringify(composeFile(address)));
    const app = new PhotoApp(lab, images, writePhotos(join(project, 'library'), sizeBytes));
    await app.adopt();
    log(`adopted a library of ${sizeBytes / 1e6} MB`);
    const answers = await recordAnswers(lab, OUTSIDE, `http://${lab.address(2)}:8080/version`);
    const site: StepSite = { lab, fleet: cluster.fleet, volumes: 2, answers, log };
    await untilSettled(site);
    const costs: StepCost[] = [];
    for (let trial = 0; trial < trials; trial++)
      for (const [step, prepare] of Object.entries(STEPS)) {
        costs.push(await measureStep(site, step, await prepare(app)));
        await app.verify(step);
      }
    return costs;
  } finally {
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
  'volume restore': async (app) => {
    const photo = await app.deletePhoto();
    return () => app.taskOrg('volume', 'restore', '-y', photo);
  },
  'backup restore --stack': async (app) => {
    await app.backUp();
    await delay(1000);
    const at = new Date().toISOString();
    await app.sql("insert into orders values ('undone')");
    await app.deletePhoto();
    return () => app.taskOrg('backup', 'restore', '--stack', 'photos', '--at', at, '-y');
  },
  'failed update': (app) => app.prepareUpdate('migrating'),
  update: (app) => app.prepareUpdate('good'),
};

/** The project `photos` on host 1. Its data is changed and read through the engines, not through the product. */
class PhotoApp {
  readonly #lab: HostLab;
  readonly #images: Images;
  readonly #checksum: string;
  readonly #options: { readonly cwd: string; readonly timeoutMs: number };
  #deleted = 0;
  #pushed = 0;
  #version = '0';

  constructor(lab: HostLab, images: Images, checksum: string) {
    this.#lab = lab;
    this.#images = images;
    this.#checksum = checksum;
    this.#options = { cwd: join(lab.homeInside, 'photos'), timeoutMs: LONG_MS };
  }

  taskOrg = (...args: string[]): Promise<string> => this.#lab.run(1, taskOrgCommand(this.#lab, args), this.#options);
  backUp = (): Promise<string> => this.taskOrg('backup', 'now', '--stack', 'photos');
  sql = (query: string): Promise<string> =>
    this.#inside('db', postgresProgram('psql'), '-XAtq', '-h', '127.0.0.1', '-U', 'postgres', '-c', query);

  async adopt(): Promise<void> {
    await this.#lab.run(1, [requireTool('docker-compose', 'docker-compose'), 'up', '-d', '--wait'], this.#options);
    await this.taskOrg('adopt', '--yes');
    await this.sql("insert into orders values ('kept')");
  }

  /** Returns it as `TASK:PATH`. */
  async deletePhoto(): Promise<string> {
    const path = `${LIBRARY}/${photoPath(this.#deleted++ % 5)}`;
    await this.#inside('app', 'busybox', 'rm', path);
    return `photos-app:${path}`;
  }

  /** A `migrating` version renames a column and never becomes healthy. */
  async prepareUpdate(kind: 'good' | 'migrating'): Promise<() => Promise<void>> {
    const version = String(++this.#pushed);
    await this.#images.pushApp(kind, version);
    if (kind === 'good') this.#version = version;
    const update = ['compose', 'update', '--monitor', '2s', ...(kind === 'good' ? [] : ['--wait-timeout', '15s'])];
    return async () => {
      const { stdout, stderr } = await this.#lab.exec(1, taskOrgCommand(this.#lab, update), this.#options);
      const status = JSON.parse(await this.taskOrg('compose', 'update', '--status', '--format', 'json')) as UpdatesView;
      if (status.items[0]?.state !== (kind === 'good' ? 'completed' : 'rolled-back'))
        throw new Error(`the update to a ${kind} version is ${status.items[0]?.state}: ${stdout}${stderr}`);
    };
  }

  /** Throws unless the photos, the rows and the version are what they must be after every step. */
  async verify(step: string): Promise<void> {
    // Reading changes access times. They are flushed here, so that their traffic does not count for the next step.
    const script = `cd ${LIBRARY}; ${CHECKSUM_SCRIPT}; busybox cat /www/version; busybox sync -f .`;
    const found = (await this.#inside('app', '/bin/sh', '-ec', script)) + (await this.sql('select name from orders'));
    const wanted = `${this.#checksum}${this.#version}kept\n`;
    if (found !== wanted)
      throw new Error(
        `after ${step}, the checksum, version and rows are ${JSON.stringify(found)}, not ${JSON.stringify(wanted)}`,
      );
  }

  async #inside(service: string, ...command: string[]): Promise<string> {
    for (const host of PEER_HOSTS) {
      const names = await this.#lab.runningContainers(host);
      const name = names.find((one) => one.startsWith(`taskorg-photos-${service}`));
      if (name !== undefined)
        return await this.#lab.run(host, ['docker', 'exec', name, ...command], { timeoutMs: LONG_MS });
    }
    throw new Error(`no host runs the service ${service}`);
  }
}
