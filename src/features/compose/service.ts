import { setTimeout as delay } from 'node:timers/promises';
import { taskAt } from '../../model/task-update.ts';
import type { FeatureService } from '../../services/feature-service.ts';
import type { FeatureContext } from '../context.ts';
import type { VolumeTransfers } from '../mounts/service.ts';
import { dependenciesToAwait, unmetDependency } from './core/dependencies.ts';
import { expectNoOutdatedBind } from './service/bind-imports.ts';
import { stackRoutes } from './service/routes.ts';

export { storeValues } from './service/specs.ts';

const POLL_MS = 50;

export function createComposeService({ driver }: FeatureContext, volumes: VolumeTransfers): FeatureService {
  return {
    routes: (app, api) => stackRoutes(app, api, volumes),
    preStart: async (replica, { signal, onProgress }) => {
      const { taskId, slot, generation, spec } = replica;
      // The record has the binds as the user wrote them, without resolved links.
      const recorded = driver.peer.state().tasks.get(taskId);
      if (recorded !== undefined) expectNoOutdatedBind(driver.peer.state(), taskAt(recorded, slot).spec);
      if (spec.dependsOn === undefined) return replica;
      const { peer } = driver;
      const own = peer.facts().get(peer.self)?.copies ?? [];
      const hasCrashed = own.some((one) => one.taskId === taskId && one.slot === slot && one.restarts > 0);
      const isRecovery = hasCrashed || generation.provisional !== undefined;
      for (let reported: string | undefined; ; await delay(POLL_MS, undefined, { signal })) {
        const state = peer.state();
        const task = state.tasks.get(taskId);
        const reason =
          task &&
          unmetDependency(state, peer.facts(), dependenciesToAwait(state, task, slot, spec.dependsOn, isRecovery));
        if (reason !== reported) onProgress(reason ?? '');
        if (reason === undefined) return replica;
        reported = reason;
      }
    },
  };
}
