import type { ChunkExchange } from '../features/backup/service/chunk-exchange.ts';
import { METHOD_ENTRIES, METHOD_SNAPSHOT } from '../driver/catch-up.ts';
import type { PeerDriver } from '../driver/peer-driver.ts';
import { TaskOrgError } from '../model/errors.ts';
import type { TransportHandlers } from '../ports/transport.ts';
import { METHOD_VIEW, type PeerViews } from '../services/remote/peer-views.ts';
import type { RemoteReplicas } from '../services/remote/remote-replicas.ts';
import type { RemoteData } from '../features/backup/service/remote-data.ts';
import { METHOD_WAITING, type WaitingTasksAsker } from '../services/remote/waiting.ts';
import type { AgentImages } from '../features/images/start.ts';

const noMethod = (method: string): TaskOrgError => new TaskOrgError('not_found', `no method ${method.slice(0, 64)}`);

/** What other peers ask of this one, each method handed to the part that knows it. */
export function createRpcRouter(parts: {
  readonly driver: PeerDriver;
  readonly exchange: ChunkExchange;
  readonly images: AgentImages;
  readonly remote: RemoteReplicas;
  readonly remoteData: RemoteData;
  readonly views: PeerViews;
  readonly waiting: WaitingTasksAsker;
}): Pick<TransportHandlers, 'onRequest' | 'onStream'> {
  const { driver, exchange, images, remote, remoteData, views, waiting } = parts;
  return {
    onRequest: async (_from, method, payload, signal) => {
      if (method === METHOD_ENTRIES) return driver.catchUp.serveEntries(payload);
      if (method === METHOD_VIEW) return views.serve();
      if (method === METHOD_WAITING) return waiting.serve(payload);
      const answer =
        exchange.onRequest(method, payload, signal) ??
        remoteData.onRequest(method, payload, signal) ??
        images.onRequest(method, payload, signal) ??
        remote.onRequest(method, payload, signal);
      if (!answer) throw noMethod(method);
      return answer;
    },
    onStream: async (from, method, payload, stream, signal) => {
      if (method === METHOD_SNAPSHOT) return driver.catchUp.serveSnapshot(from, stream);
      const serving =
        exchange.onStream(from, method, payload, stream, signal) ??
        images.onStream(from, method, payload, stream, signal) ??
        remote.onStream(method, payload, stream, signal);
      if (!serving) throw noMethod(method);
      return serving;
    },
  };
}
