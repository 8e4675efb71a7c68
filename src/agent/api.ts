import { join } from 'node:path';
import { showConfig } from '../model/config.ts';
import { VERSION } from '../model/version.ts';
import type { Log } from '../ports/log.ts';
import { expectOk, type NoticeBus } from '../services/api/context.ts';
import { createMetrics } from '../services/api/metrics.ts';
import { type ApiServer, startApi } from '../services/api/server.ts';
import type { AgentAdapters } from './adapters.ts';
import { SECRET_SETTING } from './credentials.ts';
import type { ExitHandlers } from './exit-handlers.ts';
import { createForeignStores } from './foreign.ts';
import type { AgentStorage } from './storage.ts';
import type { PeerServices } from './peer-services.ts';
import type { AgentPeer } from './peer.ts';
import type { LoadedSettings } from './settings.ts';

/** What people ask of this peer, each order handed to the part that knows it. */
export function openApi(deps: {
  readonly loaded: LoadedSettings;
  readonly adapters: AgentAdapters;
  readonly peer: AgentPeer;
  readonly storage: AgentStorage;
  readonly others: PeerServices;
  readonly exits: ExitHandlers;
  readonly notices: NoticeBus;
  readonly log: Log;
}): Promise<ApiServer> {
  const { exits, notices, log } = deps;
  const { settings, origins, dataDir } = deps.loaded;
  const { clock, random, credentials, transport } = deps.adapters;
  const { driver } = deps.peer;
  const { data, images } = deps.storage;
  const { remote, remoteData, views, waiting, openStream, makeToken } = deps.others;
  const { self } = transport;
  const { clusterId, dataKeys } = credentials.current();
  return startApi(
    {
      version: VERSION,
      clusterId,
      self,
      driver,
      remote,
      data: { ...remoteData, room: data.room },
      images: images.orders,
      dataKeys,
      openStream,
      foreign: createForeignStores(data.room.scratchDir, settings.data),
      clock,
      random,
      log,
      notices,
      configShown: () => showConfig(settings, origins),
      viewsOfPeers: views.ask,
      waiting: waiting.ask,
      rejectedPeers: () => transport.rejected(),
      misconduct: () => transport.misconduct(),
      metrics: createMetrics({ driver, transport }),
      makeToken,
      recover: exits.recover,
      rejoin: async (epochId) => driver.post({ type: 'rejoin', epochId }),
      rotateSecret: async () => {
        const value = credentials.newSecret();
        const command = { type: 'setting.set' as const, by: self, at: clock.wall(), key: SECRET_SETTING, value };
        expectOk(await driver.propose(command), 'rotation of the secret');
      },
    },
    join(dataDir, 'api.sock'),
  );
}
