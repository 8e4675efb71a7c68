import { statfs } from 'node:fs/promises';
import { isUnderPressure } from '#adapters/host/pressure.ts';
import { withDeferredStamps } from '#adapters/data-dir/deferred-stamps.ts';
import { openLocalData } from '#adapters/data-dir/local-data.ts';
import type { ReadingBudget } from '#core/backup/reading-budget.ts';
import type { DataSetId } from '#model/backups.ts';
import type { DataHooks } from '#ports/replica-hooks.ts';
import type { TaskBackups } from '#ports/task-backups.ts';
import type { AgentBlobs } from '#storage/blobs/open-blobs.ts';
import { backupRoutes } from './routes/index.ts';
import { BackgroundGate } from './service/background-gate.ts';
import { createBackupScheduler } from './service/backup-scheduler.ts';
import { backupBlobUser } from './service/blob-user.ts';
import { deletedFilesOfRemoved } from './service/deleted-files.ts';
import { dataDirectoryPaths, resolveLocalLinks } from '#features/applications/host-access/service.ts';
import { startHostPathBackups } from './service/host-paths/scheduler.ts';
import { groupWriters } from './service/group-writers.ts';
import { createStackInstants, type StackInstants } from './service/instants/stack-instants.ts';
import { createBackupCoverage } from './service/backup-coverage.ts';
import { createLiveSnapshots, type TakeLiveSnapshot } from './service/live-snapshots.ts';
import { createRestoreReporter } from './service/restore-reporter.ts';
import type { BackupContext, MountedVolumes } from './service/context.ts';
import { createVolumeData, type VolumeData } from './service/volume-data.ts';
import { ReuseChecks } from './service/reuse-checks.ts';
import { createSetLocks, type SetLocks } from './service/set-locks.ts';
import { UnconfirmedBackups } from './service/unconfirmed-backups.ts';
import { type RunningPart, withRunningPart } from './service/running-data.ts';
import { openReadingBudget } from './service/saved-checks.ts';
import { createStoredFiles, type OpenStoredFiles } from './service/stored-files.ts';
import { hasLastBackup } from './service/save-stopped.ts';
import { startLiveChecks } from './service/live-check.ts';
import { startMaintenance } from './service/maintenance.ts';
import { standbyFacts } from './service/standby-status.ts';
import { type AgentDrills, type DrillDeps, openDrills } from './service/start-drills.ts';
import type { ApiContext } from '#services/api/context.ts';
import { resumeAbandoned } from '#services/api/replace-data.ts';
import { startRounds } from '#services/rounds.ts';
import type { FeatureService } from '#services/feature-service.ts';
import type { FeatureContext } from '#features/context.ts';
import type { StackLookups } from './routes/context.ts';
import { watchRemovals } from './service/removals.ts';
import { runPrefetches } from './service/prefetch.ts';
import { moveForShutdown } from './service/shutdown.ts';
import { createRemoteData, type RemoteData } from './service/remote-data.ts';

export { expectMountedVolumes } from './routes/restore-slot.ts';
export { backUpSlot, pinBackup } from './routes/backup-now.ts';
export { refreshNewest } from './routes/files.ts';
export { importIntoSlot } from './routes/import-slot.ts';
export {
  graftOntoNewest,
  newestIn,
  partsIn,
  planOnNewest,
  storeCopies,
  type WriterContext,
} from './service/import-files.ts';
export { type PresentFiles, readPresentFiles, withPresentFiles } from './service/present-files.ts';
export { VolumeParam } from './routes/volumes.ts';
export type { RunningPart, StackLookups, TakeLiveSnapshot };
export type { MountedVolumes } from './service/context.ts';
export type { VolumeData } from './service/volume-data.ts';
export type { AgentDrills } from './service/start-drills.ts';

/** A crash repeats the background reading of at most this time. */
const SAVE_CHECKS_MS = 600_000;

export interface BackupService extends FeatureService {
  /** Shared by all background checks of this machine. */
  readonly budget: ReadingBudget;
  readonly space: AgentBlobs['space'];
  readonly drills: AgentDrills;
  readonly remote: RemoteData & TaskBackups;
  /** Counts the comparisons of local data with its backup, for the metrics. */
  readonly dataChecks: ReuseChecks['counts'];
  /** Restores a replica's data before its start, and backs it up after its stop. */
  readonly hooks: DataHooks;
  /** Copies the data of this machine's replicas while they run, and moves those that can move. Never throws. */
  moveForShutdown(signal: AbortSignal, isAlone?: boolean): Promise<void>;
  readonly volumeData: VolumeData;
  readonly takeLiveSnapshot: TakeLiveSnapshot;
  readonly groupWriters: Pick<ReturnType<typeof groupWriters>, 'start' | 'untilStopped'>;
  /** Takes a data set's lock, cancelling background work that holds it. */
  readonly withLock: SetLocks['urgent'];
  /** The same, but a start or a final backup cancels `work` in turn. */
  readonly withYieldingLock: SetLocks['soon'];
  readonly openStoredFiles: OpenStoredFiles;
  /** Runs `work` on a part of the data of a replica that runs here. Undefined if it does not, or files cannot be added to it. */
  withRunningPart<T>(
    set: DataSetId,
    part: string,
    signal: AbortSignal,
    work: (part: RunningPart) => Promise<T>,
  ): Promise<T | undefined>;
  /** Whether a backup has everything that the slot's stopped replica wrote on this machine. */
  isSaved(set: DataSetId): Promise<boolean>;
  /** Waits for a data set's lock instead. A restore or a final backup cancels the work. */
  readonly betweenBackups: SetLocks['run'];
  /** Neither waits for a backup nor cancels one, but never overlaps a start or a restore. */
  readonly besideBackups: SetLocks['beside'];
}

export async function createBackupService(
  deps: FeatureContext,
  blobs: AgentBlobs,
  drillDeps: DrillDeps,
  volumes: MountedVolumes,
  stacks: StackLookups,
  /** The directories of off-site targets. */
  targetDirectories: () => string[],
): Promise<BackupService> {
  const { dataDir, driver, transport, clock, log } = deps;
  const { budget, save } = await openReadingBudget(dataDir);
  const onUnsaved = (error: unknown): void => log.debug({ error: String(error) }, 'progress of checks not saved');
  const saving = startRounds({ clock, pauseMs: SAVE_CHECKS_MS }, save, onUnsaved);
  const ctx: BackupContext = {
    budget,
    peer: driver.peer,
    propose: driver.propose,
    catchUp: async () => (await driver.readCurrent()).ok,
    runtime: deps.runtime,
    blobs,
    trees: blobs.trees,
    reuse: new ReuseChecks(),
    local: withDeferredStamps(await openLocalData(dataDir, log)),
    volumes,
    locks: createSetLocks(),
    gate: new BackgroundGate({
      clock,
      isUnderPressure,
      memoryBytes: () => driver.peer.facts().get(driver.peer.self)?.resources.memoryBytes,
      isBackingUp: (): boolean => scheduler.isBackingUp(),
    }),
    unconfirmed: new UnconfirmedBackups(),
    trials: new Map(),
    progress: new Map(),
    standbyBytes: deps.settings.data.standbyBytes,
    disk: { keepFreeBytes: deps.settings.data.keepFreeBytes, statfs },
    clock,
    log,
  };
  const closing = new AbortController();
  const coverage = createBackupCoverage(ctx, transport);
  const reporter = createRestoreReporter(ctx, coverage, closing.signal);
  let instants: StackInstants | undefined;
  const scheduler = createBackupScheduler(ctx, reporter, (set) => instants?.lead(set));
  blobs.register(backupBlobUser(ctx, scheduler.backingUpSince));
  const maintenance = startMaintenance(ctx);
  const liveChecks = startLiveChecks(ctx, scheduler);
  const drills = openDrills(deps, ctx, drillDeps);
  const hostPaths = startHostPathBackups(ctx, async () => ({
    self: driver.peer.self,
    allowList: deps.allowList,
    ownDirectories: [
      ...(await dataDirectoryPaths(dataDir)),
      ...(await Promise.all(targetDirectories().map(resolveLocalLinks))),
    ],
  }));
  const remote: BackupService['remote'] = {
    ...createRemoteData({ ctx, dataDir, scheduler, hostPaths, drills, coverage, transport }),
    takeInstant: async (stack, isManual) => (await instants?.take(stack, isManual)) ?? { roots: new Map() },
  };
  deps.notices.subscribe(({ type }) => {
    if (type === 'replicas-changed' || type === 'tasks-changed') scheduler.replicasChanged();
  });
  watchRemovals(deps.notices, ctx);
  runPrefetches(deps, remote);
  const started = Promise.withResolvers<ApiContext>();
  return {
    budget,
    space: blobs.space,
    drills,
    remote,
    dataChecks: ctx.reuse.counts,
    hooks: scheduler,
    moveForShutdown: async (signal, isAlone) => await moveForShutdown(await started.promise, signal, isAlone),
    volumeData: createVolumeData(ctx, scheduler, reporter),
    takeLiveSnapshot: createLiveSnapshots(ctx, scheduler, dataDir),
    groupWriters: groupWriters(ctx),
    withLock: ctx.locks.urgent,
    withYieldingLock: ctx.locks.soon,
    openStoredFiles: createStoredFiles(ctx, closing.signal),
    withRunningPart: (...args) => withRunningPart(ctx, ...args),
    // A replicated volume's stamp cannot be read once it is unmounted.
    isSaved: async (set) => scheduler.wasSavedAtStop(set) || (await hasLastBackup(ctx, set)),
    betweenBackups: ctx.locks.run,
    besideBackups: ctx.locks.beside,
    views: { problemFields: () => deletedFilesOfRemoved(driver.peer.state()) },
    standbys: () => standbyFacts(ctx),
    routes: (app, api) => backupRoutes(app, { ...api, ...stacks, blobs, data: { ...remote, ctx } }),
    onRequest: (method, payload, signal, from) =>
      remote.onRequest(method, payload, signal) ??
      coverage.onRequest(method, payload, from) ??
      instants?.onRequest(method, payload, from),
    start: (api) => {
      started.resolve(api);
      instants = createStackInstants(api, transport, scheduler);
      return resumeAbandoned(api, closing.signal);
    },
    stop: async () => {
      closing.abort();
      await Promise.all([scheduler, hostPaths, maintenance, liveChecks, drills, saving].map((one) => one.stop()));
      await save().catch(onUnsaved);
    },
  };
}
