import { Type } from 'typebox';
import { printableOf } from '#model/file-names.ts';
import { DataSetIdSchema } from '#model/record-schemas.ts';
import { bytesOf, fields, route, type Routes } from '#services/api/openapi.ts';
import { ReplacedData } from '#services/api/schemas-data.ts';
import { TAR_TYPE, whileWaited, withBody } from '#services/api/streaming.ts';
import type { FeatureService } from '#services/feature-service.ts';
import type { AgentBlobs } from '#storage/blobs/open-blobs.ts';
import { captureArchive, type WriterContext } from '#features/data/backup/service.ts';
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
    ({ body }, reply) =>
      replacePath(ctx, body, async () => ctx.blobs.foreign.snapshots.get(body.root), whileWaited(reply)),
  );
  app.put(
    '/import/files',
    route(
      'admin',
      'Replace one file or directory of a data set; the current data is kept as an undo point',
      ReplacedData,
      {
        querystring: fields({
          set: DataSetIdSchema,
          path: Type.String({ maxLength: 4096, description: 'as changes name it: volume/data/file, work/file' }),
        }),
        body: bytesOf(TAR_TYPE, 'a tar archive of that path, under that name, and of the directories above it'),
      },
    ),
    (request, reply) =>
      withBody(request, TAR_TYPE, (archive) => {
        const [{ set, path }, signal] = [request.query, whileWaited(reply)];
        const load = (wanted: string) => captureArchive(ctx, archive, [wanted], signal, true);
        return replacePath(ctx, { set, path: printableOf(path) }, load, signal);
      }),
  );
}
