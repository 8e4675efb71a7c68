import { createImageCatalog } from '../../adapters/docker/images/image-catalog.ts';
import { imageUsers } from '../../adapters/docker/images/image-users.ts';
import { EngineApi } from '../../adapters/docker/engine-api.ts';
import { removalRoute, replicaImageRoute } from './routes-stacks.ts';
import { createImageRemoval } from './service/image-removal.ts';
import { createImageTags } from './service/image-tags.ts';
import { ImagePulls, METHOD_PULL } from './service/image-pulls.ts';
import { createPinCleanup } from './service/pin-cleanup.ts';
import { TaskImages } from './service/task-images.ts';
import type { AgentBlobs } from '../../storage/blobs/open-blobs.ts';
import { createImageFetcher } from './service/image-fetcher.ts';
import { createImageOperations } from './service/image-operations.ts';
import { startImageReplication } from './service/image-replication.ts';
import type { FeatureService } from '../../services/feature-service.ts';
import type { FeatureContext } from '../context.ts';
import { type ImageApiContext, imageRoutes } from './routes.ts';
import { prepareImage } from './service/prepare-image.ts';
import type { ClusterLogin } from '../../adapters/docker/images/registry-credentials.ts';
import { emulatedPlatforms } from '../../adapters/host/emulation.ts';

export interface ImageService extends FeatureService {
  readonly operations: ImageApiContext['images'];
  readonly tasks: TaskImages;
  /** Resolves when the image is in this machine's engine. */
  readonly fetch: (image: string, signal: AbortSignal) => Promise<void>;
}

/** Exchanges Docker images with other machines. The worker thread starts when the first image is needed. */
export function createImageService(deps: FeatureContext, blobs: AgentBlobs, login: ClusterLogin): ImageService {
  const { settings, transport, clock, log } = deps;
  const { peer } = deps.driver;
  const imageStore = blobs.openImageCache(login);
  const { registry } = settings.images;
  const fetcher = createImageFetcher({
    peer,
    transport,
    imageStore,
    clock,
    log,
    registry,
    onArrived: deps.onHostChanged,
  });
  const remote = createImageOperations({ peer, transport, imageStore, fetcher });
  const catalog = createImageCatalog(undefined, login);
  const tags = createImageTags({ peer, transport, catalog, operations: remote, onChanged: deps.onHostChanged });
  const removal = createImageRemoval({
    driver: deps.driver,
    transport,
    catalog,
    usersOf: (id, signal) => imageUsers(new EngineApi(), id, signal),
    onChanged: deps.onHostChanged,
  });
  const mayPull = registry === 'fallback';
  const tasks = new TaskImages({
    driver: deps.driver,
    catalog,
    tags,
    fetcher,
    arch: process.arch,
    emulates: emulatedPlatforms,
    mayPull,
    clock,
    log,
  });
  const pulls = new ImagePulls({ driver: deps.driver, transport, imageStore, tags, mayPull, clock });
  const jobs = [
    (signal: AbortSignal) => tasks.pinRunning(signal),
    createPinCleanup({ peer, imageStore, catalog, clock, log }),
  ];
  const maintenance = startImageReplication({ peer, imageStore, catalog, jobs, operations: remote, clock, log });
  const operations: ImageApiContext['images'] = {
    ...remote,
    push: tags.push,
    pull: (request, report, signal) => pulls.pull(request, report, signal),
    resolve: (spec, before) => tasks.resolve(spec, before),
  };
  return {
    tasks,
    operations,
    fetch: (image, signal) => fetcher.bring(image, signal),
    routes: (app, api) => {
      imageRoutes(app, { ...api, images: operations });
      replicaImageRoute(app, api, remote);
      removalRoute(app, api, remote, removal);
    },
    preStart: async (replica, { runtime, signal, onProgress }) =>
      runtime.kind === 'docker' ? await prepareImage(tasks, runtime, replica, signal, onProgress) : replica,
    onRequest: (method, payload, signal) =>
      fetcher.exchange.onRequest(method, payload, signal) ??
      remote.onRequest(method, signal) ??
      removal.onRequest(method, payload, signal) ??
      tags.onRequest(method, payload, signal),
    onStream: (from, method, payload, stream, signal) =>
      fetcher.exchange.onStream(from, method, payload, stream, signal) ??
      (method === METHOD_PULL
        ? pulls.serve(payload, stream, signal)
        : remote.onStream(method, payload, stream, signal)),
    stop: async () => {
      await maintenance.stop();
      await fetcher.stop();
    },
  };
}
