import { join } from 'node:path';
import { createImageCatalog } from '../../adapters/docker/images/image-catalog.ts';
import { createImageTags, type ImageTags } from './service/image-tags.ts';
import { createPinCleanup } from './service/pin-cleanup.ts';
import { TaskImages } from './service/task-images.ts';
import { directListen } from '../../adapters/direct/direct-server.ts';
import { openImageStore } from '../../adapters/docker/images/image-store.ts';
import type { ImageExchange } from './service/image-exchange.ts';
import { createImageFetcher } from './service/image-fetcher.ts';
import { createImageOperations, type ImageOperations } from './service/image-operations.ts';
import { startImageReplication } from './service/image-replication.ts';
import type { PeerDriver } from '../../driver/peer-driver.ts';
import type { PeerSettings } from '../../model/config-schema.ts';
import type { Clock } from '../../ports/clock.ts';
import type { Log } from '../../ports/log.ts';
import type { Transport } from '../../ports/transport.ts';

export interface AgentImages extends Pick<ImageExchange, 'onRequest' | 'onStream'> {
  readonly orders: ImageOperations & Pick<ImageTags, 'push'> & Pick<TaskImages, 'resolve'>;
  readonly tasks: TaskImages;
  stop(): Promise<void>;
}

/** Images of this machine's engine, from and to the others. Its thread starts when an image is wanted. */
export function openImages(deps: {
  readonly dataDir: string;
  readonly settings: PeerSettings;
  readonly dataKeys: readonly Uint8Array[];
  readonly driver: PeerDriver;
  readonly transport: Transport;
  readonly clock: Clock;
  readonly log: Log;
  readonly onArrived: () => void;
}): AgentImages {
  const { settings, transport, clock, log } = deps;
  const { peer } = deps.driver;
  const blocks = {
    dir: join(deps.dataDir, 'images'),
    dataKeys: deps.dataKeys,
    quotaBytes: null,
    ballastBytes: settings.data.keepFreeBytes || null,
  };
  const imageStore = openImageStore({ blocks, direct: directListen(settings.listen, 2) }, log);
  const { registry } = settings.images;
  const keeper = createImageFetcher({ peer, transport, imageStore, clock, log, registry, onArrived: deps.onArrived });
  const orders = createImageOperations({ peer, transport, imageStore, keeper });
  const catalog = createImageCatalog();
  const tags = createImageTags({ peer, transport, catalog, orders, onChanged: deps.onArrived });
  const mayPull = registry === 'fallback';
  const tasks = new TaskImages({ driver: deps.driver, catalog, tags, keeper, arch: process.arch, mayPull, clock, log });
  const jobs = [
    (signal: AbortSignal) => tasks.pinRunning(signal),
    createPinCleanup({ peer, imageStore, catalog, clock, log }),
  ];
  const maintenance = startImageReplication({ peer, imageStore, catalog, jobs, orders, clock, log });
  return {
    tasks,
    orders: { ...orders, push: tags.push, resolve: (spec, before) => tasks.resolve(spec, before) },
    onRequest: (method, payload, signal) =>
      keeper.exchange.onRequest(method, payload, signal) ??
      orders.onRequest(method, signal) ??
      tags.onRequest(method, payload, signal),
    onStream: (from, method, payload, stream, signal) =>
      keeper.exchange.onStream(from, method, payload, stream, signal) ??
      orders.onStream(method, payload, stream, signal),
    stop: async () => {
      await maintenance.stop();
      await keeper.stop();
    },
  };
}
