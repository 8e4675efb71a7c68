import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { withOwnBinds } from '#core/reconcile/own-binds.ts';
import { viewPaths } from '#model/task-socket-view.ts';
import type { FeatureService } from '#services/feature-service.ts';
import type { FeatureContext } from '#features/context.ts';
import { METHOD_METADATA, VIEW_DIRECTORY } from './model.ts';
import type { Publisher } from './service/publisher.ts';

/** Gives containers a read-only view of the cluster in place of Docker's socket. See README.md. */
export function createDockerSocketService(ctx: FeatureContext): FeatureService {
  let publisher: Promise<Publisher> | undefined;
  let loaded: Publisher | undefined;
  const open = (): Promise<Publisher> =>
    (publisher ??= import('./service/publisher.ts').then(
      async ({ Publisher }) => (loaded = await Publisher.open(ctx)),
    ));
  return {
    start: async () => {
      if (existsSync(join(ctx.dataDir, VIEW_DIRECTORY))) await open();
    },
    preStart: async (replica) => {
      const { spec } = replica;
      if (viewPaths(spec).length === 0) return replica;
      const source = await (await open()).socketFor(replica);
      const binds = viewPaths(spec).map((target) => ({ source, target, readOnly: true }));
      return withOwnBinds(replica, binds);
    },
    onRequest: (method, payload, signal) =>
      method === METHOD_METADATA
        ? import('./service/metadata.ts').then(({ serveMetadata }) => serveMetadata(ctx, payload, signal))
        : undefined,
    problems: () => loaded?.problems ?? [],
    stop: () => loaded?.stop(),
  };
}
