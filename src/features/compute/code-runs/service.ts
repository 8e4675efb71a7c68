import { setInterval as every } from 'node:timers/promises';
import { WorkerLink } from '#adapters/worker/worker-link.ts';
import type { FeatureService } from '#services/feature-service.ts';
import type { AgentBlobs } from '#storage/blobs/open-blobs.ts';
import type { FeatureContext } from '#features/context.ts';
import type { ImageService } from '#features/applications/images/service.ts';
import { activeRuns, allRuns, executors } from './core/commands.ts';
import { chunksOf } from './model.ts';
import { codeRoutes } from './routes.ts';
import { type CodeParts, createExecutor } from './service/executor.ts';
import { createOffers, METHOD_ANNOUNCE } from './service/offers.ts';
import { createRunFiles } from './service/run-files.ts';

const MAINTENANCE_MS = 15_000;

/** Compile-and-run. It has no thread and no timer until the cluster is first asked to run code. */
export function createCodeRunService(ctx: FeatureContext, blobs: AgentBlobs, images: ImageService): FeatureService {
  const { peer } = ctx.driver;
  const closing = new AbortController();
  const { signal } = closing;
  const files = createRunFiles(ctx, blobs);
  const offers = createOffers(ctx, files.isAlive);
  const options = { chunks: blobs.chunkOptions, owner: `task-org-code-${peer.self.slice(-12)}` };
  const parts: CodeParts = {
    files,
    offers,
    worker: new WorkerLink({ role: 'code', options }),
    fetchImage: images.fetch,
  };
  const reconcile = createExecutor(ctx, parts);
  const inUse = () => executors.all(peer.state()).size > 0;
  let maintaining = false;

  blobs.register({
    inUse,
    chunks: () => allRuns(peer.state()).flatMap((run) => chunksOf([...run.input.files, ...run.output.files])),
  });

  const postpone = (error: unknown) => ctx.log.debug({ error: String(error) }, 'maintenance of code runs postponed');

  async function maintain(): Promise<void> {
    await offers.announce().catch(postpone);
    for await (const _ of every(MAINTENANCE_MS, undefined, { signal })) {
      if (activeRuns.all(peer.state()).size > 0) await offers.announce().catch(postpone);
      await files.repair(signal).catch(postpone);
    }
  }

  function onChange(): void {
    if (signal.aborted || !inUse()) return;
    if (!maintaining) maintain().catch(postpone);
    maintaining = true;
    reconcile(activeRuns.all(peer.state()).values());
  }

  return {
    routes: (app, api) => codeRoutes(app, api, parts),
    onRequest: (method) => (method === METHOD_ANNOUNCE ? offers.announce().then(() => new Uint8Array(0)) : undefined),
    start: () => {
      ctx.notices.subscribe((notice) => {
        if (notice.type !== 'records-changed') return;
        if (notice.keys === 'all' || notice.keys.some((key) => key.startsWith('code-'))) queueMicrotask(onChange);
      });
      onChange();
    },
    stop: async () => {
      closing.abort();
      reconcile([]);
      await parts.worker.close();
    },
  };
}
