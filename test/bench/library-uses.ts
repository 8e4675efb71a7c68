import { mkdirSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { nodeName } from '#chaos/scenario/fleet.ts';
import { until } from '#chaos/scenario/until.ts';
import type { TargetView } from '#features/data/offsite/schemas.ts';
import type { BackupView, VolumeView } from '#services/api/schemas-data.ts';
import type { Fleet } from '#test/fixtures/fleet.ts';
import { LIBRARY, type PhotoApp } from './library-app.ts';
import type { LibraryMeter } from './library-meter.ts';
import { measureReboots } from './library-reboots.ts';
import { LONG_MS, longestGap, type StepSite, untilSettled } from './library-steps.ts';

// The parts of `library` that are measured once for each size.

const TASK = 'photos-app';
const POLL_MS = 1000;
const MINUTE_MS = 60_000;
const IDLE_MINUTES = 10;
/** Tracking starts in the second backup, and is used from the fourth. */
const WARM_UP_BACKUPS = 3;

export interface Library extends StepSite {
  readonly app: PhotoApp;
  readonly meter: LibraryMeter;
  readonly scale: number;
  /** On a plain disk. */
  readonly libraryBytes: number;
}

async function newestBackup(fleet: Fleet): Promise<BackupView | undefined> {
  const { items } = await fleet.request<{ items: BackupView[] }>('GET', `/v1/backups?task=${TASK}`);
  return items.find(({ task, newest }) => task === TASK && newest);
}

const untilBackup = (fleet: Fleet, what: string, matches: (backup: BackupView) => boolean): Promise<BackupView> =>
  until(what, LONG_MS, () => newestBackup(fleet).then((one) => one !== undefined && matches(one) && one), POLL_MS);

/** The names of the two machines with the library, once both are in sync. */
export const copiesOfLibrary = (fleet: Fleet): Promise<readonly string[]> =>
  until(
    'the library has two copies',
    LONG_MS,
    async () => {
      const { items } = await fleet.request<{ items: VolumeView[] }>('GET', '/v1/volumes');
      const inSync = items.find(({ task }) => task === TASK)?.replication?.inSync ?? [];
      return inSync.length === 2 && inSync;
    },
    POLL_MS,
  );

/** Call when `adopt` has ended. */
export const measureFirstBackup = ({ fleet, meter }: Pick<Library, 'fleet' | 'meter'>): Promise<void> =>
  meter.count('first backup', () =>
    untilBackup(
      fleet,
      'the first backup has its copies',
      ({ files, underReplicated }) => files > 1 && !underReplicated,
    ),
  );

async function measureIdle({ app, fleet, meter, scale }: Library): Promise<void> {
  for (let i = 0; i < WARM_UP_BACKUPS; i++) await app.backUp();
  const minutes = Math.max(1, Math.round(IDLE_MINUTES * scale));
  const { files } = await untilBackup(fleet, 'a backup exists', () => true);
  const waits: Promise<void>[] = [];
  async function untilBackedUp(count: number): Promise<void> {
    const uploadedAt = performance.now();
    await untilBackup(fleet, 'the new photo is backed up', (backup) => backup.files >= files + count);
    meter.record('a new photo is in a backup after', 's', (performance.now() - uploadedAt) / 1000);
  }
  await meter.count(`${minutes} idle min`, async () => {
    for (let minute = 1; minute <= minutes; minute++) {
      const rest = delay(MINUTE_MS);
      await app.upload();
      waits.push(untilBackedUp(minute));
      await rest;
    }
  });
  await Promise.all(waits);
}

async function measureBrowsing({ app, fleet, meter }: Library): Promise<void> {
  const { id } = await untilBackup(fleet, 'a backup exists', () => true);
  async function list(...flags: string[]): Promise<void> {
    const listing = await app.taskOrg('volume', 'files', `${TASK}:${LIBRARY}/00000`, ...flags);
    if (!listing.includes('photo-00000000')) throw new Error(`the folder's listing lacks its first photo: ${listing}`);
  }
  await meter.time('list a folder in a backup', () => list('--backup', id));
  await app.upload();
  await meter.time('list a live folder', () => list());
}

/** To a directory of host 1, which is deleted afterwards. */
async function measureOffsite({ app, fleet, lab, meter }: Library): Promise<void> {
  const [inside, outside] = [join(lab.homeInside, 'offsite'), join(lab.paths(1).home, 'offsite')];
  mkdirSync(outside);
  await app.taskOrg('allow', inside);
  async function untilEnded(): Promise<void> {
    const endedRuns = async () => {
      const { runs, results } = await fleet.request<TargetView>('GET', '/v1/offsite/disk');
      return runs.length === 0 && results.length > 0 && results;
    };
    const failed = (await until('the off-site run has ended', LONG_MS, endedRuns, POLL_MS)).find(({ error }) => error);
    if (failed) throw new Error(`the off-site run failed: ${JSON.stringify(failed.error)}`);
  }
  await meter.count('first off-site run', async () => {
    const flags = ['--node', nodeName(1), '--key-file', 'offsite.key', '--schedule', '1d'];
    await app.taskOrg('offsite', 'add', 'disk', inside, ...flags);
    await untilEnded();
  });
  await app.upload();
  await meter.count('off-site run with a new photo', () => app.taskOrg('offsite', 'now', 'disk'));
  await untilEnded();
  await app.taskOrg('offsite', 'rm', '--yes', 'disk');
  rmSync(outside, { recursive: true });
}

/** `leave` makes the application leave its host. The application writes at each start, so a new backup follows. */
async function measureTakeover(library: Library, what: string, leave: (host: number) => Promise<unknown>) {
  const { app, fleet, meter, answers } = library;
  await untilSettled(library);
  await app.backUp();
  const { host } = await app.containerOf('app');
  const first = answers().length - 1;
  await leave(host);
  const leftAt = Date.now();
  await until('the client is answered', LONG_MS, () => (answers().at(-1) ?? 0) > leftAt, POLL_MS);
  meter.record(`${what}: longest silence`, 'ms', longestGap(answers().slice(first)));
  await meter.count(`first backup after the ${what}`, () =>
    untilBackup(fleet, 'the other copy is backed up', ({ source }) => source !== nodeName(host)),
  );
}

const measureMove = (library: Library): Promise<void> =>
  measureTakeover(library, 'move', async (host) => {
    const other = (await copiesOfLibrary(library.fleet)).find((name) => name !== nodeName(host)) as string;
    await library.app.taskOrg('migrate', TASK, '--to', other);
  });

const measureFailover = (library: Library): Promise<void> =>
  measureTakeover(library, 'failover', async (host) => {
    library.fleet.setReachable([host], false);
    await library.lab.kill(host);
    // The hosts share one disk, and the third host's new copy needs the space.
    await library.lab.wipe(host);
  });

/** In the order in which they run. */
export const USES: Readonly<Record<string, (library: Library) => Promise<void>>> = {
  idle: measureIdle,
  browse: measureBrowsing,
  offsite: measureOffsite,
  reboots: measureReboots,
  move: measureMove,
  failover: measureFailover,
};
