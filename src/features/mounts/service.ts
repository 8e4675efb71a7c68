import type { DesiredReplica } from '../../core/reconcile/types.ts';
import { groupOwner } from '../../core/state/groups.ts';
import { dataSetOf } from '../../model/backups.ts';
import { TaskOrgError } from '../../model/errors.ts';
import { isShared } from '../../model/task-mounts.ts';
import type { DataHooks } from '../../ports/replica-hooks.ts';
import type { FeatureService } from '../../services/feature-service.ts';
import type { BackupContext } from '../backup/service/context.ts';
import { groupWriters } from '../backup/service/group-writers.ts';
import type { BackupService } from '../backup/start.ts';
import type { FeatureContext } from '../context.ts';
import { projectRoutes, uploadRoutes } from './routes.ts';
import { seedVolumes } from './seeding.ts';

export interface MountService extends FeatureService {
  /** The backup service's hooks, extended by groups and seeds. */
  readonly dataHooks: DataHooks;
}

export function createMountService({ driver }: FeatureContext, { ctx, scheduler }: BackupService): MountService {
  const writers = groupWriters(ctx);
  return {
    routes: (app) => {
      projectRoutes(app, ctx, async () => (await driver.readCurrent()).ok);
      uploadRoutes(app, ctx);
    },
    preStart: (replica, { signal }) => withSharedVolumes(ctx, replica, signal),
    dataHooks: {
      ...scheduler,
      beforeStart: async (replica, runtime, signal, onProgress) => {
        const { name, volumes } = replica.spec;
        await writers.untilStopped(name, signal);
        await scheduler.beforeStart(replica, runtime, signal, onProgress);
        if (volumes.some(({ seed }) => seed !== undefined))
          await ctx.locks.urgent(dataSetOf(name, replica.slot), signal, (s) => seedVolumes(ctx, replica, runtime, s));
      },
      // A path inside a volume has to exist before the container is created.
      bringsAll: async (replica, signal) =>
        replica.spec.volumes.every(({ subPath }) => subPath === undefined) &&
        (await scheduler.bringsAll(replica, signal)),
      aroundStart: ({ spec, taskId }, runtime, signal, start) =>
        spec.group === undefined ? start() : writers.start(spec.group, taskId, runtime, signal, start),
    },
  };
}

async function withSharedVolumes(
  ctx: BackupContext,
  replica: DesiredReplica,
  signal: AbortSignal,
): Promise<DesiredReplica> {
  const { spec } = replica;
  if (spec.group === undefined) return replica;
  const owner = groupOwner(ctx.peer.state(), spec);
  const ownerReplica = owner && { ...replica, taskId: owner.id, slot: 0, spec: owner.spec };
  const parts = ownerReplica && (await ctx.runtime(ownerReplica.spec.runtime)?.dataParts(ownerReplica, signal));
  const sharedVolumes = new Map<string, string>();
  for (const { name } of spec.volumes.filter((volume) => isShared(spec, volume))) {
    const part = parts?.find((one) => one.name === `volume/${name}`);
    if (part === undefined)
      throw new TaskOrgError('not_found', `its group's owner ${spec.group} has no volume ${name}`);
    sharedVolumes.set(name, part.path);
  }
  return { ...replica, sharedVolumes };
}
