import { setTimeout as delay } from 'node:timers/promises';
import { whyNotRunnable } from '#core/state/adoptions.ts';
import { TaskOrgError } from '#model/errors.ts';
import { taskAt } from '#model/task-update.ts';
import { replicaKey } from '#core/peer/facts-store.ts';
import type { FeatureService } from '#services/feature-service.ts';
import type { FeatureContext } from '#features/context.ts';
import type { VolumeTransfers } from '#features/data/project-volumes/service.ts';
import { dependenciesToAwait, unmetDependency } from './core/dependencies.ts';
import { expectNoOutdatedBind } from './service/bind-imports.ts';
import { lifecycleRoutes } from './service/lifecycle-routes.ts';
import { METHOD_ATTACH, oneOffRoutes } from './service/one-off-routes.ts';
import type { OneOffSessions } from './service/one-off-sessions.ts';
import { stackRoutes } from './service/routes.ts';
import { createSignals } from './service/signals.ts';
import { volumeLabels } from './service/volume-labels.ts';

export { stopWavesKeepingEnded } from './core/start-plan.ts';
export { deployEdit, deployFiles, type FilesContext, specsOfRevision } from './service/deploy-files.ts';
export type { Handover } from './service/deploy.ts';
export { editorOf, filesContexts } from './service/files-routes.ts';
export { findStored } from './service/stored-files.ts';
export { takeDown } from './service/take-down.ts';
export { storeValues, withStoredNames } from './service/specs.ts';

const POLL_MS = 50;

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
    preStart: async (replica, { signal, onProgress }) => {
      const { taskId, slot, generation, spec } = replica;
      const obstacle = spec.volumesOnly ? undefined : whyNotRunnable(driver.peer.state(), spec.stack);
      if (obstacle !== undefined) throw new TaskOrgError('refused', obstacle);
      // The record has the binds as the user wrote them, without resolved links.
      const recorded = driver.peer.state().tasks.get(taskId);
      if (recorded !== undefined) expectNoOutdatedBind(driver.peer.state(), taskAt(recorded, slot).spec);
      if (spec.dependsOn === undefined) return replica;
      const { peer } = driver;
      const own = peer.facts().get(peer.self)?.copies ?? [];
      const hasCrashed = own.some((one) => one.taskId === taskId && one.slot === slot && one.restarts > 0);
      // After a restart of the engine, for example.
      const hasRun = own.some(
        (one) =>
          replicaKey(one) === replicaKey(replica) &&
          (one.specVersion ?? 1) === replica.specVersion &&
          one.startedAt !== null,
      );
      const isRecovery = hasCrashed || hasRun || generation.provisional !== undefined;
      for (let reported: string | undefined; ; await delay(POLL_MS, undefined, { signal })) {
        const state = peer.state();
        const task = state.tasks.get(taskId);
        const unmet =
          task &&
          unmetDependency(state, peer.facts(), dependenciesToAwait(state, task, slot, spec.dependsOn, isRecovery));
        if (unmet?.reason !== reported) onProgress(unmet?.reason ?? '', unmet?.cause);
        if (unmet === undefined) return replica;
        reported = unmet.reason;
      }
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
    preStart: async (replica, start) => (replica.spec.oneOff ? (await sessions()).preStart(replica, start) : replica),
    onStream: (_from, method, payload, stream, signal) =>
      method === METHOD_ATTACH ? sessions().then((all) => all.serve(payload, stream, signal)) : undefined,
  };
}
