import { TaskOrgError } from '../../model/errors.ts';
import { LIMITS } from '../../model/limits.ts';
import type { FeatureService } from '../../services/feature-service.ts';
import { FRAME } from '../../services/remote/stream-frames.ts';
import type { FeatureContext } from '../context.ts';
import { LimitReconciler } from './service/limits.ts';
import { LogArchive } from './service/log-archive.ts';
import { jobRoutes } from './service/routes-jobs.ts';
import { limitRoutes } from './service/routes-limits.ts';
import { schedulerRoutes } from './service/routes-scheduler.ts';
import { METHOD_LIMITS, METHOD_LOGS, serve } from './service/rpc.ts';

const PRUNE_EVERY_MS = 60_000;

export function createJobService(ctx: FeatureContext): FeatureService {
  const stopped = new AbortController();
  const archive = new LogArchive(ctx, stopped.signal);
  const limits = new LimitReconciler(ctx);
  const unsubscribe = ctx.notices.subscribe((notice) => {
    const hasNewTasks = notice.type === 'tasks-changed' || (notice.type === 'records-changed' && notice.keys === 'all');
    if (hasNewTasks) archive.onTasksChanged();
    if (hasNewTasks || notice.type === 'replicas-changed') void limits.reconcile();
  });
  archive.onTasksChanged();
  const timer = setInterval(() => {
    void limits.reconcile();
    archive.prune().catch((error: unknown) => ctx.log.warn({ error: String(error) }, 'job output could not be pruned'));
  }, PRUNE_EVERY_MS).unref();

  return {
    routes: (app, api) => {
      for (const add of [jobRoutes, schedulerRoutes, limitRoutes]) add(app, api);
    },
    preStart: async (replica) => {
      limits.onStart(replica);
      return replica;
    },
    onStream: (_from, method, payload, stream, signal) => {
      if (method === METHOD_LOGS)
        return serve(ctx.driver, payload, stream, ({ taskId, follow = false, tail = LIMITS.logsTailLines }) =>
          archive.read(taskId, { follow, tail }, signal),
        );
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
