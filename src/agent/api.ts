import { enginePortAddress } from '#adapters/docker/engine-settings.ts';
import { join } from 'node:path';
import { RELEASE } from '#adapters/host/own-release.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { showConfig } from '#model/config.ts';
import { VERSION } from '#model/version.ts';
import type { Log } from '#ports/log.ts';
import { type ApiContext, expectOk, type NoticeBus } from '#services/api/context.ts';
import { type ApiServer, startApi } from '#services/api/server.ts';
import type { AgentAdapters } from './adapters.ts';
import { SECRET_SETTING } from './credentials.ts';
import type { ExitHandlers } from './exit-handlers.ts';
import type { PeerServices } from './peer-services.ts';
import type { AgentPeer } from './peer.ts';
import type { LoadedSettings } from './settings.ts';
import type { FeatureServices } from '#features/services.ts';
import { FeatureViews } from '#services/api/feature-views.ts';
import { admitSpec } from '#features/applications/secrets/service.ts';

/** Starts the features' services, then the client API. */
export async function openApi(deps: {
  readonly loaded: () => LoadedSettings;
  readonly adapters: AgentAdapters;
  readonly peer: AgentPeer;
  readonly features: FeatureServices;
  readonly others: PeerServices;
  readonly exits: ExitHandlers;
  readonly notices: NoticeBus;
  readonly log: Log;
}): Promise<ApiServer> {
  const { exits, notices, log } = deps;
  const { dataDir } = deps.loaded();
  const { clock, random, credentials, transport } = deps.adapters;
  const { driver } = deps.peer;
  const { backup, images, replication, all } = deps.features;
  const { remote, views, waiting, openStream, makeToken } = deps.others;
  const { self } = transport;
  const { clusterId } = credentials.current();
  const { dataKeys } = credentials;
  const featureViews = new FeatureViews(all.flatMap((feature) => feature.views ?? []));
  let metrics: ApiContext['metrics'] | undefined;
  const ctx: ApiContext = {
    version: VERSION,
    release: RELEASE,
    clusterId,
    self,
    driver,
    remote,
    data: backup.remote,
    views: featureViews,
    inSyncTarget: replication.inSyncTarget,
    logs: deps.features.logs,
    images: images.operations,
    dataKeys,
    admit: (spec, options) => admitSpec({ driver, dataKeys }, spec, options),
    enginePortAddress,
    verify: async (spec) => {
      for (const feature of all) await feature.verifySpec?.(spec, taskNamed(driver.peer.state(), spec.name)?.spec);
    },
    beforeCommand: async (tasks, signal = new AbortController().signal) => {
      const asked = tasks.flatMap((task) => all.flatMap((feature) => feature.beforeCommand?.(task, signal) ?? []));
      return [...new Set((await Promise.all(asked)).flat())];
    },
    openStream,
    clock,
    random,
    log,
    notices,
    configShown: () => showConfig(deps.loaded().settings, deps.loaded().origins),
    viewsOfPeers: views.ask,
    waiting: waiting.ask,
    rejectedPeers: () => transport.rejected(),
    misconduct: () => transport.misconduct(),
    metrics: async () => {
      const { createMetrics } = await import('#services/api/metrics.ts');
      metrics ??= createMetrics({ driver, transport, dataChecks: backup.dataChecks, views: featureViews });
      return await metrics();
    },
    makeToken,
    recover: exits.recover,
    rejoin: async (epochId) => driver.post({ type: 'rejoin', epochId }),
    rotateSecret: async () => {
      const value = credentials.newSecret();
      const command = { type: 'setting.set' as const, by: self, at: clock.wall(), key: SECRET_SETTING, value };
      expectOk(await driver.propose(command), 'rotation of the secret');
    },
  };
  for (const feature of all) await feature.start?.(ctx);
  return await startApi(ctx, all, join(dataDir, 'api.sock'));
}
