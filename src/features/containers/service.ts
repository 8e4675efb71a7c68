import { branchContainers } from '../../adapters/docker/branch-containers.ts';
import { EngineApi } from '../../adapters/docker/engine-api.ts';
import type { FeatureService } from '../../services/feature-service.ts';
import type { FeatureContext } from '../context.ts';
import { branchExpiry } from './branch-expiry.ts';
import { containerRoutes } from './routes.ts';
import { METHOD_ACCESS } from './schemas.ts';
import { type BetweenBackups, createAccessServer } from './server.ts';

/** The files and processes of running containers, from any machine. */
export function createContainerService(ctx: FeatureContext, betweenBackups: BetweenBackups): FeatureService {
  const serve = createAccessServer({
    peer: ctx.driver.peer,
    runtime: ctx.runtime,
    dataDir: ctx.dataDir,
    betweenBackups,
  });
  const { peer } = ctx.driver;
  const expiry = branchExpiry({
    containers: branchContainers(new EngineApi(), { clusterId: ctx.clusterId, nodeId: peer.self }),
    hasEngine: () => peer.facts().get(peer.self)?.runtimes.includes('docker') === true,
    clock: ctx.clock,
    log: ctx.log,
  });
  return {
    checks: [expiry],
    routes: containerRoutes,
    onStream: (_from, method, payload, stream, signal) =>
      method === METHOD_ACCESS ? serve(payload, stream, signal) : undefined,
  };
}
