import { join } from 'node:path';
import { createImageCatalog } from '../adapters/docker/images/image-catalog.ts';
import { createImageTags, type ImageTags } from '../driver/images/image-tags.ts';
import { createPinCleanup } from '../driver/images/pin-cleanup.ts';
import { TaskImages } from '../driver/images/task-images.ts';
import { directListen } from '../adapters/direct/direct-server.ts';
import { openImageDepot } from '../adapters/docker/images/image-depot.ts';
import type { ImageExchange } from '../driver/images/image-exchange.ts';
import { createImageKeeper } from '../driver/images/image-keeper.ts';
import { createImageOrders, type ImageOrders } from '../driver/images/image-orders.ts';
import { startImageUpkeep } from '../driver/images/image-upkeep.ts';
import type { PeerDriver } from '../driver/peer-driver.ts';
import type { PeerSettings } from '../model/config-schema.ts';
import type { Clock } from '../ports/clock.ts';
import type { Log } from '../ports/log.ts';
import type { Transport } from '../ports/transport.ts';

export interface AgentImages extends Pick<ImageExchange, 'onRequest' | 'onStream'> {
  readonly orders: ImageOrders & Pick<ImageTags, 'push'> & Pick<TaskImages, 'resolve'>;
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
  const depot = openImageDepot({ blocks, direct: directListen(settings.listen, 2) }, log);
  const { registry } = settings.images;
  const keeper = createImageKeeper({ peer, transport, depot, clock, log, registry, onArrived: deps.onArrived });
  const orders = createImageOrders({ peer, transport, depot, keeper });
  const catalog = createImageCatalog();
  const tags = createImageTags({ peer, transport, catalog, orders, onChanged: deps.onArrived });
  const mayPull = registry === 'fallback';
  const tasks = new TaskImages({ driver: deps.driver, catalog, tags, keeper, arch: process.arch, mayPull, clock, log });
  const jobs = [
    (signal: AbortSignal) => tasks.pinRunning(signal),
    createPinCleanup({ peer, depot, catalog, clock, log }),
  ];
  const upkeep = startImageUpkeep({ peer, depot, catalog, jobs, orders, clock, log });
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
      await upkeep.stop();
      await keeper.stop();
    },
  };
}
