import { rm } from 'node:fs/promises';
import { availableParallelism } from 'node:os';
import { join } from 'node:path';
import type { ChunkFilesOptions } from '../../storage/chunks/chunk-files.ts';
import { openChunkStore } from '../../storage/chunks/chunk-store.ts';
import { steadyTime } from '../../storage/chunks/steady-time.ts';
import { directListen } from '../../storage/transfer/direct-server.ts';
import { openLocalData } from '../../adapters/data-dir/local-data.ts';
import { openDirectoryTrees } from '../../storage/snapshots/directory-trees.ts';
import { type ChunkExchange, createChunkExchange, METHOD_DIRECT } from '../../storage/transfer/chunk-exchange.ts';
import { createDirectChannel } from '../../storage/transfer/direct-channel.ts';
import { createBackupScheduler, type BackupScheduler } from './service/backup-scheduler.ts';
import { createBackupCoverage } from './service/backup-coverage.ts';
import { createRestoreReporter } from './service/restore-reporter.ts';
import { InitialTransfers } from '../../storage/blobs/initial-transfers.ts';
import type { BackupContext, ChunkUser } from './service/context.ts';
import { refetchingTrees } from '../../storage/blobs/refetch-damaged.ts';
import { ReuseChecks } from './service/reused-data.ts';
import { createSetLocks } from './service/set-locks.ts';
import { startLiveChecks } from './service/live-check.ts';
import { startMaintenance } from './service/maintenance.ts';
import { type AgentDrills, openDrills } from './service/start-drills.ts';
import type { FeatureService } from '../../services/feature-service.ts';
import type { FeatureContext } from '../context.ts';
import type { ImageService } from '../images/start.ts';
import { backupRoutes } from './routes/index.ts';
import { runPrefetches } from './service/prefetch.ts';
import { createRemoteData, type RemoteData } from './service/remote-data.ts';
import { enforceAllowList } from '../host-access/enforce.ts';
import type { SecretService } from '../secrets/service.ts';

export interface BackupService extends FeatureService {
  readonly ctx: BackupContext;
  readonly scheduler: BackupScheduler;
  readonly exchange: ChunkExchange;
  readonly drills: AgentDrills;
  readonly remote: RemoteData;
  /** For opening the chunk store on another thread. */
  readonly chunkOptions: ChunkFilesOptions;
  readonly chunkUsers: ChunkUser[];
}

/** Starts this machine's backup service. The worker threads start when there is data. */
export async function createBackupService(
  deps: FeatureContext,
  images: ImageService,
  secrets: SecretService,
): Promise<BackupService> {
  const { dataDir, clusterId, dataKeys, driver, transport, clock, log } = deps;
  const settings = deps.settings.data;
  const dir = join(dataDir, 'chunks');
  const chunks = {
    dir,
    steadyMs: steadyTime(dir),
    dataKeys,
    quotaBytes: settings.quotaBytes || null,
    ballastBytes: settings.keepFreeBytes || null,
  };
  const scratchDir = join(dataDir, 'scratch');
  await rm(scratchDir, { recursive: true, force: true });
  const store = openChunkStore({ ...chunks, direct: directListen(deps.settings.listen, 1) });
  const trees = openDirectoryTrees({
    dir: join(dataDir, 'trees'),
    chunks,
    captures: 1,
    restorers: availableParallelism(),
  });
  const direct = createDirectChannel({ transport, chunks: store, clock, method: METHOD_DIRECT, log });
  const exchange = createChunkExchange({ transport, store, trees, clock, direct });
  const chunkUsers: ChunkUser[] = [];
  const ctx: BackupContext = {
    chunkUsers,
    peer: driver.peer,
    propose: driver.propose,
    runtime: deps.runtime,
    store,
    exchange,
    trees: refetchingTrees({ peer: driver.peer, exchange, store, trees, log }),
    reuse: new ReuseChecks(),
    local: await openLocalData(dataDir, log),
    locks: createSetLocks(),
    newcomers: new InitialTransfers(),
    unconfirmed: new Map(),
    trials: new Map(),
    scratchDir,
    standbyBytes: settings.standbyBytes,
    clock,
    log,
  };
  const closing = new AbortController();
  const coverage = createBackupCoverage(ctx, transport);
  const scheduler = createBackupScheduler(ctx, createRestoreReporter(ctx, coverage, closing.signal));
  const current = async (): Promise<boolean> => (await driver.readCurrent()).ok;
  const maintenance = startMaintenance(ctx, { current, isBackingUp: scheduler.isBackingUp });
  const liveChecks = startLiveChecks(ctx, scheduler, current);
  const drills = openDrills({
    dataDir,
    clusterId,
    ctx,
    current,
    boot: deps.supervisor,
    withAccess: async (replica, work) =>
      secrets.withSecrets({ ...replica, spec: await enforceAllowList(replica.spec, deps.settings.allow) }, work),
    bringImage: (spec, signal) => images.tasks.fetch(spec, signal),
  });
  const remote = createRemoteData({ ctx, scheduler, drills, transport, current });
  deps.notices.subscribe(({ type }) => {
    if (type === 'replicas-changed' || type === 'tasks-changed') scheduler.replicasChanged();
  });
  runPrefetches(deps, remote);
  return {
    ctx,
    scheduler,
    exchange,
    drills,
    remote,
    chunkOptions: chunks,
    chunkUsers,
    routes: (app, api) => backupRoutes(app, { ...api, data: { ...remote, ctx } }),
    onRequest: (method, payload, signal, from) =>
      exchange.onRequest(method, payload, signal) ??
      remote.onRequest(method, payload, signal) ??
      coverage.onRequest(method, payload, from),
    onStream: exchange.onStream,
    stop: async () => {
      closing.abort();
      await Promise.all([scheduler.stop(), maintenance.stop(), liveChecks.stop(), drills.stop()]);
      await trees.close();
      await store.close();
    },
  };
}
