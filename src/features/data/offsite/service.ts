import type { FeatureService } from '#services/feature-service.ts';
import type { BlobService } from '#storage/blobs/types.ts';
import type { FeatureContext } from '#features/context.ts';
import { pins, targets } from './model.ts';
import { createAttempts } from './service/attempts.ts';
import { createReader, type OffsiteReader } from './service/reader.ts';
import { offsiteRoutes } from './service/routes.ts';
import { createRpc } from './service/rpc.ts';
import { offsiteViews } from './service/views.ts';

export type { OffsiteReader };
export type { StoredStack } from './runner/protocol.ts';
export { createLiveRestoreService } from './restore/routes.ts';
export { openAccess, readConnection, withRecoveryKey } from './service/access.ts';

export function createOffsiteService(
  ctx: FeatureContext,
  blobs: Pick<BlobService, 'register'>,
): FeatureService & { readonly reader: OffsiteReader } {
  const { peer } = ctx.driver;
  const attempts = createAttempts(ctx);
  const rpc = createRpc(ctx, attempts);
  const reader = createReader(ctx);
  let unsubscribe: (() => void) | undefined;
  blobs.register({
    inUse: () => pins.all(peer.state()).size > 0,
    snapshots: async () => ({ roots: new Set([...pins.all(peer.state()).values()].flat()), storedHere: new Set() }),
  });
  return {
    routes: (app, api) => offsiteRoutes(app, { ...api, rpc }),
    views: offsiteViews(
      () => peer.state(),
      () => ctx.clock.wall(),
    ),
    reader,
    onRequest: rpc.onRequest,
    onStream: reader.onStream,
    // A runner is a client of this peer's API.
    onApiReady: async () => {
      unsubscribe = ctx.notices.subscribe((notice) => {
        if (notice.type !== 'records-changed') return;
        if (notice.keys === 'all' || notice.keys.some((key) => key.startsWith(`${targets.prefix}/`)))
          attempts.reconcile();
      });
      attempts.reconcile();
    },
    stop: async () => {
      unsubscribe?.();
      reader.stop();
      await attempts.stop();
    },
  };
}
