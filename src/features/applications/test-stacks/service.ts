import { isMasterWithKey } from '#services/master-with-key.ts';
import { type ApiContext, commitAndApply, metaOf } from '#services/api/context.ts';
import type { FeatureService } from '#services/feature-service.ts';
import type { TryUpdate } from '#features/applications/stack-updates/service.ts';
import type { FeatureContext } from '#features/context.ts';
import { finishCheck } from './core/checks.ts';
import { isolationFault, specToStart } from './core/restored.ts';
import { type PendingCheck, pendingChecks } from './model.ts';
import type { TestStackContext } from './service/context.ts';
import { createRelays } from './service/relays.ts';
import { addRoutes } from './service/routes.ts';
import { testStackViews } from './views.ts';

export { createTestStackDataService } from './machine/service.ts';
export { withTestStackRoot } from './machine/layout.ts';
export { testStackLeftovers } from './machine/service.ts';

const POLL_MS = 250;

export interface TestStackService extends FeatureService {
  readonly tryUpdate: TryUpdate;
}

/** Isolates the tasks of a rehearsal. Its pre-start hook must come before all others, which add to what it has left. */
export const createRehearsalService = ({ driver: { peer } }: FeatureContext): FeatureService => ({
  preStart: async (replica) => ({ ...replica, spec: specToStart(peer.state(), replica.spec) }),
  views: {
    slotFields: ({ spec, slots }, slot) =>
      slots[slot]?.state.kind === 'assigned' ? isolationFault(peer.state(), spec) : {},
  },
});

export function createTestStackService(ctx: FeatureContext, deps: Omit<TestStackContext, 'api'>): TestStackService {
  const { peer } = ctx.driver;
  const started = Promise.withResolvers<TestStackContext>();
  const relays = createRelays(() => peer.state(), peer.self, ctx.log);
  /** Checks take turns, so that stacks with the same schedule are not all started at once. */
  let running: { readonly stack: string; readonly id: number; readonly stop: AbortController } | undefined;
  let timer: NodeJS.Timeout | undefined;
  let isStopped = false;

  async function carryOut(api: ApiContext, stack: string, { id, request }: PendingCheck, signal: AbortSignal) {
    const { check } = await import('./service/trial.ts');
    const result = await check({ ...deps, api }, { ...request, stack }, signal);
    signal.throwIfAborted();
    await commitAndApply(api, `check of stack ${stack}`, finishCheck.create(metaOf(api), { stack, id, result }));
  }

  /** Polls while a check is pending, because a change of master does not change the records. */
  function follow(api: ApiContext): void {
    const pending = pendingChecks.all(peer.state());
    const isMaster = !isStopped && isMasterWithKey(api);
    timer = pending.size > 0 && !isStopped ? setTimeout(follow, POLL_MS, api).unref() : undefined;
    if (running !== undefined && !(isMaster && pending.get(running.stack)?.id === running.id)) running.stop.abort();
    // Somebody waits for a check that is not scheduled.
    const [next] = [...pending].sort(([, a], [, b]) => Number(a.isScheduled) - Number(b.isScheduled) || a.id - b.id);
    if (running !== undefined || next === undefined || !isMaster) return;
    const [[stack, check], stop] = [next, new AbortController()];
    running = { stack, id: check.id, stop };
    void carryOut(api, stack, check, stop.signal)
      .catch(
        (error: unknown) => stop.signal.aborted || ctx.log.warn({ stack, error: String(error) }, 'a check is repeated'),
      )
      .finally(() => (running = undefined));
  }

  return {
    routes: (app, api) => addRoutes(app, { ...deps, api }),
    views: testStackViews(() => peer.state()),
    tryUpdate: async (trial) => await (await import('./service/trial.ts')).tryUpdate(await started.promise, trial),
    start: (api) => {
      started.resolve({ ...deps, api });
      ctx.notices.subscribe(({ type }) => {
        if (type !== 'records-changed' || isStopped) return;
        void relays.sync();
        if (timer === undefined) follow(api);
      });
      void relays.sync();
      follow(api);
    },
    stop: async () => {
      isStopped = true;
      clearTimeout(timer);
      running?.stop.abort();
      await relays.close();
    },
  };
}
