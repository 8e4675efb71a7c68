import { lstat, opendir } from 'node:fs/promises';
import { basename, join } from 'node:path';
import { localDataIn } from '#adapters/data-dir/local-data.ts';
import { runsOn } from '#core/backup/recovery-estimate.ts';
import type { LocalStamp } from '#core/backup/start.ts';
import { GIVE_WAY_ORDER } from '#core/space/give-way.ts';
import { reserveFor } from '#core/space/ledger.ts';
import { replicatedVolumes } from '#core/state/replicated-volumes.ts';
import { trashOn } from '#core/state/trash.ts';
import type { ClusterState } from '#core/state/types.ts';
import { backupOf, type DataSetId, dataSetOf, newestBackup, snapshotsOf } from '#model/backups.ts';
import type { NodeId } from '#model/ids.ts';
import { plannedBackupRoom } from '#storage/blobs/space-keeper.ts';
import type { BlobService } from '#storage/blobs/types.ts';
import type { FeatureContext } from '#features/context.ts';
import { ownMounts } from '#model/task-mounts.ts';
import { type DataSetUsage, type DiskUsage, MAX_LISTED_SETS } from './schemas.ts';

// Reports what uses this machine's disk. Tasks' files and chunks are never listed: their sizes come from the records and from a sample.

/** The limit of one walk. */
const MAX_ENTRIES = 10_000;
const REUSE_MS = 60_000;
/** What thinning would free takes too long to measure for a listing. */
const LISTED_KINDS = GIVE_WAY_ORDER.filter((kind) => kind !== 'history');
const ENGINE_TIMEOUT_MS = 4_000;
/** An older engine cannot report its images without walking all volumes too. */
const ENGINE_API_VERSION = 1.42;
const LOGS = ['logs', 'job-logs', 'peer.log', 'peer.log.1'];
/** These are counted in another way, or have mount points, which can hang. */
const NOT_WALKED = ['chunks', 'replicated', 'volumes', 'work', 'branches', 'mounts', 'run', 'stack-copies'];

export interface UsageSources {
  readonly blobs: Pick<BlobService, 'usage' | 'pendingRelease' | 'space'>;
  /** The copies of replicated volumes on this disk. */
  copies(): Promise<readonly { readonly set: DataSetId | undefined; readonly dir: string }[]>;
}

type Amounts = Omit<DataSetUsage, 'id'>;
const NOTHING: Amounts = {
  liveBytes: 0,
  volumeBytes: 0,
  unmeasuredVolumes: 0,
  backupBytes: 0,
  standbyBytes: 0,
  branchBytes: 0,
};

export function createUsageReport(ctx: FeatureContext, sources: UsageSources): () => Promise<DiskUsage> {
  const { dataDir, driver, clock, log } = ctx;
  let slow: { readonly at: number; readonly figures: ReturnType<typeof measureRest> } | undefined;

  return async () => {
    if (slow === undefined || clock.mono() - slow.at > REUSE_MS) slow = { at: clock.mono(), figures: measureRest(ctx) };
    const { at, figures } = slow;
    const { space } = sources.blobs;
    const [ledger, planned, items, store, stamps, copies] = await Promise.all([
      space.ledger(),
      space.planned(),
      space.reclaimable(LISTED_KINDS, AbortSignal.timeout(ENGINE_TIMEOUT_MS)),
      sources.blobs.usage(new AbortController().signal),
      localDataIn(dataDir, log).stamps(),
      sources.copies(),
    ]);
    const entries = [...recordedAmounts(driver.peer.state(), driver.peer.self, stamps)];
    const trash = trashOn(driver.peer.state(), driver.peer.self);
    const trashedIds = new Set(trash.flatMap(({ volumeIds }) => volumeIds));
    let trashedCopyBytes = 0;
    for (const { set = '(unknown)', dir } of copies) {
      const { bytes } = await walk([dir]);
      if (trashedIds.has(basename(dir))) trashedCopyBytes += bytes;
      else entries.push([set, { liveBytes: bytes }]);
    }
    const dataSets = [...Map.groupBy(entries, ([id]) => id)].map(([id, own]) => ({ id, ...sum(own) }));
    const total = sum(entries);
    const freeing = sources.blobs.pendingRelease() ?? null;
    const storedBytes = Math.max(0, store.usedBytes - (freeing?.bytes ?? 0));
    // The records count chunks before compression, so the trash gets no more than its share of the store.
    const recordedBytes = trash.reduce((bytes, { backupBytes }) => bytes + backupBytes, 0);
    const scale = Math.min(1, storedBytes / (recordedBytes + total.backupBytes + total.branchBytes || 1));
    const trashedChunkBytes = Math.floor(scale * recordedBytes);
    const branchBytes = Math.min(total.branchBytes, storedBytes - trashedChunkBytes);
    return {
      sizeBytes: ledger.sizeBytes,
      freeBytes: ledger.freeBytes,
      backupRoomBytes: store.availableBytes,
      keepFreeBytes: Math.round(reserveFor('backup', ledger)),
      promisedBytes: ledger.promisedBytes ?? 0,
      reclaimableBytes: planned.reclaimableBytes,
      plannedBackupRoomBytes: plannedBackupRoom(store, planned),
      givesWay: LISTED_KINDS.map((kind) => ({
        kind,
        bytes: items.reduce((bytes, item) => bytes + (item.kind === kind && !item.isFreeing ? item.bytes : 0), 0),
      })).filter(({ bytes }) => bytes > 0),
      ...total,
      backupBytes: storedBytes - trashedChunkBytes - branchBytes,
      trashBytes: trashedChunkBytes + trashedCopyBytes,
      branchBytes,
      ...(await figures),
      ageMs: Math.round(clock.mono() - at),
      freeing,
      dataSets: dataSets.sort((a, b) => sizeOf(b) - sizeOf(a)).slice(0, MAX_LISTED_SETS),
    };
  };
}

type Entry = readonly [set: string, Partial<Amounts>];

function sum(entries: readonly Entry[]): Amounts {
  const total = { ...NOTHING };
  for (const [, amounts] of entries)
    for (const field of Object.keys(amounts) as (keyof Amounts)[]) total[field] += amounts[field] ?? 0;
  return total;
}

const sizeOf = (one: Amounts): number =>
  one.liveBytes + one.volumeBytes + one.backupBytes + one.standbyBytes + one.branchBytes;

function* recordedAmounts(state: ClusterState, self: NodeId, stamps: readonly LocalStamp[]): Generator<Entry> {
  for (const id of state.dataSetsByHolder.get(self) ?? []) {
    const set = state.dataSets.get(id);
    const backups = set?.backups ?? [];
    const branches = snapshotsOf(set).slice(backups.length);
    const [oldest, ...later] = backups.filter(({ holders }) => holders.includes(self));
    if (oldest) yield [id, { backupBytes: later.reduce((bytes, { newBytes }) => bytes + newBytes, oldest.sizeBytes) }];
    for (const { holders, newBytes } of branches) if (holders.includes(self)) yield [id, { branchBytes: newBytes }];
  }
  const measured = new Set<DataSetId>();
  for (const { set: id, root, partial } of stamps) {
    const set = state.dataSets.get(id);
    const backup = (root && backupOf(set, root)) || newestBackup(set);
    if (set === undefined || backup === undefined) continue;
    measured.add(id);
    const isStandby = partial === true || (runsOn(state, set) ?? self) !== self;
    yield [id, isStandby ? { standbyBytes: backup.sizeBytes } : { volumeBytes: backup.sizeBytes }];
  }
  for (const { spec, slots } of state.tasks.values())
    for (const { slot, state: slotState } of ownMounts(spec).length > 0 && spec.group === undefined ? slots : []) {
      const id = dataSetOf(spec.name, slot);
      const isCounted = measured.has(id) || replicatedVolumes.get(state, id) !== undefined;
      if (slotState.kind === 'assigned' && slotState.node === self && !isCounted) yield [id, { unmeasuredVolumes: 1 }];
    }
}

async function measureRest({ dataDir, runtime, log }: FeatureContext) {
  const paths = (names: readonly string[]): string[] => names.map((name) => join(dataDir, name));
  const [logs, other, imageBytes] = await Promise.all([
    walk(paths(LOGS)),
    walk([dataDir], paths([...LOGS, ...NOT_WALKED])),
    runtime('docker') === undefined
      ? 0
      : engineImageBytes().catch((error: unknown) => {
          log.debug({ error: String(error) }, 'the engine did not report the size of its images');
          return null;
        }),
  ]);
  return { imageBytes, logBytes: logs.bytes, otherBytes: other.bytes, isPartial: logs.isPartial || other.isPartial };
}

async function engineImageBytes(): Promise<number | null> {
  const { EngineApi } = await import('#adapters/docker/engine-api.ts');
  const [engine, call] = [new EngineApi(), { method: 'GET', signal: AbortSignal.timeout(ENGINE_TIMEOUT_MS) } as const];
  const { ApiVersion } = await engine.call<{ ApiVersion: string }>({ ...call, path: '/version' });
  if (!(Number(ApiVersion) >= ENGINE_API_VERSION)) return null;
  const usage = await engine.call<{ LayersSize?: number; ImageUsage?: { TotalSize?: number } }>({
    ...call,
    path: '/system/df',
    query: { type: 'image' },
  });
  return usage.LayersSize ?? usage.ImageUsage?.TotalSize ?? null;
}

/** Adds up the allocated blocks, breadth first. It skips what vanishes or cannot be read. */
export async function walk(roots: readonly string[], skipped: readonly string[] = []) {
  const paths = [...roots];
  let [bytes, isPartial] = [0, false];
  for (const path of paths)
    try {
      const found = await lstat(path);
      bytes += found.blocks * 512;
      for await (const { name } of found.isDirectory() && !isPartial ? await opendir(path) : []) {
        isPartial = paths.length >= MAX_ENTRIES;
        if (isPartial) break;
        if (!skipped.includes(join(path, name))) paths.push(join(path, name));
      }
    } catch {}
  return { bytes, isPartial };
}
