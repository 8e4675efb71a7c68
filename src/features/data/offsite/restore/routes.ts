import { route, type Routes } from '#services/api/openapi.ts';
import { ReplacedData } from '#services/api/schemas-data.ts';
import { whileWaited } from '#services/api/streaming.ts';
import type { FeatureService } from '#services/feature-service.ts';
import type { AgentBlobs } from '#storage/blobs/open-blobs.ts';
import type { WriterContext } from '#features/data/backup/service.ts';
import { PathRequest, ReplacedPath, SwitchRequest } from './schemas.ts';
import { replacePath, switchData } from './switch-data.ts';

export const createLiveRestoreService = (blobs: AgentBlobs): FeatureService => ({
  routes: (app, api) => restoreRoutes(app, { ...api, blobs }),
});

function restoreRoutes(app: Routes, ctx: WriterContext): void {
  app.post(
    '/import/switch',
    route(
      'admin',
      'Continue data sets from imported snapshots, all or none; the current data is kept as undo points',
      ReplacedData,
      { body: SwitchRequest },
    ),
    ({ body }, reply) => switchData(ctx, body, whileWaited(reply)),
  );
  app.post(
    '/import/path',
    route(
      'admin',
      'Replace one file or directory by that of an imported snapshot; the current data is kept as an undo point',
      ReplacedPath,
      {
        body: PathRequest,
      },
    ),
    ({ body }, reply) => replacePath(ctx, body, whileWaited(reply)),
  );
}
