import { existsSync } from 'node:fs';
import { opendir } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { taskNamed } from '#core/state/task-named.ts';
import { type ChunkId, type DataSetId, dataSetOf, newestBackup } from '#model/backups.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import { isWithin } from '#model/host-access.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import { type ApiContext, commitAndApply, metaOf } from '#services/api/context.ts';
import { saveEdits } from '#services/api/last-writes.ts';
import { EMPTIED_VERSION, holdBackup } from '#features/data/backup/core.ts';
import type { Folder } from '../model.ts';
import { findPlace, type StackLookups } from './place.ts';
import { runningOn } from './source.ts';

// An `rm -r` of a live folder deletes the application's files. The mistake shows only afterwards: the project's Compose file is gone
// too, or most of the folder is. So each series of deletions has a backup from before it, which is held in these cases.

/** Deletions that follow each other within this time are one series. */
const SERIES_GAP_MS = 10_000;
/** A longer series ends unless it deletes a file each second. Steady use would otherwise keep a backup that has long expired. */
const LONG_SERIES_MS = 60_000;
/** After this wait, the newest existing backup is used instead, because the mount fails a request after a minute. */
const BACKUP_WAIT_MS = 20_000;
/** Deletions wait for backups for at most one part in so many of the time. In between, the newest existing backup is used. */
const WAIT_SHARE = 20;
const POLL_MS = 500;
/** Most of a folder is gone if the series has deleted so many entries, and over so many times as many as are left. */
const MOST = { minDeleted: 2, factor: 3 } as const;
/** What editors, git, office programs, rsync and file managers create and delete again while they work. */
const TEMPORARY =
  /(\.(sw[a-px]|lock|lck|te?mp|part|crdownload)|~|-(journal|shm))$|^(4913|\.DS_Store|Thumbs\.db)$|^(\.#|\.~|~\$|\._|tmp_|\.goutputstream-)/i;

export interface GuardDeps extends StackLookups {
  /** The path of the Compose file that a stack was deployed from. */
  fileOf(stack: string): string | undefined;
}

/** Undefined if there is no backup to hold. */
type Backup = { readonly set: DataSetId; readonly root: ChunkId } | undefined;

interface Series {
  readonly backup: Promise<Backup>;
  /** When its backup was chosen. */
  chosenAt: number;
  /** In the other folders of its data set, since then. */
  deletedBefore: number;
  deleted: number;
  lastAt: number;
}

function isOngoing({ chosenAt, deletedBefore, deleted, lastAt }: Series, now: number): boolean {
  const ms = now - chosenAt;
  return now - lastAt < SERIES_GAP_MS && (ms < LONG_SERIES_MS || deletedBefore + deleted >= ms / 1000);
}

/** By peer and data set: the latest series in any of its folders. One `rm -r` can pass through several, and needs one backup. */
const latestSeries = new WeakMap<ApiContext['driver'], Map<DataSetId, Series>>();

export class DeletionGuard {
  readonly #api: ApiContext;
  readonly #folder: Folder;
  readonly #deps: GuardDeps;
  #series: Series | undefined;
  #mayWaitAt = 0;
  /** A backup has been held. Further deletions count as intended until the Compose file is back. */
  #isProjectGone = false;

  constructor(api: ApiContext, folder: Folder, deps: GuardDeps) {
    this.#api = api;
    this.#folder = folder;
    this.#deps = deps;
  }

  /** Resolves once the entry `name` may be deleted. Never rejects. */
  async beforeDeletion(name: string): Promise<void> {
    if (TEMPORARY.test(name)) return;
    const series = this.#series ?? this.#begin();
    await series.backup;
    series.deleted++;
    series.lastAt = this.#api.clock.mono();
  }

  #begin(): Series {
    const { clock, log } = this.#api;
    const warn = (error: unknown): undefined =>
      void log.warn({ directory: this.#folder.directory, error: String(error) }, 'no backup is held after deletions');
    const backup = Promise.withResolvers<Backup>();
    const series: Series = {
      backup: backup.promise,
      chosenAt: clock.mono(),
      deletedBefore: 0,
      deleted: 0,
      lastAt: clock.mono(),
    };
    backup.resolve(this.#backUp(series).catch(warn));
    this.#isProjectGone &&= !existsSync(this.#composeFile() ?? '');
    this.#series = series;
    this.#watch(series)
      .catch(warn)
      .finally(() => (this.#series = undefined));
    return series;
  }

  async #backUp(series: Series): Promise<Backup> {
    const { driver, data, clock } = this.#api;
    const signal = AbortSignal.timeout(BACKUP_WAIT_MS);
    const place = await unlessAborted(findPlace(this.#api, this.#deps, this.#folder), signal);
    const set = dataSetOf(place.holder, 0);
    const bySet = latestSeries.getOrInsert(driver, new Map());
    const other = bySet.get(set);
    const isJoined = other !== undefined && isOngoing(other, clock.mono());
    series.chosenAt = isJoined ? other.chosenAt : series.chosenAt;
    series.deletedBefore = isJoined ? other.deletedBefore + other.deleted : 0;
    bySet.set(set, series);
    if (isJoined) return await other.backup;
    const node = runningOn(this.#api, place);
    // Without tiers, each extra backup would make an older backup expire.
    const hasTiers = taskNamed(driver.peer.state(), place.holder)?.spec.backup?.tiers !== undefined;
    const begun = clock.mono();
    let fresh: ChunkId | undefined;
    if (begun >= this.#mayWaitAt) {
      if (node === undefined) await unlessAborted(saveEdits(this.#api, set), signal).catch(() => {});
      else if (hasTiers) fresh = await data.backUpNow(set, node, signal).catch(() => undefined);
      this.#mayWaitAt = begun + WAIT_SHARE * (clock.mono() - begun);
    }
    const root = fresh ?? newestBackup(driver.peer.state().dataSets.get(set))?.root;
    return root && { set, root };
  }

  async #watch(series: Series): Promise<void> {
    const { clock, driver } = this.#api;
    const backup = await series.backup;
    series.lastAt = clock.mono();
    let isHeld = false;
    let isEmptied = false;
    let counted = 0;
    while (isOngoing(series, clock.mono())) {
      await delay(POLL_MS, undefined, { ref: false });
      if (backup === undefined || isHeld) continue;
      const liveFolder = this.#folder.directory.slice(0, 1024);
      const hold = (fields: { readonly isEmptied?: true }): Promise<void> =>
        commitAndApply(
          this.#api,
          'the hold of a backup',
          holdBackup.create(metaOf(this.#api), { ...backup, liveFolder, ...fields }),
        );
      // The watch goes on after a hold for an emptied folder, because the project's deletion is the better explanation.
      isHeld = this.#hasProjectGone();
      if (isHeld) await hold({});
      const { deleted } = series;
      // Counting costs as much as deleting, so it waits for a pause, or until the series has doubled.
      const isDue = deleted > counted && (clock.mono() - series.lastAt >= POLL_MS || deleted >= 2 * counted);
      if (isHeld || isEmptied || !isDue || !clusterSupports(driver.peer.state(), EMPTIED_VERSION)) continue;
      const isMostGone = await this.#isMostGone(deleted).catch(() => undefined);
      if (isMostGone !== undefined) counted = deleted;
      isEmptied = isMostGone === true;
      if (isEmptied) await hold({ isEmptied: true });
    }
  }

  /** That of the project in whose folder this one lies. */
  #composeFile(): string | undefined {
    const { directory, stack = '' } = this.#folder;
    const file = this.#deps.fileOf(stack);
    return file?.startsWith('/') && isWithin(directory, dirname(file)) ? file : undefined;
  }

  /** True once after the Compose file has disappeared. */
  #hasProjectGone(): boolean {
    const file = this.#composeFile();
    if (file === undefined) return false;
    const wasGone = this.#isProjectGone;
    this.#isProjectGone = !existsSync(file);
    return this.#isProjectGone && !wasGone;
  }

  async #isMostGone(deleted: number): Promise<boolean> {
    if (deleted < MOST.minDeleted) return false;
    let left = 0;
    // A recursive opendir reads subdirectories synchronously, while the folder needs this agent in order to answer.
    const directories = [this.#folder.directory];
    for (const directory of directories)
      for await (const entry of await opendir(directory)) {
        if (++left * MOST.factor >= deleted) return false;
        if (entry.isDirectory()) directories.push(join(directory, entry.name));
      }
    return true;
  }
}
