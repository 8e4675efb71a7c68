import { whyNotRunnable } from '#core/state/adoptions.ts';
import { TaskOrgError } from '#model/errors.ts';
import { taskAt } from '#model/task-update.ts';
import type { FeatureService } from '#services/feature-service.ts';
import type { FeatureContext } from '#features/context.ts';
import type { VolumeTransfers } from '#features/data/project-volumes/service.ts';
import { expectNoOutdatedBind } from './service/bind-imports.ts';
import { lifecycleRoutes } from './service/lifecycle-routes.ts';
import { METHOD_ATTACH, oneOffRoutes } from './service/one-off-routes.ts';
import type { OneOffSessions } from './service/one-off-sessions.ts';
import { stackRoutes } from './service/routes.ts';
import { createSignals } from './service/signals.ts';
import { claimOneShot, expectNoEarlierRun, untilDependenciesMet } from './service/start-conditions.ts';
import { volumeLabels } from './service/volume-labels.ts';

export { stopWavesKeepingEnded } from './core/start-plan.ts';
export { backUpWhileRunning } from './service/back-up-first.ts';
export { expectRestorable, pathsLeftOut } from './service/backups.ts';
export { deployEdit, deployFiles, type FilesContext, specsOfRevision } from './service/deploy-files.ts';
export type { Handover } from './service/deploy.ts';
export { editorOf, filesContexts } from './service/files-routes.ts';
export { declaredNames, unprotectedVolumes } from './service/stack-data.ts';
export { findStored, stageProject } from './service/stored-files.ts';
export { isFromGit } from './stored-project.ts';
export { takeDown } from './service/take-down.ts';
export { storeValues, withStoredNames } from './service/specs.ts';

export function createComposeService(ctx: FeatureContext, volumes: VolumeTransfers): FeatureService {
  const { driver } = ctx;
  const signals = createSignals(ctx);
  return {
    routes: (app, api) => {
      stackRoutes(app, api, volumes);
      lifecycleRoutes(app, api, signals.send, volumes.partsOf);
    },
    views: volumeLabels(ctx),
    onRequest: signals.onRequest,
    preStart: async (replica, start) => {
      const { taskId, slot, spec } = replica;
      const obstacle = spec.volumesOnly ? undefined : whyNotRunnable(driver.peer.state(), spec.stack);
      if (obstacle !== undefined) throw new TaskOrgError('refused', obstacle);
      // The record has the binds as the user wrote them, without resolved links.
      const recorded = driver.peer.state().tasks.get(taskId);
      if (recorded !== undefined) expectNoOutdatedBind(driver.peer.state(), taskAt(recorded, slot).spec);
      await expectNoEarlierRun(ctx, replica);
      await untilDependenciesMet(ctx, replica, start);
      return replica;
    },
  };
}

/** Its pre-start hook comes after those that may wait or fail, so that a client is awaited only when the rest is ready. */
export function createOneOffService(ctx: FeatureContext, volumes: VolumeTransfers): FeatureService {
  let loading: Promise<OneOffSessions> | undefined;
  const sessions = (): Promise<OneOffSessions> =>
    (loading ??= import('./service/one-off-sessions.ts').then((loaded) => new loaded.OneOffSessions(ctx)));
  return {
    routes: (app, api) => oneOffRoutes(app, api, volumes),
    preStart: async (replica, start) => {
      if (replica.spec.oneOff) return (await sessions()).preStart(replica, start);
      start.beforeRun?.(() => claimOneShot(ctx, replica));
      return replica;
    },
    onStream: (_from, method, payload, stream, signal) =>
      method === METHOD_ATTACH ? sessions().then((all) => all.serve(payload, stream, signal)) : undefined,
  };
}
