import { setTimeout as delay } from 'node:timers/promises';
import type { FeatureService } from '../../services/feature-service.ts';
import type { FeatureContext } from '../context.ts';
import type { VolumeTransfers } from '../mounts/service.ts';
import { dependenciesToAwait, unmetDependency } from './core/dependencies.ts';
import { stackRoutes } from './service/routes.ts';

export { storeValues } from './service/specs.ts';

const POLL_MS = 50;

export function createComposeService({ driver }: FeatureContext, volumes: VolumeTransfers): FeatureService {
  return {
    routes: (app, api) => stackRoutes(app, api, volumes),
    preStart: async (replica, { signal, onProgress }) => {
      const { taskId, slot, generation, spec } = replica;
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
