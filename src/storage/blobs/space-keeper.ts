import { stat, statfs } from 'node:fs/promises';
import { dirname } from 'node:path';
import {
  type Kind,
  kindsFor,
  type Need,
  nextDespiteDelay,
  PLANNED_KINDS,
  type Reclaimable,
  without,
} from '#core/space/give-way.ts';
import { type Ledger, ledgerOf, roomFor } from '#core/space/ledger.ts';
import type { DiskSpace } from '#model/disk-space.ts';
import { hasCode, ignoreEnoent } from '#model/errors.ts';
import { LIMITS } from '#model/limits.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import type { ChunkStore, ChunkUsage } from '#ports/chunk-store.ts';
import type { Clock } from '#ports/clock.ts';
import type { Log } from '#ports/log.ts';

// Measures the ledgers of this machine's disks, and deletes what `core/space/give-way.ts` chooses.

/** Standbys stay out of space that was freed for a write until it is used, or for this long. */
const PROMISE_MS = 6 * 3_600_000;
/** Recently used chunks are collected 21 minutes after their removal, which takes a while too. */
export const DEFERRED_MS = 23 * 60_000;

/** After a refused chunk. What its writer needs in all is unknown, so more gives way each time it is refused again. */
export const NEED_OF_CHUNK: Need = { use: 'backup', bytes: 4 * LIMITS.chunkBytes };

export interface SpaceItem extends Reclaimable {
  /** It has files on the disks of these. Default: the data directory. */
  readonly dirs?: readonly string[];
  /** Its chunks could not be collected yet, and others may be on their way back. A need for which it is next waits. */
  readonly isTooRecent?: boolean;
  /** Deletes it, or its records if it has chunks. False if it is needed after all. */
  release(signal: AbortSignal): Promise<boolean>;
}

export interface SpaceSource {
  readonly kinds: readonly Kind[];
  /** In the order in which they go. */
  list(signal: AbortSignal): Promise<readonly SpaceItem[]>;
}

/** By default, the disk is that of the data directory. A directory need not exist yet. */
export type NeedAt = Need & { readonly dir?: string };

interface Dependencies {
  readonly dataDir: string;
  readonly keepFreeBytes?: number | undefined;
  readonly store: Pick<ChunkStore, 'usage'>;
  readonly collector: {
    collect(signal: AbortSignal): Promise<void>;
    noteRemoval(): void;
    pendingRelease(): { readonly bytes: number | null } | undefined;
  };
  readonly statfs?: (path: string) => Promise<DiskSpace>;
  readonly clock: Pick<Clock, 'mono'>;
  readonly log: Log;
}

interface Attempt {
  readonly need: NeedAt;
  readonly tried: Set<string>;
  isCollected: boolean;
}

interface Disk {
  readonly dev: number;
  readonly space: DiskSpace;
}

/** Subvolumes and datasets have device numbers of their own, but share their free space. */
const isSameDisk = (a: Disk, b: Disk): boolean =>
  a.dev === b.dev || (a.space.bavail > 0 && a.space.bavail === b.space.bavail);

/** Measures the nearest directory that exists. */
export async function diskAt(path: string, measure: Dependencies['statfs'] = statfs): Promise<Disk> {
  const found = await stat(path).catch(ignoreEnoent);
  return found ? { dev: found.dev, space: await measure(path) } : await diskAt(dirname(path), measure);
}

/** What a plan may count on besides the free space: on the disk, and the part of that in the chunk store. */
interface Planned {
  readonly reclaimableBytes: number;
  readonly storeBytes: number;
}

/** What the chunk store may take once that has given way. */
export function plannedBackupRoom(store: ChunkUsage, { reclaimableBytes, storeBytes }: Planned): number {
  const { freeBytes, ballastBytes, quotaBytes, usedBytes } = store;
  return Math.max(0, Math.min(freeBytes + reclaimableBytes - ballastBytes, quotaBytes - usedBytes + storeBytes));
}

export class SpaceKeeper {
  readonly #deps: Dependencies;
  readonly #sources: SpaceSource[] = [];
  /** By device. The promise is used up when the free space has fallen to `floorBytes`. */
  readonly #promises = new Map<number, { bytes: number; floorBytes: number; until: number }>();
  /** Decisions are made one at a time, each on what the one before has freed. */
  #turn: Promise<unknown> = Promise.resolve();
  #releases = 0;
  /** The chunks of released items that were used too recently to be collected. */
  #deferred: { item: Reclaimable; readonly until: number }[] = [];
  readonly #closing = new AbortController();

  constructor(deps: Dependencies) {
    this.#deps = deps;
  }

  register(source: SpaceSource): void {
    this.#sources.push(source);
  }

  stop(): void {
    this.#closing.abort();
  }

  /** Without the quota, which takes a sample of the chunk store to measure. */
  async ledger(dir = this.#deps.dataDir): Promise<Ledger> {
    const { dev, space } = await diskAt(dir, this.#deps.statfs);
    const ledger = ledgerOf(space, this.#deps.keepFreeBytes);
    return { ...ledger, promisedBytes: this.promisedBytes(dev, ledger) };
  }

  promisedBytes(dev: number, { freeBytes }: Ledger): number {
    const promise = this.#promises.get(dev);
    if (promise === undefined || this.#deps.clock.mono() >= promise.until) return 0;
    promise.bytes = Math.max(0, Math.min(promise.bytes, freeBytes - promise.floorBytes));
    return promise.bytes;
  }

  /** What could give way on a disk. It leaves out a source that fails. */
  async reclaimable(kinds: readonly Kind[], signal: AbortSignal, dir = this.#deps.dataDir): Promise<SpaceItem[]> {
    const { dataDir, statfs, log } = this.#deps;
    const sources = this.#sources.filter((source) => source.kinds.some((kind) => kinds.includes(kind)));
    const onError = (error: unknown): SpaceItem[] => {
      log.debug({ error: String(error) }, 'what could give way was not listed');
      return [];
    };
    const items = (await Promise.all(sources.map((source) => source.list(signal).catch(onError)))).flat();
    const paths = [...new Set([dir, ...items.flatMap(({ dirs = [dataDir] }) => dirs)])];
    const disks = await Promise.all(paths.map((path) => diskAt(path, statfs).catch(() => undefined)));
    const here = new Set(paths.filter((_, i) => disks[0] && disks[i] && isSameDisk(disks[0], disks[i])));
    return items.filter(({ kind, dirs = [dataDir] }) => kinds.includes(kind) && dirs.some((path) => here.has(path)));
  }

  async planned(dir?: string): Promise<Planned> {
    const items = await this.reclaimable(PLANNED_KINDS, this.#closing.signal, dir);
    const { freeBytes, quotaLeftBytes = 0 } = without({ sizeBytes: 0, freeBytes: 0, quotaLeftBytes: 0 }, items);
    return { reclaimableBytes: freeBytes, storeBytes: quotaLeftBytes };
  }

  /**
   * Lets things give way until the need fits. Returns whether it does, or will once their space is back. It rejects only if `signal`
   * aborts: after any other failure, the caller's own check or write reports the shortage.
   */
  async makeRoom(need: NeedAt, signal: AbortSignal): Promise<boolean> {
    const attempt: Attempt = { need, tried: new Set(), isCollected: false };
    try {
      if (this.#sources.length === 0) return false;
      if (roomFor(need.use, await this.#ledgerFor(need, signal)) >= need.bytes) return true;
      for (;;) {
        const step = this.#turn.then(() => this.#step(attempt));
        this.#turn = step.catch(() => {});
        const next = await unlessAborted(step, signal);
        if (next === 'enough' || next === 'nothing') return next === 'enough';
        // Outside the turn, because it can take hours.
        if (next !== 'again') await this.#release(next, signal);
      }
    } catch (error) {
      signal.throwIfAborted();
      this.#deps.log.debug({ error: String(error) }, 'no room was made');
      return false;
    }
  }

  /** Repeats `work` for as long as it fails for lack of space, and something has given way since it began. */
  async retrying<T>(work: () => Promise<T>, needs: () => Promise<readonly NeedAt[]>, signal: AbortSignal): Promise<T> {
    for (;;) {
      const releases = this.#releases;
      try {
        return await work();
      } catch (error) {
        if (!hasCode(error, 'disk_full') && !hasCode((error as Error | undefined)?.cause, 'disk_full')) throw error;
        for (const need of await needs().catch(() => [])) await this.makeRoom(need, signal);
        if (this.#releases === releases) throw error;
      }
    }
  }

  async #ledgerFor({ use, dir }: NeedAt, signal: AbortSignal): Promise<Ledger> {
    const ledger = await this.ledger(dir);
    if (use !== 'backup') return ledger;
    const { quotaBytes, usedBytes } = await this.#deps.store.usage(signal);
    return { ...ledger, quotaLeftBytes: quotaBytes - usedBytes };
  }

  /** A caller that stops waiting does not interrupt this. A surplus copy is returned instead of released. */
  async #step(attempt: Attempt): Promise<SpaceItem | 'again' | 'enough' | 'nothing'> {
    const { dataDir, collector, statfs, clock } = this.#deps;
    const [{ need, tried }, { signal }] = [attempt, this.#closing];
    const keyOf = ({ kind, id }: SpaceItem): string => `${kind} ${id}`;
    const items = (await this.reclaimable(kindsFor(need), signal, need.dir)).filter((item) => !tried.has(keyOf(item)));
    this.#deferred = this.#deferred.filter(({ until }) => clock.mono() < until);
    const [disk, storeDisk] = await Promise.all([diskAt(need.dir ?? dataDir, statfs), diskAt(dataDir, statfs)]);
    const deferred = isSameDisk(disk, storeDisk) ? this.#deferred.map(({ item }) => item) : [];
    const next = nextDespiteDelay(await this.#ledgerFor(need, signal), need, items, deferred);
    if (typeof next === 'string') return next;
    if (next.isTooRecent && (need.use === 'backup' || next.bytes === next.storeBytes)) return 'enough';
    if (next.storeBytes !== undefined && !attempt.isCollected) {
      // Garbage goes before any backup.
      attempt.isCollected = true;
      await collector.collect(signal);
      return 'again';
    }
    tried.add(keyOf(next));
    if (next.kind === 'surplus-copy') return next;
    await this.#release(next, signal);
    if (next.kind === 'standby') {
      const floorBytes = (await this.ledger(need.dir)).freeBytes - need.bytes;
      this.#promises.set(disk.dev, { bytes: need.bytes, floorBytes, until: clock.mono() + PROMISE_MS });
    }
    return 'again';
  }

  async #release(item: SpaceItem, signal: AbortSignal): Promise<void> {
    const { collector, clock } = this.#deps;
    const pendingBefore = collector.pendingRelease()?.bytes ?? 0;
    if (!(await item.release(signal))) return;
    this.#releases++;
    const { kind, id, storeBytes = 0 } = item;
    if (storeBytes === 0) return;
    const chunksOf = (bytes: number): Reclaimable => ({ kind, id, bytes, storeBytes: bytes });
    // The estimate stands until a collection has counted them.
    const deferred = { item: chunksOf(storeBytes), until: clock.mono() + DEFERRED_MS };
    this.#deferred.push(deferred);
    collector.noteRemoval();
    await collector.collect(signal);
    const { bytes } = collector.pendingRelease() ?? { bytes: 0 };
    if (bytes !== null) deferred.item = chunksOf(Math.max(0, bytes - pendingBefore));
  }
}
