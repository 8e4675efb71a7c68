import type { DesiredReplica } from '#core/reconcile/types.ts';
import type { KeptLogs } from '#ports/kept-logs.ts';
import type { DataHooks } from '#ports/replica-hooks.ts';
import type { FeatureService } from '#services/feature-service.ts';
import { openBlobs } from '#storage/blobs/open-blobs.ts';
import { createAccessService, isLocalRequest, type StackLookups } from './cluster/api-access/service.ts';
import { createAdoptService } from './applications/adopt/service.ts';
import { type BackupService, createBackupService } from './data/backup/service.ts';
import { createCapacityService } from './cluster/capacity/service.ts';
import { createCodeService } from './compute/code-runs/service.ts';
import { createChainService } from './compute/chains/service.ts';
import { createStackUpdateService } from './applications/stack-updates/service.ts';
import { createCopyDataService, createStackCopyService, withCopyRoot } from './applications/stack-copies/service.ts';
import { createStrategyService, exportNeeds, ownersOf } from './compute/strategies/service.ts';
import type { FeatureContext } from './context.ts';
import { createDiskService } from './data/disk-space/service.ts';
import { createDomainService, publishedPageOf } from './network/https-domains/service.ts';
import { createExportService } from './data/export/service.ts';
import { createGitService } from './applications/git/service.ts';
import { createImageService, type ImageService } from './applications/images/service.ts';
import { SidecarService } from './network/sidecar/service.ts';
import { seedPrefix } from './data/project-volumes/document.ts';
import { createMountService } from './data/project-volumes/service.ts';
import {
  createReplicationService,
  localCopies,
  openMountedVolumes,
  type ReplicationService,
} from './data/replication/service.ts';
import { createRolloutService } from './applications/rolling-updates/service.ts';
import { dataOwnersOf, isStackData, movedVolumes, stacks } from './applications/compose/model.ts';
import { createComposeService, createOneOffService } from './applications/compose/service.ts';
import { withSlotHostname } from './applications/container-tools/core.ts';
import { createContainerService } from './applications/container-tools/service.ts';
import { createHostAccessService, type HostAccessService } from './applications/host-access/service.ts';
import { hasSecret, SECRET_TABLES } from './applications/secrets/model.ts';
import { createSecretService, secretValue } from './applications/secrets/service.ts';
import { createJobFilesService } from './compute/job-files/service.ts';
import { createJobService } from './compute/jobs/service.ts';
import { createKeyService } from './cluster/key-rotation/service.ts';
import { createLiveFolderService } from './data/live-folders/service.ts';
import { createLogService } from './monitoring/logs/service.ts';
import { createDiagnosticsService } from './monitoring/bug-reports/service.ts';
import { createMachineService } from './monitoring/machine-health/service.ts';
import { createNetworkService, createReachabilityService } from './network/service-network/service.ts';
import { createLiveRestoreService, createOffsiteService } from './data/offsite/service.ts';
import { createOutageService } from './monitoring/outages/service.ts';
import { createWebService } from './monitoring/web-page/service.ts';
import { createPairingService } from './cluster/join-codes/service.ts';
import { createPowerService } from './cluster/reboots/service.ts';
import { createTelemetryService } from './monitoring/telemetry/service.ts';
import { createTieBreakerService } from './cluster/tie-breaker/service.ts';
import { createTrashService } from './data/trash/service.ts';
import { createUpgradeService } from './cluster/peer-upgrades/service.ts';
import { createFileService } from './data/backup-files/service.ts';
import { createWebhookService } from './monitoring/alerts/service.ts';
import { createWhatIfService } from './monitoring/what-if/service.ts';
import { createSocketViewService } from './applications/docker-socket/service.ts';
import { createOperationService } from './monitoring/long-operations/service.ts';

export interface FeatureServices {
  /** These also implement ports of the kernel. */
  readonly images: ImageService;
  readonly backup: BackupService;
  readonly replication: ReplicationService;
  readonly dataHooks: DataHooks;
  readonly hostAccess: HostAccessService;
  readonly logs: KeptLogs;
  /** In start order, which is also the order of their pre-start hooks. */
  readonly all: readonly FeatureService[];
}

const STACK_LOOKUPS: StackLookups = {
  stacks: (state) => stacks.all(state),
  secret: (state, kind, name) => SECRET_TABLES[kind].get(state, name),
  seedPrefix,
};

/** Every feature's service. One that needs another gets it as an argument. */
export async function createFeatureServices(ctx: FeatureContext): Promise<FeatureServices> {
  const { driver } = ctx;
  // First, since it notes the records as the last run left them.
  const machine = createMachineService(ctx);
  const blobs = await openBlobs({ ...ctx, peer: driver.peer, isCurrent: async () => (await driver.readCurrent()).ok });
  const hostAccess = createHostAccessService(ctx, isLocalRequest, (name) =>
    secretValue(driver.peer.state(), ctx.dataKeys, 'secret', name),
  );
  const secrets = createSecretService(ctx);
  const images = createImageService(ctx, blobs, secrets.registryLogin);
  const volumes = await openMountedVolumes(ctx);
  const backup = await createBackupService(
    ctx,
    blobs,
    {
      bringImage: (spec, signal) => images.tasks.fetch(spec, signal),
      withAccess: async (replica, work) => {
        const spec = await hostAccess.provide(replica.spec);
        return await secrets.withSecrets(withSlotHostname(driver.peer.state(), { ...replica, spec }), work);
      },
    },
    volumes,
    { isStackData, movedVolumes },
  );
  const replication = createReplicationService(ctx, volumes, backup);
  const offsite = createOffsiteService(ctx, blobs);
  const copyData = createCopyDataService(ctx, blobs, offsite.reader);
  const withDataRoot = (replica: DesiredReplica) => withCopyRoot(ctx.dataDir, replication.withActiveRoot(replica));
  const copies = createStackCopyService(ctx, { blobs, offsite: offsite.reader, machine: copyData });
  const mounts = createMountService(
    ctx,
    blobs,
    { ...backup, hooks: replication.hooks },
    { dataOwnersOf, isStackData, movedVolumes },
    withDataRoot,
  );
  const network = await createNetworkService(ctx);
  const outages = createOutageService(ctx, network.isRouted);
  const logs = createLogService(ctx);
  const jobFiles = createJobFilesService(ctx, blobs, withDataRoot);
  const telemetry = createTelemetryService(ctx);
  const capacity = createCapacityService(ctx);
  const chains = createChainService(ctx, telemetry);
  const sidecar = new SidecarService(ctx, (chain) => chains.localEntry(chain), network.closedPorts);
  const domains = createDomainService(ctx, { images, directory: network.directory, dns: () => sidecar.localServer() });
  const all: FeatureService[] = [
    ctx.fast,
    createAccessService(ctx, STACK_LOOKUPS, publishedPageOf(ctx)),
    createDiskService(ctx, { blobs, copies: () => localCopies(ctx.dataDir) }),
    telemetry,
    logs,
    capacity,
    createWebhookService(ctx, capacity.report),
    outages,
    outages.timed('image', images, ({ runtime }) => runtime === 'docker'),
    blobs,
    backup,
    replication,
    createContainerService(ctx, { betweenBackups: backup.betweenBackups, flush: replication.flush }),
    createExportService({
      blobs,
      replaceParts: mounts.replaceParts,
      upload: jobFiles.upload,
      takeLiveSnapshot: backup.takeLiveSnapshot,
      transport: ctx.transport,
      needs: () => exportNeeds(driver.peer.state(), ctx.dataKeys),
    }),
    createComposeService(ctx, mounts.transfers),
    createStackUpdateService(ctx, images.operations, mounts.transfers, copies.tryUpdate),
    createGitService(ctx, mounts.transfers, STACK_LOOKUPS),
    copies,
    mounts,
    copyData,
    network,
    createReachabilityService(ctx),
    createPairingService(ctx),
    sidecar,
    domains,
    createSocketViewService(ctx),
    createLiveFolderService(
      ctx,
      withDataRoot,
      (stack) => stacks.get(ctx.driver.peer.state(), stack)?.source.split(',')[0],
    ),
    createWhatIfService(ctx),
    createKeyService(),
    createTrashService(),
    createTieBreakerService(ctx),
    createOperationService(ctx),
    createWebService(ownersOf),
    machine,
    createDiagnosticsService(ctx),
    createCodeService(ctx, blobs, images),
  ];
  all.push(createRolloutService(ctx, images, hasSecret, backup.startsFrom), createJobService(ctx), chains);
  all.push(jobFiles, offsite, createFileService(ctx, blobs, offsite.reader, backup), createLiveRestoreService(blobs));
  all.push(createStrategyService(ctx), createOneOffService(ctx, mounts.transfers), createUpgradeService(ctx, blobs));
  all.push(
    createAdoptService({ ...ctx, budget: backup.budget }, replication, blobs, images, mounts),
    createPowerService(ctx, {
      isSaved: backup.isSaved,
      copyImage: ({ image, on }, signal) => images.operations.bring(image, on, () => {}, signal),
    }),
  );
  // The allow-list applies to what the user asked for, not to what other hooks add. No other hook sees decrypted values.
  const ordered = [
    outages.timed('mount', hostAccess, ({ binds, shares }) => (binds ?? shares) !== undefined),
    ...all,
    secrets,
  ];
  const dataHooks = outages.timedData(mounts.dataHooks);
  return { images, hostAccess, backup, replication, dataHooks, logs: logs.kept, all: ordered };
}
