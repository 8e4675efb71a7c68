import { TaskOrgError } from '#model/errors.ts';
import type { FeatureService } from '#services/feature-service.ts';
import { FRAME } from '#services/remote/stream-frames.ts';
import type { FeatureContext } from '#features/context.ts';
import { pruneLeftovers } from './service/leftovers.ts';
import { LimitReconciler } from './service/limits.ts';
import { localOutput } from './service/output.ts';
import { jobRoutes } from './service/routes-jobs.ts';
import { limitRoutes } from './service/routes-limits.ts';
import { schedulerRoutes } from './service/routes-scheduler.ts';
import { METHOD_LIMITS, METHOD_LOGS, serve } from './service/rpc.ts';

const PRUNE_EVERY_MS = 60_000;

export function createJobService(ctx: FeatureContext): FeatureService {
  const stopped = new AbortController();
  const limits = new LimitReconciler(ctx);
  const unsubscribe = ctx.notices.subscribe((notice) => {
    const hasNewTasks = notice.type === 'tasks-changed' || (notice.type === 'records-changed' && notice.keys === 'all');
    if (hasNewTasks || notice.type === 'replicas-changed') void limits.reconcile();
  });
  const timer = setInterval(() => {
    void limits.reconcile();
    pruneLeftovers(ctx, stopped.signal).catch((error: unknown) =>
      ctx.log.warn({ error: String(error) }, 'files of removed jobs could not be pruned'),
    );
  }, PRUNE_EVERY_MS).unref();

  return {
    routes: (app, api) => {
      for (const add of [jobRoutes, schedulerRoutes, limitRoutes]) add(app, api);
    },
    preStart: async (replica) => {
      limits.onStart(replica);
      return replica;
    },
    onStream: (_from, method, payload, stream) => {
      if (method === METHOD_LOGS)
        return serve(ctx.driver, payload, stream, (request) => localOutput(ctx, request.taskId, request));
      if (method !== METHOD_LIMITS) return undefined;
      return serve(ctx.driver, payload, stream, async function* ({ taskId }) {
        const failure = await limits.confirm(taskId);
        if (failure !== '') throw new TaskOrgError('refused', failure);
        yield { kind: FRAME.exit, body: new Uint8Array() };
      });
    },
    stop: () => {
      stopped.abort();
      clearInterval(timer);
      unsubscribe();
    },
  };
}
