import { createImageCatalog } from '#adapters/docker/images/image-catalog.ts';
import { engineDirectories } from '#adapters/docker/images/engine-directories.ts';
import { imagesOfContainers, imageUsers } from '#adapters/docker/images/image-users.ts';
import { EngineApi } from '#adapters/docker/engine-api.ts';
import { removalRoute, replicaImageRoute } from './routes-stacks.ts';
import { uploadRoute } from './routes-upload.ts';
import { createImageRemoval } from './service/image-removal.ts';
import { createImageTags } from './service/image-tags.ts';
import { ImagePulls, METHOD_PULL } from './service/image-pulls.ts';
import { FetchedImages } from './service/fetched-images.ts';
import { CLEANUP_EVERY_MS, cleanUpImages, type Dependencies as CleanupDependencies } from './service/image-cleanup.ts';
import { createRegistryDigests } from './service/registry-digests.ts';
import { peerName } from '#core/state/peer-name.ts';
import { TaskOrgError } from '#model/errors.ts';
import { imageFor, isPinnedReference } from '#model/image-pin.ts';
import { formerImageName, isTag } from '#model/image-reference.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { replicatedVolumes } from '#core/state/replicated-volumes.ts';
import type { ImageCatalog } from '#ports/image-catalog.ts';
import type { ImageStore } from '#ports/images.ts';
import { localExpiry } from '#services/local-expiry.ts';
import { startRounds } from '#services/rounds.ts';
import { TaskImages } from './service/task-images.ts';
import type { AgentBlobs } from '#storage/blobs/open-blobs.ts';
import { createImageFetcher, type ImageFetcher } from './service/image-fetcher.ts';
import { createImageOperations } from './service/image-operations.ts';
import { imageGaps, imagesAtRisk, startImageReplication } from './service/image-replication.ts';
import type { FeatureService } from '#services/feature-service.ts';
import type { FeatureContext } from '#features/context.ts';
import { type ImageApiContext, imageRoutes } from './routes.ts';
import { prepareImage } from './service/prepare-image.ts';
import type { ClusterLogin } from '#adapters/docker/images/registry-credentials.ts';
import { cpuVariant } from '#adapters/host/cpu-variant.ts';
import { emulatedPlatforms } from '#adapters/host/emulation.ts';
import { dockerClient } from '#adapters/docker/docker-client.ts';
import { imageChecks, isChecked, scheduleProblem, viewUpdate } from './core/updates.ts';
import { updateRoutes } from './routes-updates.ts';
import { createUpdateChecks } from './service/update-checks.ts';
import { addMissingDigests } from './service/missing-digests.ts';
import { createImageSpace } from './service/image-space.ts';
import { registryDigest } from '#adapters/docker/images/registry.ts';

export interface ImageService extends FeatureService {
  readonly operations: ImageApiContext['images'];
  readonly tasks: TaskImages;
  /** Resolves when the image is in this machine's engine. */
  readonly fetch: (image: string, signal: AbortSignal) => Promise<void>;
  /** Fetches a task's image, or one by name, and exempts it from the cleanup. An image that loses the name gets `formerImageName`. */
  readonly giveToUser: (wanted: TaskSpec | string, signal: AbortSignal) => Promise<void>;
}

function startCleanup(
  deps: Omit<CleanupDependencies, 'imagesOfContainers' | 'mayExpire'> & Pick<FeatureContext, 'clock'>,
  keeper: AgentBlobs['space'],
) {
  const { driver, clock, log, keepUnusedMs } = deps;
  const api = new EngineApi();
  const cleanup: CleanupDependencies = {
    ...deps,
    mayExpire: localExpiry(driver.peer, clock),
    imagesOfContainers: (signal) => imagesOfContainers(api, signal),
  };
  const hasEngine = (): boolean => driver.peer.facts().get(driver.peer.self)?.runtimes.includes('docker') === true;
  const space = createImageSpace(cleanup, keeper, async (signal) =>
    hasEngine() ? engineDirectories(api, signal) : [],
  );
  const onError = (error: unknown): void => log.warn({ error: String(error) }, 'looking for unused images failed');
  const { signal, stop } = startRounds(
    { clock, pauseMs: Math.min(CLEANUP_EVERY_MS, keepUnusedMs) },
    async () => {
      if (!hasEngine()) return;
      await cleanUpImages(cleanup, signal);
      await space.keepSpare(signal);
    },
    onError,
  );
  return { stop, withRoom: space.withRoom };
}

const DIGEST_ROUND = { pauseMs: 60_000 };
const SCHEDULE_ROUND = { pauseMs: 10_000, retryMs: 300_000 };

/** Exchanges Docker images with other machines. The worker thread starts when the first image is needed. */
export function createImageService(deps: FeatureContext, blobs: AgentBlobs, login: ClusterLogin): ImageService {
  const { settings, driver, transport, fast, clock, log, onHostChanged: onChanged } = deps;
  const { peer } = driver;
  const imageStore = blobs.openImageCache(login);
  const { registry, keepUnusedMs } = settings.images;
  const mayPull = registry === 'fallback';
  const catalog = createImageCatalog(undefined, login);
  const digests = createRegistryDigests({ catalog, mayPull, clock });
  const fetched = new FetchedImages(deps.dataDir, imageStore, log);
  const common = { driver, peer, transport, imageStore, catalog, mayPull, clock, log, onChanged };
  const cleanup = startCleanup({ ...common, fetched, keepUnusedMs }, blobs.space);
  const makingRoom: ImageStore = {
    ...imageStore,
    pull: (image, signal, ...rest) => cleanup.withRoom(signal, () => imageStore.pull(image, signal, ...rest)),
    prepare: (image, signal) => cleanup.withRoom(signal, () => imageStore.prepare(image, signal)),
  };
  const fetcher = createImageFetcher({
    ...common,
    imageStore: makingRoom,
    fast,
    registry,
    onArrived: onChanged,
    onPulled: digests.pulled,
  });
  const bring: ImageFetcher['bring'] = (image, signal, onProgress, platform) =>
    fetched.track(image, 'peer', signal, () => fetcher.bring(image, signal, onProgress, platform));
  const pull: ImageStore['pull'] = (image, signal, onPercent) =>
    fetched.track(image, 'peer', signal, async () => {
      await makingRoom.pull(image, signal, onPercent);
      await digests.pulled(image, signal);
    });
  const tagFor =
    (owner: 'peer' | 'user'): ImageCatalog['tag'] =>
    (image, as, signal) =>
      // A pinned tag says nothing about whose image it is on.
      isPinnedReference(as)
        ? catalog.tag(image, as, signal)
        : fetched.track(as, owner, signal, () => catalog.tag(image, as, signal));
  const identifyForPin: ImageCatalog['identify'] = async (image, signal, name) => {
    const version = await digests.identify(image, signal, name);
    if (version !== undefined) fetched.markUsed(version.id);
    return version;
  };
  const remote = createImageOperations({ ...common, fetcher });
  const tags = createImageTags({
    ...common,
    // A tag that `image push` creates is the user's.
    catalog: { ...catalog, identify: identifyForPin, tag: tagFor('user') },
    operations: remote,
  });
  const removal = createImageRemoval({ ...common, usersOf: (id, signal) => imageUsers(new EngineApi(), id, signal) });
  const tasks = new TaskImages({
    ...common,
    catalog: { ...catalog, tag: tagFor('peer') },
    tags,
    fetcher: { bring },
    arch: process.arch,
    cpuVariant: cpuVariant(),
    emulates: emulatedPlatforms,
  });
  const pulls = new ImagePulls({ ...common, imageStore: { pull }, tags });
  const jobs = [(signal: AbortSignal) => tasks.pinRunning(signal)];
  const maintenance = startImageReplication({ ...common, jobs, operations: remote });
  const unsubscribe = deps.notices.subscribe((notice) => {
    const keys = notice.type === 'records-changed' && notice.keys !== 'all' ? notice.keys : [];
    if (keys.some((key) => key.startsWith(replicatedVolumes.prefix))) maintenance.copyNow();
  });
  const engineInfo = (signal: AbortSignal) => dockerClient(new EngineApi(), { signal }).info();
  const engineDigest = (image: string, signal: AbortSignal) => registryDigest(new EngineApi(), image, signal, login);
  const updates = createUpdateChecks({ ...common, login, engineInfo, engineDigest });
  const scheduled = startRounds(
    { clock, ...SCHEDULE_ROUND },
    (): Promise<void> => updates.checkIfDue(scheduled.signal),
    (error) => log.warn({ error: String(error) }, 'the scheduled check for newer images failed'),
  );
  const digestRounds = startRounds(
    { clock, ...DIGEST_ROUND },
    (): Promise<void> => addMissingDigests({ driver, digests, clock }, digestRounds.signal),
    (error) => log.debug({ error: String(error) }, 'looking for the registry digests of pins failed'),
  );
  const operations: ImageApiContext['images'] = {
    ...remote,
    push: tags.push,
    pull: (...args) => pulls.pull(...args),
    resolve: (spec, before, id) => (id === undefined ? tasks.resolve(spec, before) : tasks.resolveId(spec, id)),
  };
  return {
    tasks,
    operations,
    fetch: bring,
    problems: maintenance.problems,
    views: {
      problemFields: () => {
        const soleImages = imagesAtRisk(peer).map((one) => ({ ...one, node: peerName(peer.state(), one.node) }));
        const imageCheckProblem = scheduleProblem(peer.state(), clock.wall());
        return { ...(soleImages.length > 0 && { soleImages }), ...(imageCheckProblem && { imageCheckProblem }) };
      },
      taskFields: () => (task) => {
        const newerImage =
          imageChecks.all(peer.state()).size > 0 && isChecked(task) && viewUpdate(peer.state(), task).digest;
        const imageMissingOn = [...new Set(imageGaps(peer, task).map(({ to }) => peerName(peer.state(), to.nodeId)))];
        return { ...(newerImage && { newerImage }), ...(imageMissingOn.length > 0 && { imageMissingOn }) };
      },
    },
    giveToUser: async (wanted, signal) => {
      const [name, reference] =
        typeof wanted === 'string' ? [wanted, wanted] : [wanted.image, imageFor(wanted, process.arch)];
      if ((await catalog.identify(reference, signal)) === undefined)
        await (typeof wanted === 'string' ? bring(name, signal) : tasks.fetch(wanted, signal));
      const [image, former] = [await catalog.identify(reference, signal), await catalog.identify(name, signal)];
      if (image === undefined) throw new TaskOrgError('image_missing', `${name} was removed as soon as it arrived`);
      if (isTag(name) && former?.fingerprint !== image.fingerprint) {
        if (former !== undefined) await catalog.tag(former.id, formerImageName(name, former.id), signal);
        await catalog.tag(image.id, name, signal);
      }
      await fetched.forget(image.id);
    },
    routes: (app, api) => {
      imageRoutes(app, { ...api, images: operations });
      uploadRoute(app, api, fetcher, tags);
      replicaImageRoute(app, api, remote);
      removalRoute(app, api, remote, removal);
      updateRoutes(app, api, updates);
    },
    preStart: async (replica, { runtime, signal, onProgress }) =>
      runtime.kind === 'docker' ? await prepareImage(tasks, runtime, replica, signal, onProgress) : replica,
    onRequest: (method, payload, signal) =>
      fetcher.exchange.onRequest(method, payload, signal) ??
      remote.onRequest(method, signal) ??
      removal.onRequest(method, payload, signal) ??
      updates.onRequest(method, payload, signal) ??
      tags.onRequest(method, payload, signal),
    onStream: (from, method, payload, stream, signal) =>
      fetcher.exchange.onStream(from, method, payload, stream, signal) ??
      (method === METHOD_PULL
        ? pulls.serve(payload, stream, signal)
        : remote.onStream(method, payload, stream, signal)),
    stop: async () => {
      unsubscribe();
      await Promise.all([maintenance.stop(), cleanup.stop(), scheduled.stop(), digestRounds.stop()]);
      await fetcher.stop();
    },
  };
}
