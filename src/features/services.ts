import type { DesiredReplica } from '#core/reconcile/types.ts';
import type { KeptLogs } from '#ports/kept-logs.ts';
import type { DataHooks } from '#ports/replica-hooks.ts';
import type { FeatureService } from '#services/feature-service.ts';
import { openBlobs } from '#storage/blobs/open-blobs.ts';
import { createApiAccessService, isLocalRequest, type StackLookups } from './cluster/api-access/service.ts';
import { createAdoptService } from './applications/adopt/service.ts';
import { type BackupService, createBackupService } from './data/backup/service.ts';
import { createCapacityService } from './cluster/capacity/service.ts';
import { createCodeRunService } from './compute/code-runs/service.ts';
import { createChainService } from './compute/chains/service.ts';
import { createStackHistoryService } from './applications/stack-history/service.ts';
import { createStackRenameService } from './applications/stack-rename/service.ts';
import { createStackUpdateService } from './applications/stack-updates/service.ts';
import {
  createTestStackDataService,
  createRehearsalService,
  createTestStackService,
  withTestStackRoot,
} from './applications/test-stacks/service.ts';
import { createStrategyService, exportNeeds, ownersOf } from './compute/strategies/service.ts';
import type { FeatureContext } from './context.ts';
import { createContainerFilesService } from './data/container-files/service.ts';
import { createDiskSpaceService } from './data/disk-space/service.ts';
import { createDomainService, publishedPageOf } from './network/https-domains/service.ts';
import { createExportService } from './data/export/service.ts';
import { createGitService } from './applications/git/service.ts';
import { createImageService, type ImageService } from './applications/images/service.ts';
import { SidecarService } from './network/sidecar/service.ts';
import { seedPrefix } from './data/project-volumes/document.ts';
import { createProjectVolumeService } from './data/project-volumes/service.ts';
import {
  createReplicationService,
  localCopies,
  openMountedVolumes,
  type ReplicationService,
} from './data/replication/service.ts';
import { createRollingUpdateService } from './applications/rolling-updates/service.ts';
import { dataOwnersOf, isStackData, movedVolumes, stacks } from './applications/compose/model.ts';
import { createComposeService, createOneOffService } from './applications/compose/service.ts';
import { withSlotHostname } from './applications/container-tools/core.ts';
import { createContainerToolService } from './applications/container-tools/service.ts';
import { createHostAccessService, type HostAccessService } from './applications/host-access/service.ts';
import { hasSecret, SECRET_TABLES } from './applications/secrets/model.ts';
import { createSecretService, secretValue } from './applications/secrets/service.ts';
import { createJobFilesService } from './compute/job-files/service.ts';
import { createJobService } from './compute/jobs/service.ts';
import { createKeyRotationService } from './cluster/key-rotation/service.ts';
import { createLiveFolderService } from './data/live-folders/service.ts';
import { createLogService } from './monitoring/logs/service.ts';
import { createBugReportService } from './monitoring/bug-reports/service.ts';
import { createMachineHealthService } from './monitoring/machine-health/service.ts';
import { createNetworkService, createReachabilityService } from './network/service-network/service.ts';
import { createSiteService } from './network/sites/service.ts';
import { targets } from './data/offsite/model.ts';
import { createLiveRestoreService, createOffsiteService } from './data/offsite/service.ts';
import { createSlownessService } from './monitoring/slowness/service.ts';
import { createOutageService } from './monitoring/outages/service.ts';
import { createWebPageService } from './monitoring/web-page/service.ts';
import { createJoinCodeService } from './cluster/join-codes/service.ts';
import { createRebootService } from './cluster/reboots/service.ts';
import { createTelemetryService } from './monitoring/telemetry/service.ts';
import { createTieBreakerService } from './cluster/tie-breaker/service.ts';
import { createTrashService } from './data/trash/service.ts';
import { createPeerUpgradeService } from './cluster/peer-upgrades/service.ts';
import { createBackupFileService } from './data/backup-files/service.ts';
import { createAlertService } from './monitoring/alerts/service.ts';
import { createWhatIfService } from './monitoring/what-if/service.ts';
import { createDockerSocketService } from './applications/docker-socket/service.ts';
import { createLifecycleHookService } from './applications/lifecycle-hooks/service.ts';
import { createLongOperationService } from './monitoring/long-operations/service.ts';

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
  const machine = createMachineHealthService(ctx);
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
    () => [...targets.all(driver.peer.state()).values()].flatMap(({ url }) => (url.startsWith('/') ? url : [])),
  );
  const replication = createReplicationService(ctx, volumes, backup);
  const offsite = createOffsiteService(ctx, blobs);
  const testStackData = createTestStackDataService(ctx, blobs, offsite.reader);
  const withDataRoot = (replica: DesiredReplica) => withTestStackRoot(ctx.dataDir, replication.withActiveRoot(replica));
  const apiAccess = createApiAccessService(ctx, STACK_LOOKUPS, publishedPageOf(ctx));
  const { linkToApp } = apiAccess;
  const testStacks = createTestStackService(ctx, { blobs, offsite: offsite.reader, machine: testStackData, linkToApp });
  const projectVolumes = createProjectVolumeService(
    ctx,
    blobs,
    { ...backup, hooks: replication.hooks },
    { dataOwnersOf, isStackData, movedVolumes },
    withDataRoot,
    isLocalRequest,
  );
  const containerFiles = createContainerFilesService(ctx, blobs);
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
    createRehearsalService(ctx),
    // Before the others, so that the allow-list applies to what the user asked for, and not to what other hooks add.
    outages.timed('mount', hostAccess, ({ binds, shares }) => (binds ?? shares) !== undefined),
    ctx.fast,
    apiAccess,
    createDiskSpaceService(ctx, { blobs, copies: () => localCopies(ctx.dataDir) }),
    telemetry,
    logs,
    capacity,
    createAlertService(ctx, capacity.report),
    outages,
    outages.timed('image', images, ({ runtime }) => runtime === 'docker'),
    blobs,
    // Before the hooks that write into a new container, because it replaces the container's files.
    containerFiles,
    backup,
    replication,
    createContainerToolService(
      ctx,
      { betweenBackups: backup.betweenBackups, flush: replication.flush },
      network.hideNames,
    ),
    createExportService({
      blobs,
      replaceParts: projectVolumes.replaceParts,
      upload: jobFiles.upload,
      takeLiveSnapshot: backup.takeLiveSnapshot,
      transport: ctx.transport,
      needs: () => exportNeeds(driver.peer.state(), ctx.dataKeys),
    }),
    createComposeService(ctx, projectVolumes.transfers),
    createStackUpdateService(ctx, images.operations, projectVolumes.transfers, testStacks.tryUpdate),
    createStackHistoryService(images, projectVolumes.transfers),
    createStackRenameService({ blobs, partsIn: projectVolumes.transfers.partsIn }),
    createGitService(ctx, projectVolumes.transfers, STACK_LOOKUPS),
    testStacks,
    projectVolumes,
    projectVolumes.edits,
    testStackData,
    network,
    createReachabilityService(ctx),
    createSiteService(ctx),
    createJoinCodeService(ctx),
    sidecar,
    domains,
    createDockerSocketService(ctx),
    createLiveFolderService(ctx, {
      withDataRoot,
      isStackData,
      openAtRest: replication.openAtRest,
      openStoredFiles: backup.openStoredFiles,
      fileOf: (stack) => stacks.get(driver.peer.state(), stack)?.source.split(',')[0],
      locateVolume: async (stack, volume) => {
        const { volumeHolders, holderDeletedAt } = stacks.get(driver.peer.state(), stack) ?? {};
        return (await projectVolumes.transfers.locate(stack, [volume], volumeHolders, holderDeletedAt)).get(volume);
      },
    }),
    createWhatIfService(ctx),
    createSlownessService(ctx, replication.readVolume),
    createKeyRotationService(),
    createTrashService(),
    createTieBreakerService(ctx),
    createLongOperationService(ctx),
    createWebPageService(ownersOf),
    machine,
    createBugReportService(ctx),
    createCodeRunService(ctx, blobs, images),
    createRollingUpdateService(ctx, images, hasSecret),
    createJobService(ctx),
    chains,
    jobFiles,
    offsite,
    createBackupFileService(ctx, blobs, offsite.reader, backup),
    createLiveRestoreService(blobs),
    createStrategyService(ctx),
    createOneOffService(ctx, projectVolumes.transfers),
    createPeerUpgradeService(ctx, blobs),
    createAdoptService(ctx, replication, blobs, images, containerFiles, projectVolumes.edits),
    createRebootService(ctx, {
      isSaved: backup.isSaved,
      copyImage: ({ image, on }, signal) => images.operations.bring(image, on, () => {}, signal),
    }),
    // Last but one, so that only the hook that runs commands with them sees decrypted values.
    secrets,
    createLifecycleHookService(ctx, {
      fetchImage: (spec, signal) => images.tasks.fetch(spec, signal),
      flush: replication.flush,
    }),
  ];
  const dataHooks = outages.timedData(containerFiles.withSaving(projectVolumes.dataHooks));
  return { images, hostAccess, backup, replication, dataHooks, logs: logs.kept, all };
}
