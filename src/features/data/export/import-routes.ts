import { Type } from 'typebox';
import { takeChunks } from '#storage/transfer/chunk-streams.ts';
import type { ChunkId } from '#model/backups.ts';
import { blocksOf } from '#ports/images.ts';
import { currentPins, ImagePins } from '#model/image-pin.ts';
import { shortImageId } from '#model/image-reference.ts';
import { type ApiContext, expectOk, proposeOrThrow } from '#services/api/context.ts';
import { presentPins } from '#services/api/present-pins.ts';
import { findTask } from '#services/api/views.ts';
import { fields, route, type Routes } from '#services/api/openapi.ts';
import { whileWaited, withBody } from '#services/api/streaming.ts';
import { SEED_PATTERN } from '#model/task-spec.ts';
import type { ForeignChunks } from '#storage/blobs/open-blobs.ts';
import { packFiles } from '#services/archive/pack.ts';
import { FILES_PART } from '#features/compute/job-files/model.ts';
import { Uploaded } from '#features/compute/job-files/schemas.ts';
import type { JobFilesService } from '#features/compute/job-files/service.ts';
import { type ProjectVolumeService, SEED_PART } from '#features/data/project-volumes/service.ts';
import { FRAMES_TYPE, readImage, readSnapshot } from './import-frames.ts';
import { commitRoutes, FramesBody, type SnapshotDeps, stagingRoutes } from './snapshot-routes.ts';

export type ExportDeps = SnapshotDeps & Pick<JobFilesService, 'upload'> & Pick<ProjectVolumeService, 'replaceParts'>;
export type ExportApiContext = ApiContext & ExportDeps;

export function importRoutes(app: Routes, ctx: ExportApiContext): void {
  app.put(
    '/import/seeds/:seed',
    route('admin', 'Import the project files of one relative bind from an export', Type.Object({}), {
      params: Type.Object({ seed: Type.String({ pattern: SEED_PATTERN }) }),
      body: FramesBody,
    }),
    (request, reply) =>
      withBody(request, FRAMES_TYPE, async (source) => {
        const signal = whileWaited(reply);
        await withSnapshot(ctx, source, signal, (trees, root) => {
          const create = async (path: string): Promise<void> => {
            await trees.restore(root, [{ name: SEED_PART, path }], signal);
          };
          return ctx.replaceParts(request.params.seed, new Map([[SEED_PART, create]]), signal);
        });
        return {};
      }),
  );
  app.put(
    '/import/job-inputs',
    route('admin', 'Import the inputs of a schedule from an export', Uploaded, { body: FramesBody }),
    (request, reply) =>
      withBody(request, FRAMES_TYPE, (source) => {
        const signal = whileWaited(reply);
        const inPart = (path: string): string => path.slice(FILES_PART.length + 1);
        return withSnapshot(ctx, source, signal, (trees, root) =>
          ctx.upload(packFiles(trees.walk(root, FILES_PART, signal), inPart), signal),
        );
      }),
  );
  app.put(
    '/import/image-pins/:task',
    route(
      'admin',
      'Pin a restored task to the exported versions of its image that the cluster has',
      Type.Object({ warnings: Type.Optional(Type.Array(Type.String())) }),
      {
        params: Type.Object({ task: Type.String() }),
        body: fields({ pins: ImagePins }),
      },
    ),
    async ({ params, body }) => {
      expectOk(await ctx.driver.readCurrent(), `task ${params.task}`);
      const { id, spec } = findTask(ctx.driver.peer, params.task);
      // A pin follows the tag on its source, which must not be a machine whose tag names another version.
      const imagePins = (await presentPins(ctx, spec, body.pins)).map((pin) => ({
        ...pin,
        source: spec.imagePins?.find(({ fingerprint }) => fingerprint === pin.fingerprint)?.source ?? '',
      }));
      if (imagePins.length > 0)
        await proposeOrThrow(ctx, `task ${spec.name}`, {
          type: 'task.update',
          taskId: id,
          spec: { ...spec, imagePins },
        });
      const [wanted] = currentPins({ ...spec, imagePins: body.pins });
      if (imagePins.length > 0 || wanted === undefined) return {};
      const remedy = wanted.repoDigest ? `; to run that version, name the image as ${wanted.repoDigest}` : '';
      const missing = `no machine has the version ${shortImageId(wanted.id)} that wrote its data${remedy}`;
      return { warnings: [`${spec.name} takes whatever ${spec.image} names now: ${missing}`] };
    },
  );
  stagingRoutes(app, ctx);
  commitRoutes(app, ctx);
  app.put(
    '/images',
    route('operator', "Load an exported image into this machine's engine", Type.Object({ image: Type.String() }), {
      body: FramesBody,
    }),
    (request, reply) =>
      withBody(request, FRAMES_TYPE, async (source) => {
        const signal = whileWaited(reply);
        const [{ dataKeys, reference, ...image }, blocks] = await readImage(source);
        const imageStore = await ctx.blobs.foreign.images(dataKeys);
        try {
          const present = await imageStore.prepare(image, signal);
          const accept = (some: Parameters<typeof imageStore.accept>[0]): Promise<void> =>
            imageStore.accept(some, signal);
          await takeChunks({ accept, flush: async () => {} }, blocks, signal);
          await imageStore.load(reference, image, present, [blocksOf(image, present)], signal);
          return { image: reference };
        } finally {
          await imageStore.close();
        }
      }),
  );
}

/** Receives a snapshot into a temporary store, which is deleted after `work`. `source` must contain all of its chunks. */
async function withSnapshot<T>(
  ctx: ExportApiContext,
  source: AsyncIterable<Uint8Array>,
  signal: AbortSignal,
  work: (trees: ForeignChunks['trees'], root: ChunkId) => Promise<T>,
): Promise<T> {
  const [{ dataKeys, root }, chunks] = await readSnapshot(source);
  const foreign = await ctx.blobs.foreign.chunks(dataKeys);
  try {
    await takeChunks(foreign.store, chunks, signal);
    return await work(foreign.trees, root);
  } finally {
    await foreign.close();
  }
}
