import { existsSync } from 'node:fs';
import { runProgram } from '#adapters/process/run-program.ts';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { replicatedVolumes } from '#core/state/replicated-volumes.ts';
import { type DataSetId, dataSetOf } from '#model/backups.ts';
import { VOLUME_SERVER_FAULT } from '#model/machine-faults.ts';
import { hasSlowFlushes, type VolumeReadings } from '#model/slowness.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import type { DataHooks } from '#ports/replica-hooks.ts';
import type { ApiContext } from '#services/api/context.ts';
import type { FeatureService } from '#services/feature-service.ts';
import type { BackupService, MountedVolumes } from '#features/data/backup/service.ts';
import type { FeatureContext } from '#features/context.ts';
import { copiesDir, dataRootOf } from './server/control.ts';
import { convertRoutes } from './routes/convert.ts';
import { volumeRoutes } from './routes/volumes.ts';
import type { RestingVolume } from './service/at-rest.ts';
import { Converter } from './service/converter.ts';
import { protectBeforeFirstStart } from './service/first-start.ts';
import { fsyncCostWarnings, METHOD_SLOWEST, pingHolders, slowestPath } from './service/fsync-cost.ts';
import { inSyncTarget } from './service/move-target.ts';
import type { RunningReplication } from './service/running.ts';
import type { ServerLink } from './service/server-link.ts';
import { replicationViews, type VolumeStatuses } from './service/views.ts';

export { missingForReplication } from './requirements.ts';

const CONVERSION_CHECK_MS = 5000;

export interface ReplicationService extends FeatureService, Pick<ApiContext, 'inSyncTarget'> {
  /** The backup service's hooks, extended by replicated volumes. */
  readonly hooks: DataHooks;
  /** The replica of a group's owner, with the directory that its data is in now. */
  withActiveRoot(owner: DesiredReplica): DesiredReplica;
  /** If the data set is a volume that is mounted here, resolves once its in-sync copies have all earlier writes. */
  flush(set: DataSetId, signal: AbortSignal): Promise<void>;
  /** For `why`. Undefined unless the volume is mounted here. */
  readVolume(set: DataSetId): Promise<VolumeReadings | undefined>;
  /** Keeps a volume mounted here until `signal` aborts, also if its task stops. Returns its data directory, or throws busy. */
  keepMounted(set: DataSetId, signal: AbortSignal): Promise<string>;
  /** Gives a volume whose task does not run to a live folder of `stack`, until `signal` aborts. This machine must be a member. */
  openAtRest(set: DataSetId, stack: string | undefined, signal: AbortSignal): Promise<RestingVolume>;
  /** Deletes this machine's copy, and declines a new one until `signal` aborts. Throws refused if the volume needs it. */
  giveUpCopy(set: DataSetId, signal: AbortSignal): Promise<void>;
}

export interface LocalVolumes extends MountedVolumes {
  /** Undefined until it is needed. */
  readonly link: ServerLink | undefined;
  openLink(): Promise<ServerLink>;
  isRecovering: MountedVolumes['isRecovering'];
  saveEdits?: NonNullable<MountedVolumes['saveEdits']>;
}

/** Finds the volumes that are mounted already, because the backup service may need them at once. */
export async function openMountedVolumes({ dataDir, driver, log }: FeatureContext): Promise<LocalVolumes> {
  let link: ServerLink | undefined;
  let opening: Promise<ServerLink> | undefined;
  const openLink = (): Promise<ServerLink> =>
    (opening ??= import('./service/server-link.ts').then(async ({ ServerLink }) => {
      link = new ServerLink(dataDir, log);
      await link.adopt();
      return link;
    }));
  if (existsSync(copiesDir(dataDir))) await openLink();
  const mountOf = (set: DataSetId) => link?.mounts.find((mount) => mount.set === set);
  return {
    get link() {
      return link;
    },
    openLink,
    isRecovering: () => false,
    rootOf: (set) => {
      const mount = mountOf(set);
      const isCurrent =
        mount?.phase === 'mounted' && mount.mountId === replicatedVolumes.get(driver.peer.state(), set)?.mountId;
      return isCurrent && mount.status.stalledMs === 0 ? dataRootOf(dataDir, set) : undefined;
    },
    sizeBytesOf: (set) => mountOf(set)?.status.sizeBytes,
    writtenSince: async (set, since) => await (await openLink()).call('writtenSince', { set, since }),
    close: async (set, signal) => {
      const mountId = mountOf(set)?.mountId;
      if (link !== undefined && mountId !== undefined) await unlessAborted(link.call('handOver', { mountId }), signal);
    },
  };
}

export function createReplicationService(
  ctx: FeatureContext,
  volumes: LocalVolumes,
  backup: BackupService,
): ReplicationService {
  let loading: Promise<RunningReplication> | undefined;
  let loaded: RunningReplication | undefined;
  let conversions: NodeJS.Timeout | undefined;
  const running = (): Promise<RunningReplication> =>
    (loading ??= Promise.all([import('./service/running.ts'), volumes.openLink()]).then(
      ([{ startReplication }, link]) => (loaded = startReplication(ctx, link, backup)),
    ));
  volumes.isRecovering = (set) => loaded?.isRecovering(set) === true;
  volumes.saveEdits = async (set, signal) => await (await running()).atRest.save(set, signal);
  const setOf = ({ spec, slot }: DesiredReplica): DataSetId => dataSetOf(spec.name, slot);
  const recordOf = (replica: DesiredReplica) => replicatedVolumes.get(ctx.driver.peer.state(), setOf(replica));
  const isConcerned = (replica: DesiredReplica): boolean =>
    replica.spec.replication !== undefined || recordOf(replica) !== undefined;
  const withRoot = (replica: DesiredReplica): DesiredReplica => ({
    ...replica,
    dataRoot: dataRootOf(ctx.dataDir, setOf(replica)),
  });
  const statuses: VolumeStatuses = {
    statuses: () => volumes.link?.statuses() ?? [],
    statusesOn: async (nodes) => (await running()).statusesOn(nodes),
  };
  const network = { peer: ctx.driver.peer, transport: ctx.transport };
  return {
    hooks: {
      ...backup.hooks,
      beforeStart: async (replica, runtime, signal, onProgress = () => {}) => {
        const isInPlace =
          isConcerned(replica) && (await (await running()).beforeStart({ replica, runtime, signal, onProgress }));
        if (!isInPlace) await backup.hooks.beforeStart(replica, runtime, signal, onProgress);
      },
      // The container can be created only once its directories exist.
      bringsAll: async (replica, signal) => !isConcerned(replica) && (await backup.hooks.bringsAll(replica, signal)),
      beforeKill: async (replicaId) => await loaded?.beforeKill(replicaId),
    },
    preStart: async (replica, { runtime, signal }) => {
      await protectBeforeFirstStart(ctx, replica, runtime, signal);
      return replica.spec.replication === undefined ? replica : withRoot(replica);
    },
    withActiveRoot: (owner) => (recordOf(owner)?.active === undefined ? owner : withRoot(owner)),
    flush: async (set, signal) => {
      if (volumes.link?.mounts.some((mount) => mount.set === set))
        await runProgram(['sync', '-f', dataRootOf(ctx.dataDir, set)], { signal });
    },
    readVolume: async (set) => {
      if (!volumes.link?.mounts.some((mount) => mount.set === set)) return undefined;
      const times = await volumes.link.call('times', { set });
      return { ...times, pings: hasSlowFlushes(times) ? await pingHolders(network) : [] };
    },
    keepMounted: async (set, signal) => (await running()).keepMounted(set, signal),
    openAtRest: async (...args) => await (await running()).atRest.open(...args),
    giveUpCopy: async (set, signal) => (await running()).giveUpCopy(set, signal),
    views: {
      ...replicationViews(ctx.driver.peer, statuses),
      creationWarnings: async (specs) => {
        const replicated = specs.filter(({ replication }) => replication !== undefined);
        return replicated.length === 0 ? [] : await fsyncCostWarnings(network, replicated);
      },
    },
    inSyncTarget: (...move) => inSyncTarget(ctx.driver, statuses, ...move),
    routes: (app, api) => {
      convertRoutes(app, api);
      volumeRoutes(app, api, running);
    },
    onRequest: (method, ...rest) => {
      if (method === METHOD_SLOWEST) return slowestPath(network);
      return method.startsWith('volumes.') ? running().then(({ answer }) => answer(method, ...rest)) : undefined;
    },
    problems: () => loaded?.problems() ?? [],
    checks: [
      {
        kind: VOLUME_SERVER_FAULT,
        // The trial of a release watches the new peer for only ten seconds.
        everyMs: 3000,
        raiseAfterMs: 0,
        run: () =>
          volumes.link?.hasFailed
            ? { affects: [], cause: 'its volume server does not start', remedy: "see the peer's log" }
            : 'healthy',
        repair: async () => void (await volumes.link?.call('hello', {})),
      },
    ],
    start: async (api) => {
      const { peer } = ctx.driver;
      const converter = new Converter(api, running);
      conversions = setInterval(() => void converter.convertNext(), CONVERSION_CHECK_MS).unref();
      const isMember = [...replicatedVolumes.all(peer.state()).values()].some(({ inSync }) =>
        inSync.includes(peer.self),
      );
      if (volumes.link !== undefined || isMember) await running();
    },
    onRemoved: async () => {
      for (const { mountId } of volumes.link?.mounts ?? []) await volumes.link?.call('close', { mountId, force: true });
    },
    stop: async () => {
      clearInterval(conversions);
      await (await loading)?.stop();
    },
  };
}

/** The directories of the copies on this disk. */
export async function localCopies(dataDir: string): Promise<{ set: DataSetId | undefined; dir: string }[]> {
  const { copyDir, listCopies } = await import('./server/copy-layout.ts');
  return (await listCopies(dataDir)).map(({ id, set }) => ({ set, dir: copyDir(dataDir, id) }));
}
