import type { PeerSettings } from '../model/config-schema.ts';
import type { Log } from '../ports/log.ts';
import type { NoticeBus } from '../services/api/context.ts';
import type { AgentAdapters } from './adapters.ts';
import { type AgentData, openData } from '../features/backup/start.ts';
import { type AgentImages, openImages } from '../features/images/start.ts';
import type { AgentPeer } from './peer.ts';

export interface AgentStorage {
  readonly data: AgentData;
  readonly images: AgentImages;
  stop(): Promise<void>;
}

/** What this machine holds for its own copies and for others: their data, and images. */
export async function openAgentStorage(deps: {
  readonly settings: PeerSettings;
  readonly dataDir: string;
  readonly adapters: AgentAdapters;
  readonly peer: AgentPeer;
  readonly notices: NoticeBus;
  readonly log: Log;
  readonly onImage: () => void;
}): Promise<AgentStorage> {
  const { settings, dataDir, notices, log } = deps;
  const { supervisors, clock, credentials, transport } = deps.adapters;
  const { driver, copies } = deps.peer;
  const { clusterId, dataKeys } = credentials.current();
  const data = await openData({
    dataDir,
    settings: settings.data,
    listen: settings.listen,
    clusterId,
    dataKeys,
    driver,
    transport,
    boot: supervisors.link,
    bringImage: (spec, signal) => images.tasks.fetch(spec, signal),
    runtime: copies.runtime,
    clock,
    log,
  });
  notices.subscribe(({ type }) => {
    if (type === 'copies-changed' || type === 'tasks-changed') data.keeper.copiesChanged();
  });
  const images = openImages({ dataDir, settings, dataKeys, driver, transport, clock, log, onArrived: deps.onImage });
  return {
    data,
    images,
    stop: async () => {
      await images.stop();
      await data.stop();
    },
  };
}
