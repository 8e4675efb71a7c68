import { branchContainers } from '#adapters/docker/branch-containers.ts';
import { unnamedContainers } from '#adapters/docker/container-hostnames.ts';
import { ownContainers } from '#adapters/docker/container-listing.ts';
import { listedName, takeName } from '#adapters/docker/container-naming.ts';
import { CALL_TIMEOUT_MS, EngineApi } from '#adapters/docker/engine-api.ts';
import type { FeatureService } from '#services/feature-service.ts';
import type { FeatureContext } from '#features/context.ts';
import { localExpiry } from '#services/local-expiry.ts';
import { branchExpiry } from './branch-expiry.ts';
import { withSlotHostname } from './core.ts';
import { hostnameKeeper } from './hostname-keeper.ts';
import { nameKeeper } from './name-keeper.ts';
import { containerRoutes } from './routes.ts';
import { METHOD_ACCESS } from './schemas.ts';
import { createAccessServer, type ServerDependencies } from './server.ts';

/** The files and processes of running containers, from any machine, and their names and host names. */
export function createContainerToolService(
  ctx: FeatureContext,
  data: Pick<ServerDependencies, 'betweenBackups' | 'flush'>,
  hideNames: () => Promise<void>,
): FeatureService {
  const { peer } = ctx.driver;
  const serve = createAccessServer({ peer, runtime: ctx.runtime, dataDir: ctx.dataDir, ...data });
  const api = new EngineApi();
  const owner = { clusterId: ctx.clusterId, nodeId: peer.self };
  const hostnames = hostnameKeeper({ ...ctx, unnamed: (signal) => unnamedContainers(api, owner, signal) });
  const names = nameKeeper({
    ...ctx,
    hideNames,
    containers: () => ownContainers(api, owner, AbortSignal.timeout(CALL_TIMEOUT_MS)),
    rename: (container, wanted) =>
      takeName(api, owner, { present: listedName(container), wanted, labels: container.Labels }),
  });
  const expiry = branchExpiry({
    containers: branchContainers(api, owner),
    hasEngine: () => peer.facts().get(peer.self)?.runtimes.includes('docker') === true,
    clock: ctx.clock,
    mayExpire: localExpiry(peer, ctx.clock),
    log: ctx.log,
  });
  return {
    checks: [expiry],
    preStart: async (replica) => withSlotHostname(peer.state(), replica),
    start: () => {
      ctx.notices.subscribe(hostnames.check);
      hostnames.check();
      ctx.notices.subscribe(({ type }) => {
        if (type === 'tasks-changed' || type === 'replicas-changed') names.check();
      });
      names.check();
    },
    stop: () => {
      hostnames.stop();
      names.stop();
    },
    routes: containerRoutes,
    onStream: (_from, method, payload, stream, signal) =>
      method === METHOD_ACCESS ? serve(payload, stream, signal) : undefined,
  };
}
