import type { FastifyRequest } from 'fastify';
import { localExpiry } from '#services/local-expiry.ts';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { dataSetOf } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import { describeHost, hostsOf, volumesFrom } from '#model/task-mounts.ts';
import type { DataHooks } from '#ports/replica-hooks.ts';
import type { FeatureService } from '#services/feature-service.ts';
import type { BlobService, StoredSnapshot } from '#storage/blobs/types.ts';
import type { MountContext } from './context.ts';
import type { BackupService } from '#features/data/backup/service.ts';
import type { FeatureContext } from '#features/context.ts';
import { answerDockerVolumes, findDockerVolumes, METHOD_DOCKER_VOLUMES } from './docker-volumes.ts';
import { createEditService, type EditService } from './edits/service.ts';
import { answerDeleteVolumes, deleteLocalVolumes, type LocalVolume, METHOD_DELETE_VOLUMES } from './local-volumes.ts';
import { projectRoutes, storeEmptySeed, uploadRoutes } from './routes.ts';
import { changedFiles } from './seed-files.ts';
import { seedVolumes } from './seeding.ts';
import { arrangeVolumes, locateVolumes, newestOf, partsIn, replaceParts, stageSelection } from './stored-volumes.ts';
import { buildTransfer, prefetchTransfer } from './transfer.ts';
import { volumeRoutes } from './volume-routes.ts';

export type { LocalVolume } from './local-volumes.ts';
export { SEED_PART } from './seed-files.ts';
export { arrivals, liveHolder, type Move, planTransfer } from './transfer-plan.ts';

/** Whether this machine's engine has containers that Docker Compose made for the project. */
export async function isUnderDocker(project: string): Promise<boolean> {
  const { askEngine, readProject } = await import('./local-engine.ts');
  return Boolean((await askEngine(true, (docker) => readProject(docker, project, [])))?.containers.length);
}

type WithoutContext<F> = F extends (ctx: MountContext, ...args: infer A) => infer R ? (...args: A) => R : never;

/** What a deployment needs to move volumes between tasks. */
export interface VolumeTransfers {
  readonly arrange: WithoutContext<typeof arrangeVolumes>;
  readonly locate: WithoutContext<typeof locateVolumes>;
  readonly prefetch: WithoutContext<typeof prefetchTransfer>;
  readonly build: WithoutContext<typeof buildTransfer>;
  readonly changedFiles: WithoutContext<typeof changedFiles>;
  readonly partsIn: WithoutContext<typeof partsIn>;
  readonly stageSelection: WithoutContext<typeof stageSelection>;
  readonly storeEmptySeed: WithoutContext<typeof storeEmptySeed>;
  readonly findInDocker: (project: string, names: string[]) => ReturnType<typeof findDockerVolumes>;
  readonly deleteLocal: (volumes: readonly LocalVolume[]) => Promise<string[]>;
  /** Names of the parts in a task's newest backup. */
  readonly partsOf: (task: string, signal: AbortSignal) => Promise<readonly string[]>;
}

export interface ProjectVolumeService extends FeatureService {
  /** The backup service's hooks, extended by groups and seeds. */
  readonly dataHooks: DataHooks;
  readonly transfers: VolumeTransfers;
  readonly edits: EditService;
  readonly replaceParts: WithoutContext<typeof replaceParts>;
}

export function createProjectVolumeService(
  context: FeatureContext,
  blobs: BlobService,
  {
    hooks,
    groupWriters: writers,
    withLock,
    besideBackups,
    volumeData,
  }: Pick<BackupService, 'hooks' | 'groupWriters' | 'withLock' | 'besideBackups' | 'volumeData'>,
  stacks: Pick<MountContext, 'dataOwnersOf' | 'isStackData' | 'movedVolumes'>,
  withDataRoot: (replica: DesiredReplica) => DesiredReplica,
  isLocalRequest: (request: FastifyRequest) => boolean,
): ProjectVolumeService {
  const { driver, runtime, clock, log } = context;
  const { peer, propose } = driver;
  const selections = new Set<StoredSnapshot>();
  const ctx: MountContext = {
    peer,
    propose,
    runtime,
    blobs,
    selections,
    clock,
    log,
    mayExpire: localExpiry(peer, clock),
    ...stacks,
  };
  blobs.register({
    inUse: () => selections.size > 0,
    snapshots: async () => ({ roots: [...selections].map(({ root }) => root), storedHere: new Set() }),
  });
  return {
    edits: createEditService(context, ctx, { besideBackups, withDataRoot, isLocalRequest }),
    onRequest: (method, payload) => {
      if (method === METHOD_DOCKER_VOLUMES) return answerDockerVolumes(context, payload);
      return method === METHOD_DELETE_VOLUMES ? answerDeleteVolumes(context, payload) : undefined;
    },
    transfers: {
      findInDocker: findDockerVolumes.bind(null, context),
      deleteLocal: deleteLocalVolumes.bind(null, context),
      arrange: arrangeVolumes.bind(null, ctx),
      storeEmptySeed: storeEmptySeed.bind(null, ctx),
      changedFiles: changedFiles.bind(null, ctx),
      partsIn: partsIn.bind(null, ctx),
      stageSelection: stageSelection.bind(null, ctx),
      partsOf: (task, signal) => partsIn(ctx, newestOf(ctx, task), signal),
      locate: locateVolumes.bind(null, ctx),
      prefetch: prefetchTransfer.bind(null, ctx),
      build: buildTransfer.bind(null, ctx),
    },
    replaceParts: replaceParts.bind(null, ctx),
    routes: (app, api) => {
      projectRoutes(app, ctx, api);
      uploadRoutes(app, ctx);
      volumeRoutes(app, ctx, api);
    },
    preStart: async (replica, { signal }) => {
      const { group, runtime } = replica.spec;
      const shared = await withSharedVolumes(ctx, replica, withDataRoot, signal);
      if (group === undefined || runtime !== 'docker') return shared;
      const memberRoot = await volumeData.memberRoot(dataSetOf(group, 0), signal);
      return memberRoot === undefined ? shared : { ...shared, memberRoot };
    },
    dataHooks: {
      ...hooks,
      beforeStart: async (replica, runtime, signal, onProgress) => {
        const { name, volumes } = replica.spec;
        await writers.untilStopped(name, signal);
        await hooks.beforeStart(replica, runtime, signal, onProgress);
        if (volumes.some(({ seed }) => seed !== undefined))
          await withLock(dataSetOf(name, replica.slot), signal, (s) => seedVolumes(ctx, replica, runtime, s));
      },
      // A path inside a volume has to exist before the container is created.
      bringsAll: async (replica, signal) =>
        replica.spec.volumes.every(({ subPath }) => subPath === undefined) && (await hooks.bringsAll(replica, signal)),
      aroundStart: ({ spec, taskId }, _runtime, signal, start) => writers.start(taskId, spec, signal, start),
    },
  };
}

async function withSharedVolumes(
  ctx: MountContext,
  replica: DesiredReplica,
  withDataRoot: (owner: DesiredReplica) => DesiredReplica,
  signal: AbortSignal,
): Promise<DesiredReplica> {
  const { spec } = replica;
  if (hostsOf(spec).length === 0) return replica;
  // The user of a folder may have a replicated volume of its own.
  const { dataRoot: _own, ...common } = replica;
  const sharedVolumes = new Map<string, string>();
  for (const hostName of hostsOf(spec)) {
    const host = taskNamed(ctx.peer.state(), hostName);
    const hostReplica = host && withDataRoot({ ...common, taskId: host.id, slot: 0, spec: host.spec });
    const parts = hostReplica && (await ctx.runtime(hostReplica.spec.runtime)?.dataParts(hostReplica, signal));
    for (const { name } of volumesFrom(spec, hostName)) {
      const part = parts?.find((one) => one.name === `volume/${name}`);
      if (part === undefined)
        throw new TaskOrgError('not_found', `${describeHost(spec, hostName)} has no volume ${name}`);
      sharedVolumes.set(name, part.path);
    }
  }
  return { ...replica, sharedVolumes };
}
