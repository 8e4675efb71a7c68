import { setTimeout as delay } from 'node:timers/promises';
import { isMasterWithKey } from '#services/master-with-key.ts';
import { watchClocks } from '#core/expiry.ts';
import type { ApiContext } from '#services/api/context.ts';
import { isThere } from '#services/api/task-data.ts';
import type { FeatureService } from '#services/feature-service.ts';
import type { FeatureContext } from '#features/context.ts';
import type { ImageService } from '#features/applications/images/service.ts';
import type { VolumeTransfers } from '#features/data/project-volumes/service.ts';
import { failedDeployments } from './core/failed-deployments.ts';
import type { Now } from './core/minimum-age.ts';
import { pausedUpdate } from './core/plan.ts';
import { activeUpdates, changedTasks, hasWork, stackUpdates, updateSchedules } from './model.ts';
import { editRoutes } from './service/edit-routes.ts';
import { updateRoutes } from './service/routes.ts';
import { describeUpdate } from './core/text.ts';
import type { TryUpdate } from './service/steps.ts';
import { createVolumeCheck } from './service/volume-check.ts';

export type { TryUpdate } from './service/steps.ts';
export { whyWaiting } from './service/waiting.ts';

const POLL_MS = 250;

export function createStackUpdateService(
  ctx: FeatureContext,
  images: ImageService['operations'],
  transfers: VolumeTransfers,
  tryUpdate: TryUpdate,
): FeatureService {
  const { peer } = ctx.driver;
  const closing = new AbortController();
  const { signal } = closing;
  const volumes = createVolumeCheck(ctx);
  /** Stacks whose present step this peer carries out. */
  const busy = new Set<string>();
  let timer: NodeJS.Timeout | undefined;
  const readCredibleAgeMs = watchClocks('any');

  function readClocks({ clock }: ApiContext): Now {
    const wall = clock.wall();
    return {
      wall,
      credibleAgeMs: readCredibleAgeMs({ wall, facts: peer.facts(), isAlive: isThere(peer) }, clock.mono()),
    };
  }

  /** Polls while an update is under way, because a change of master does not change the records. */
  function follow(api: ApiContext): void {
    const updates = signal.aborted ? [] : [...activeUpdates.all(peer.state())];
    timer = updates.length > 0 ? setTimeout(follow, POLL_MS, api).unref() : undefined;
    for (const [stack, update] of isMasterWithKey(api) ? updates : []) {
      if (busy.has(stack) || !hasWork(update)) continue;
      busy.add(stack);
      void import('./service/runner.ts')
        .then(({ carryOut }) =>
          carryOut({
            api,
            images,
            checkVolumes: volumes.check,
            changedFiles: transfers.changedFiles,
            tryUpdate,
            now: () => readClocks(api),
            stack,
            update,
            signal,
          }),
        )
        .catch((error: unknown) => ctx.log.warn({ stack, error: String(error) }, 'a step of an update is repeated'))
        .finally(() => busy.delete(stack));
    }
  }

  function problemFields() {
    const pausedUpdates = [...stackUpdates.all(peer.state()).keys()].sort().flatMap((stack) => {
      const update = activeUpdates.get(peer.state(), stack) ? undefined : pausedUpdate(peer.state(), stack);
      return update ? { stack, problem: describeUpdate(stack, update) } : [];
    });
    const updateProgress = [...activeUpdates.all(peer.state())].map(([stack, update]) => describeUpdate(stack, update));
    const failed = failedDeployments(peer.state());
    return {
      ...(pausedUpdates.length > 0 && { pausedUpdates }),
      ...(updateProgress.length > 0 && { updateProgress }),
      ...(failed.length > 0 && { failedDeployments: failed }),
    };
  }

  return {
    routes: (app, api) => {
      updateRoutes(app, api);
      editRoutes(app, api, transfers);
    },
    onRequest: volumes.onRequest,
    views: { problemFields },
    preStart: async (replica, start) => {
      const { stack = '', name } = replica.spec;
      const awaited = (): string | undefined => {
        const update = activeUpdates.get(peer.state(), stack);
        const isClosed = update?.state === 'starting' || update?.state === 'reverting';
        return isClosed && update.applied?.delayed.includes(name) ? changedTasks(update)[0]?.task : undefined;
      };
      const task = awaited();
      if (task === undefined) return replica;
      start.onProgress(`waits for the update of ${task}`, { kind: 'dependency', task, isBlocked: false });
      while (awaited() !== undefined) await delay(POLL_MS / 5, undefined, { signal: start.signal });
      start.onProgress('');
      return replica;
    },
    start: (api) => {
      ctx.notices.subscribe(({ type }) => {
        if (type !== 'records-changed') return;
        // The change may be an image's first sighting, dated by a wrong clock.
        if (updateSchedules.all(peer.state()).size > 0) readClocks(api);
        if (timer === undefined) follow(api);
      });
      readClocks(api);
      follow(api);
    },
    stop: () => {
      closing.abort();
      clearTimeout(timer);
    },
  };
}
